//! The command line.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand};

use crate::{
    duration,
    inbox::{Day, Identifier, QualifiedName, Settings},
    plan::MAX_FORECAST_DAYS,
};

/// Keeps the daily partitions of PostgreSQL inbox tables, so that every message is processed once.
#[derive(Parser)]
#[command(
    name = "inboxd",
    version,
    after_help = "Examples:
  inboxd serve --embedded    try it, with a private PostgreSQL

  export DATABASE_URL=postgres://user:password@host/database
  inboxd init                create the table public.inbox, ready for inserts
  inboxd serve               keep its partitions, and show them at http://127.0.0.1:8087"
)]
pub(super) struct Arguments {
    /// Configuration file (TOML). Without one, the stored policies apply.
    #[arg(long, short, global = true, env = "INBOXD_CONFIG", value_name = "FILE")]
    pub(super) config: Option<PathBuf>,

    /// Print JSON instead of text, also for errors and the log.
    #[arg(long, global = true)]
    pub(super) json: bool,

    /// Why you do this. Recorded in the history.
    #[arg(long, global = true, value_name = "TEXT")]
    pub(super) reason: Option<String>,

    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Create the inboxes, ready for inserts. Repeating it is harmless.
    #[command(after_help = "Examples:
  inboxd init
  inboxd init --inbox billing_inbox --retention 30d")]
    Init {
        /// Print the SQL. Changes nothing.
        #[arg(long)]
        dry_run: bool,

        #[command(flatten)]
        settings: Settings,
    },
    /// Keep the partitions on schedule, and serve the page, the HTTP API and metrics.
    Serve(Serve),
    /// Create missing partitions and remove expired ones, once.
    ///
    /// The exit code is 1 if the verdict is failing, if a setting was not stored, or if a partition
    /// for today or tomorrow is missing.
    Run(Settings),
    /// Show what a run would do with these settings. Changes nothing.
    #[command(after_help = "Example:
  inboxd plan --days 30 --retention 14d")]
    Plan {
        // Accepted only so that the error can name its replacement.
        #[arg(long, hide = true)]
        sql: bool,

        /// Include the next days.
        #[arg(long, default_value_t = 0, value_name = "N",
            value_parser = clap::value_parser!(u16).range(..=i64::from(MAX_FORECAST_DAYS)))]
        days: u16,

        #[command(flatten)]
        settings: Settings,
    },
    /// Show the inboxes and their problems.
    ///
    /// The exit code is 0 if they are healthy, 1 for a warning, 2 if inserts fail or messages can
    /// be lost, and 3 if the arguments or settings are wrong.
    Status,
    /// Show what happened: problems, repairs, runs, changes of policy, and operators' commands.
    #[command(after_help = "Example:
  inboxd history --inbox orders --limit 200")]
    History {
        /// Only the events of this inbox, and those of the whole database.
        #[arg(long, value_name = "TABLE")]
        inbox: Option<QualifiedName>,

        /// The number of events. The history has those of the last 90 days.
        #[arg(long, default_value_t = 50, value_name = "N")]
        limit: u32,
    },
    /// Keep the partition of a day, even if it has expired.
    ///
    /// A message that is delivered again moves to today, and so leaves the held day.
    #[command(after_help = "Example:
  inboxd hold 2026-12-21 --reason \"audit of the December orders\"")]
    Hold(OnDay),
    /// End the hold on a day.
    Release(OnDay),
    /// Accept that the messages of a day are lost, or that a publication is as it should be.
    ///
    /// Lost messages that are delivered again are processed again.
    #[command(after_help = "Examples:
  inboxd acknowledge 2026-12-21 --reason \"dropped by mistake, no backup\"
  inboxd acknowledge --publication debezium --reason \"it copes with new tables\"")]
    Acknowledge(Acknowledge),
    /// Install the guard again, and build its filter from all days. Consumers go on.
    ///
    /// Use it after rows have reached an inbox without the guard, as in a move to another server.
    /// Repairs all inboxes unless one is named, also during a pause. Inserts are slower until the
    /// filter is built. The exit code is 1 if that has failed, or if the verdict is failing.
    #[command(after_help = "Example:
  inboxd repair --inbox orders --reason \"moved to the new server\"")]
    Repair(Choice),
    /// Pause maintenance. Inserts go on.
    #[command(after_help = "Example:
  inboxd pause --for 2h --reason \"database upgrade\"")]
    Pause {
        /// The length of the pause, such as 30m or 2h.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
        length: Duration,
    },
    /// End the pause.
    Resume,
    /// Show whether a message was processed, or forget it. Searches all inboxes unless one is
    /// named.
    ///
    /// The exit code is 1 if the message is unknown.
    #[command(after_help = "Examples:
  inboxd message evt_1042
  inboxd message billing evt_1042    a key of two columns
  inboxd message evt_1042 --forget --reason \"replay from the dead-letter queue\"")]
    Message {
        /// A value for each column of the key, in their order.
        #[arg(value_name = "KEY", required = true, allow_negative_numbers = true)]
        key: Vec<String>,

        /// Forget it, so that its next delivery is processed again. Needs --reason.
        #[arg(long, requires = "reason")]
        forget: bool,

        #[command(flatten)]
        choice: Choice,
    },
    /// Turn a table that is in use into an inbox. Consumers keep inserting.
    ///
    /// Shows what will change, and asks first. Can be interrupted and run again.
    #[command(after_help = "Examples:
  inboxd adopt --inbox processed_events --dry-run
  inboxd adopt --inbox processed_events --retention 30d
  inboxd adopt --inbox processed_events --undo")]
    Adopt(Adopt),
    /// Stop managing an inbox. Duplicates are still detected, and its last day takes all later
    /// rows.
    Unmanage(Choice),
    /// Print the completions for a shell.
    #[command(after_help = "Example:
  source <(inboxd completions bash)")]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages.
    #[command(after_help = "Example:
  inboxd manual ~/.local/share/man/man1")]
    Manual {
        /// The folder for the pages. It is created if it is missing.
        folder: PathBuf,
    },
}

