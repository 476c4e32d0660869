//! The commands and flags of `inboxd`. The doc comments here are the text of `--help`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand};

use crate::service::{
    adopt::MAX_WATCH_LENGTH,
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
    /// Configuration file (TOML). Without one, each inbox uses the policy stored in the database.
    #[arg(long, short, global = true, env = "INBOXD_CONFIG", value_name = "FILE")]
    pub(super) config: Option<PathBuf>,

    /// One of the configured databases. Without it, serve, init, run, plan and status cover all.
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) database: Option<String>,

    /// Print JSON instead of text, also for errors and the log.
    #[arg(long, global = true)]
    pub(super) json: bool,

    /// Your reason for this command. It is recorded in the history.
    #[arg(long, global = true, value_name = "TEXT")]
    pub(super) reason: Option<String>,

    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Create the inbox tables and their partitions. It is safe to run this again.
    #[command(after_help = "Examples:
  inboxd init
  inboxd init --inbox billing_inbox --retention 30d")]
    Init {
        /// Print the SQL without executing it.
        #[arg(long)]
        dry_run: bool,

        #[command(flatten)]
        table: Table,

        #[command(flatten)]
        settings: Settings,
    },
    /// Maintain the partitions on a schedule, and serve the web page, the HTTP API and metrics.
    ///
    /// It stores the settings of the configuration file and the variables once for each inbox.
    Serve(Serve),
    /// Create missing partitions and remove expired ones, once.
    ///
    /// It first stores the settings of the configuration file and the variables. The exit code is 1
    /// if the health status is failing, if a setting was not stored, or if a partition for today or
    /// tomorrow is missing.
    Run(Table),
    /// Show the policy of an inbox, or change it with flags.
    ///
    /// The policy is stored in the database. A running service follows a change within seconds.
    #[command(after_help = "Examples:
  inboxd policy
  inboxd policy --inbox orders --retention 30d --reason \"longer replays\"
  inboxd policy --all --ahead 14")]
    Policy(Policy),
    /// Show what a run would do with these settings. Changes nothing.
    #[command(after_help = "Example:
  inboxd plan --days 30 --retention 14d")]
    Plan {
        /// Also show the steps planned for the next N days.
        #[arg(long, default_value_t = 0, value_name = "N",
            value_parser = clap::value_parser!(u16).range(..=i64::from(MAX_FORECAST_DAYS)))]
        days: u16,

        #[command(flatten)]
        table: Table,

        #[command(flatten)]
        settings: Settings,
    },
    /// Show the inboxes and their problems.
    ///
    /// The exit code is 0 if all inboxes are healthy, 1 for a warning, 2 if inserts fail or
    /// messages can be lost, and 3 if the arguments or settings are wrong.
    Status,
    /// Show what happened: problems, repairs, runs, changes of policy, and operators' commands.
    #[command(after_help = "Example:
  inboxd history --inbox orders --limit 200")]
    History {
        /// Show only the events of this inbox, and those that concern the whole database.
        #[arg(long, value_name = "TABLE")]
        inbox: Option<QualifiedName>,

        /// The maximum number of events to show. The history covers the last 90 days.
        #[arg(long, default_value_t = 50, value_name = "N")]
        limit: u32,
    },
    /// Keep the partition of a day, even if it has expired.
    ///
    /// If a message of the held day is delivered again, its row still moves to today's partition.
    #[command(after_help = "Example:
  inboxd hold 2026-12-21 --reason \"audit of the December orders\"")]
    Hold(OnDay),
    /// End the hold on a day, so that its partition is removed when it expires.
    Release(OnDay),
    /// Accept lost or doubled messages, or dismiss the warning about a publication.
    ///
    /// If a lost message is delivered again, it is processed a second time.
    ///
    /// Acknowledge a publication only if its readers ignore the inbox. A reader of its rows, such
    /// as Debezium, needs the steps in docs/replication.md, or its events end in silence.
    #[command(after_help = "Examples:
  inboxd acknowledge 2026-12-21 --reason \"dropped by mistake, no backup\"
  inboxd acknowledge --doubled --reason \"refunded the double payments\"
  inboxd acknowledge --policy --reason \"7 days are enough\"
  inboxd acknowledge --publication search --reason \"it reads only the table products\"")]
    Acknowledge(Acknowledge),
    /// Reinstall the guard trigger and rebuild the duplicate filter, while consumers keep working.
    ///
    /// Use it after rows have bypassed the trigger, as in a move to another server. It repairs all
    /// inboxes unless one is named, even during a pause. Inserts are slower until the filter is
    /// built. The exit code is 1 if the build fails, or if the health status is failing.
    #[command(after_help = "Example:
  inboxd repair --inbox orders --reason \"moved to the new server\"")]
    Repair(Choice),
    /// Pause maintenance. Inserts are not affected.
    #[command(after_help = "Example:
  inboxd pause --for 2h --reason \"database upgrade\"")]
    Pause {
        /// The length of the pause, such as 30m or 2h.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
        length: Duration,
    },
    /// Resume maintenance after a pause.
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
        /// The message's key: one value for each key column, in the order of the columns.
        #[arg(value_name = "KEY", required = true, allow_negative_numbers = true)]
        key: Vec<String>,

        /// Delete the message's row, so that its next delivery is processed again. Needs --reason.
        #[arg(long, requires = "reason")]
        forget: bool,

        #[command(flatten)]
        choice: Choice,
    },
    /// Turn a table that is in use into an inbox. Consumers keep inserting.
    ///
    /// It asks for confirmation, and then watches the consumers. It stops if they send a statement
    /// that would fail on an inbox, or no insert at all. A table with rows needs --retention. It
    /// can be interrupted and run again, and --undo goes back at any time.
    #[command(after_help = "Examples:
  inboxd adopt --inbox processed_events --retention 30d --dry-run
  inboxd adopt --inbox processed_events --retention 30d
  inboxd adopt --inbox processed_events --undo")]
    Adopt(Adopt),
    /// Stop maintaining an inbox. Duplicates are still detected, and its last partition takes all
    /// later rows.
    Unmanage(Choice),
    /// Print the completions for a shell.
    #[command(after_help = "Example:
  source <(inboxd completions bash)")]
    Completions {
        /// The shell to generate completions for.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages.
    #[command(after_help = "Example:
  inboxd manual ~/.local/share/man/man1")]
    Manual {
        /// The folder to write the manual pages to. It is created if it is missing.
        folder: PathBuf,
    },
}

#[derive(Args)]
pub(super) struct Adopt {
    /// The columns that identify a message, comma-separated.
    ///
    /// Needed if the table has several unique keys, unless one is `not null` and all others are
    /// serial or identity columns.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', value_parser = parse_column)]
    pub(super) key: Vec<Identifier>,

    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(super) yes: bool,

    /// Confirm that each replication subscriber has the column inbox_day and its own cleanup job.
    #[arg(long, conflicts_with = "undo")]
    pub(super) subscribers_ready: bool,

    /// How long to watch the consumers' statements before the adoption.
    ///
    /// The default is 1m, and 0s for a table that has never had a row. Any other table must get an
    /// insert in this time, or the adoption stops. With 0s, inboxd neither watches first nor
    /// confirms afterwards that inserts go on.
    #[arg(long, env = "INBOXD_WATCH", value_name = "DURATION", value_parser = parse_watch)]
    #[arg(overrides_with = "watch")]
    pub(super) watch: Option<Duration>,

    /// Adopt although consumers or functions have statements that will fail afterwards.
    #[arg(long, conflicts_with = "undo")]
    pub(super) ignore_statements: bool,

    /// Show whether and how the table would be adopted, or the adoption undone. Changes nothing.
    #[arg(long)]
    pub(super) dry_run: bool,

    /// With --dry-run: also print the SQL statements of the adoption.
    #[arg(long, requires = "dry_run", conflicts_with = "undo")]
    pub(super) sql: bool,

    /// Make the inbox an ordinary table again, with all its rows. Possible at any time.
    #[arg(long)]
    pub(super) undo: bool,

    /// With --undo: go on although triggers or publications see each moved row as an insert.
    #[arg(long, requires = "undo")]
    pub(super) accept_moves: bool,

    /// Keep further unique keys, although they are enforced only within each partition. With
    /// --undo: continue although the table will differ from the expected one, and list how.
    #[arg(long)]
    pub(super) accept_differences: bool,

    /// With --undo: end an unfinished undo, so that the inbox gets daily partitions again.
    #[arg(long, requires = "undo", conflicts_with = "dry_run")]
    pub(super) cancel: bool,

    /// How long each attempt to lock the table may block inserts. If every attempt times out, use a
    /// value longer than your longest transaction.
    #[arg(long, default_value = "80ms", value_name = "DURATION")]
    #[arg(value_parser = parse_lock_timeout)]
    pub(super) lock_timeout: Duration,

    #[command(flatten)]
    table: Table,

    #[command(flatten)]
    settings: Settings,
}

#[derive(Args)]
pub(super) struct Serve {
    /// Start a private PostgreSQL server to try inboxd, instead of using a configured database.
    #[arg(long)]
    pub(super) embedded: bool,

    /// With --embedded: keep sending sample messages, some of them twice.
    #[arg(long, requires = "embedded", conflicts_with = "init")]
    pub(super) sample_messages: bool,

    /// Run `inboxd init` first, unless the database is set up for this version.
    #[arg(long, conflicts_with = "embedded")]
    pub(super) init: bool,

    #[command(flatten)]
    table: Table,
}

#[derive(Args)]
pub(super) struct Policy {
    #[command(flatten)]
    choice: Choice,

    /// Change the policy of every inbox in the database.
    #[arg(long, conflicts_with = "inbox")]
    pub(super) all: bool,