#[derive(Args)]
pub(super) struct Adopt {
    /// The columns that identify a message, separated by commas. Needed if two keys could be meant.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', value_parser = column)]
    pub(super) key: Vec<Identifier>,

    /// Do not ask.
    #[arg(long, short)]
    pub(super) yes: bool,

    /// Confirm that each subscriber has the column inbox_day, and a cleanup of its own.
    #[arg(long, conflicts_with = "undo")]
    pub(super) subscribers_ready: bool,

    /// Show the decision and the steps. Changes nothing.
    #[arg(long, conflicts_with = "undo")]
    pub(super) dry_run: bool,

    /// With --dry-run: also print the statements.
    #[arg(long, requires = "dry_run")]
    pub(super) sql: bool,

    /// Give the table back as it was. Possible until the end of the day after the adoption (UTC).
    #[arg(long)]
    pub(super) undo: bool,

    /// The longest that inserts wait at a time. If the lock is never free, use more than your
    /// longest transaction takes.
    #[arg(long, default_value = "80ms", value_name = "DURATION", value_parser = lock_timeout)]
    pub(super) lock_timeout: Duration,

    #[command(flatten)]
    settings: Settings,
}

#[derive(Args)]
pub(super) struct Serve {
    /// Start a private PostgreSQL for a first look, instead of using a configured database.
    #[arg(long)]
    pub(super) embedded: bool,

    /// With --embedded: keep sending sample messages, some of them twice.
    #[arg(long, requires = "embedded", conflicts_with = "init")]
    pub(super) sample_messages: bool,

    /// Run `inboxd init` first, unless the database is set up for this version.
    #[arg(long, conflicts_with = "embedded")]
    pub(super) init: bool,

    #[command(flatten)]
    settings: Settings,
}

#[derive(Args)]
pub(super) struct Choice {
    /// The inbox. Not needed if the database has only one.
    #[arg(long, value_name = "TABLE")]
    inbox: Option<QualifiedName>,
}

#[derive(Args)]
pub(super) struct OnDay {
    /// The UTC day.
    #[arg(value_name = "YYYY-MM-DD")]
    pub(super) day: Day,

    #[command(flatten)]
    choice: Choice,
}

#[derive(Args)]
pub(super) struct Acknowledge {
    /// The UTC days that are lost.
    #[arg(value_name = "YYYY-MM-DD", required_unless_present = "publication")]
    pub(super) days: Vec<Day>,

    /// A publication whose readers cope with the inbox. It is no longer a warning.
    #[arg(long, value_name = "NAME", conflicts_with = "days")]
    pub(super) publication: Option<String>,

    #[command(flatten)]
    choice: Choice,
}

impl Command {
    /// The settings from flags and environment variables, for a command that takes any.
    pub(super) fn settings(&self) -> Settings {
        match self {
            Self::Init { settings, .. }
            | Self::Run(settings)
            | Self::Serve(Serve { settings, .. })
            | Self::Plan { settings, .. }
            | Self::Adopt(Adopt { settings, .. }) => settings.clone(),
            _ => Settings::default(),
        }
    }

    /// The inbox that `--inbox` limits the command to. A service always maintains all inboxes.
    pub(super) fn inbox(&self) -> Option<QualifiedName> {
        match self {
            Self::Serve(_) => None,
            Self::History { inbox, .. } => inbox.clone(),
            Self::Hold(OnDay { choice, .. })
            | Self::Release(OnDay { choice, .. })
            | Self::Acknowledge(Acknowledge { choice, .. })
            | Self::Message { choice, .. }
            | Self::Repair(choice)
            | Self::Unmanage(choice) => choice.inbox.clone(),
            _ => self.settings().table,
        }
    }
}

/// A column as the catalog spells it, with or without quotes.
fn column(text: &str) -> Result<Identifier, std::convert::Infallible> {
    let text = text.trim();
    let quoted = text
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    Ok(Identifier(
        quoted.map_or(text.into(), |name| name.replace("\"\"", "\"")),
    ))
}

fn lock_timeout(text: &str) -> Result<Duration, &'static str> {
    let accepted = Duration::from_millis(1)..=Duration::from_secs(60 * 60);
    Some(duration::parse(text)?)
        .filter(|timeout| accepted.contains(timeout))
        .ok_or("use 1ms to 1h")
}