    #[command(flatten)]
    pub(super) change: Settings,
}

/// `--inbox` of the commands that apply the configured settings, and that expect the table to
/// exist.
#[derive(Args)]
pub(super) struct Table {
    /// The inbox. Without it, flags and variables such as INBOXD_RETENTION apply to all inboxes.
    #[arg(long, env = "INBOXD_TABLE", value_name = "TABLE")]
    inbox: Option<QualifiedName>,
}

#[derive(Args)]
pub(super) struct Choice {
    /// The inbox table. Not needed if the database has only one inbox.
    #[arg(long, value_name = "TABLE")]
    inbox: Option<QualifiedName>,
}

#[derive(Args)]
pub(super) struct OnDay {
    /// The day of the partition, in UTC.
    #[arg(value_name = "YYYY-MM-DD")]
    pub(super) day: Day,

    #[command(flatten)]
    choice: Choice,
}

#[derive(Args)]
pub(super) struct Acknowledge {
    /// The UTC days whose messages are lost.
    #[arg(value_name = "YYYY-MM-DD", required_unless_present_any = ["doubled", "policy", "publication"])]
    pub(super) days: Vec<Day>,

    /// Stop warning about doubled messages, or about a count of them that has failed.
    #[arg(long, conflicts_with_all = ["days", "publication"])]
    pub(super) doubled: bool,

    /// Stop warning that a change of the policy lets more data go. The removal delay still applies.
    #[arg(long, conflicts_with_all = ["days", "doubled", "publication"])]
    pub(super) policy: bool,

    /// Stop warning about this publication, because all of its readers ignore the inbox.
    #[arg(long, value_name = "NAME", conflicts_with = "days")]
    pub(super) publication: Option<String>,

    #[command(flatten)]
    choice: Choice,
}

impl Command {
    /// Returns the flags that override the configuration. The flags of `inboxd policy` are not
    /// among them, because they change the stored policy.
    pub(super) fn settings(&self) -> Settings {
        match self {
            Self::Init {
                table, settings, ..
            }
            | Self::Plan {
                table, settings, ..
            }
            | Self::Adopt(Adopt {
                table, settings, ..
            }) => Settings {
                table: table.inbox.clone(),
                ..settings.clone()
            },
            Self::Run(table) | Self::Serve(Serve { table, .. }) => Settings {
                table: table.inbox.clone(),
                ..Settings::default()
            },
            // The other commands use the stored policy, and have no flags for settings.
            _ => Settings::default(),
        }
    }

    /// Whether a watch that an interrupted adoption has left behind is removed after the command.
    pub(super) fn removes_abandoned_watch(&self) -> bool {
        match self {
            Self::Init { dry_run, .. } | Self::Adopt(Adopt { dry_run, .. }) => !dry_run,
            Self::Run(_) | Self::Repair(_) | Self::Unmanage(_) => true,
            // The other commands do not change tables. `serve` removes a watch when it starts.
            _ => false,
        }
    }

    /// Whether a command that ends by itself works on several databases without `--database`.
    /// `serve` does so too, but on a path that does not call this.
    pub(super) fn covers_all_databases(&self) -> bool {
        matches!(
            self,
            Self::Init { .. } | Self::Run(_) | Self::Plan { .. } | Self::Status
        )
    }

    /// Returns the inbox that `--inbox` limits the command to. `serve` always covers all inboxes.
    pub(super) fn inbox(&self) -> Option<QualifiedName> {
        match self {
            Self::Serve(_) => None,
            Self::History { inbox, .. } => inbox.clone(),
            Self::Hold(OnDay { choice, .. })
            | Self::Release(OnDay { choice, .. })
            | Self::Acknowledge(Acknowledge { choice, .. })
            | Self::Policy(Policy { choice, .. })
            | Self::Message { choice, .. }
            | Self::Repair(choice)
            | Self::Unmanage(choice) => choice.inbox.clone(),
            // For the other commands, `--inbox` is one of the settings, if they have that flag.
            _ => self.settings().table,
        }
    }
}

/// Parses a column name of `--key`. Double quotes are optional, and case is always preserved.
fn parse_column(text: &str) -> Result<Identifier, std::convert::Infallible> {
    let text = text.trim();
    let quoted = text
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    let name = match quoted {
        Some(name) => name.replace("\"\"", "\""),
        None => text.to_owned(),
    };
    Ok(Identifier(name))
}

fn parse_lock_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = duration::parse(text)?;
    // PostgreSQL counts in milliseconds, and takes zero for no limit at all.
    if timeout < Duration::from_millis(1) || timeout > Duration::from_hours(1) {
        return Err("use 1ms to 1h");
    }
    Ok(timeout)
}

fn parse_watch(text: &str) -> Result<Duration, &'static str> {
    let length = duration::parse(text)?;
    if length > MAX_WATCH_LENGTH {
        return Err("use 0s to 7d");
    }
    Ok(length)
}
