//! The commands and flags of `inboxd`. The doc comments here are the text of `--help`, except
//! for what a command does that also has a button in the web UI.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand};

use crate::service::{
    adopt::MAX_WATCH_LENGTH,
    commands::{
        acknowledge::ACKNOWLEDGE,
        hold::{HOLD, RELEASE},
        message::FORGET,
        partitions::DayOrTable,
        pause::{PAUSE, RESUME},
        runs::RUN,
    },
    duration,
    inbox::{Identifier, QualifiedName, Settings},
    plan::MAX_FORECAST_DAYS,
};

/// Without a heading of their own, these options would be scattered among those of each command.
const GLOBAL_OPTIONS: &str = "Global options";

/// Manages the daily partitions of PostgreSQL inbox tables, so that every message is processed
/// once.
#[derive(Parser)]
#[command(
    name = "inboxd",
    version,
    after_help = "Examples:
  inboxd serve --embedded    try inboxd with a private PostgreSQL server

  export DATABASE_URL=postgres://user:password@host/database
  inboxd init                create the table public.inbox, ready for inserts
  inboxd serve               maintain it, and serve the web UI at http://127.0.0.1:8087"
)]
pub(super) struct Arguments {
    /// The configuration file (TOML). Without a file, each inbox uses the policy that is stored in
    /// the database.
    #[arg(long, short, global = true, env = "INBOXD_CONFIG", value_name = "FILE")]
    #[arg(help_heading = GLOBAL_OPTIONS)]
    pub(super) config: Option<PathBuf>,

    /// Whether `config` comes from the flag, and not from `INBOXD_CONFIG`.
    #[arg(skip)]
    pub(super) has_config_flag: bool,

    /// The configured database to work on, if there are several. By default, the commands serve,
    /// init, run, plan and status work on all of them.
    #[arg(long, global = true, value_name = "NAME")]
    #[arg(help_heading = GLOBAL_OPTIONS)]
    pub(super) database: Option<String>,

    /// Print results, errors and log lines as JSON instead of text.
    #[arg(long, global = true)]
    #[arg(help_heading = GLOBAL_OPTIONS)]
    pub(super) json: bool,

    /// Your reason for running this command, which is recorded in the history.
    #[arg(long, global = true, value_name = "TEXT")]
    #[arg(help_heading = GLOBAL_OPTIONS)]
    pub(super) reason: Option<String>,

    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Create the inbox tables and their partitions.
    ///
    /// The column message_id has the type uuid. For text ids, create the table yourself, and then
    /// run `inboxd adopt`.
    ///
    /// It is safe to run this command again.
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
    /// Run the inboxd service.
    ///
    /// The service maintains the partitions on a schedule, and serves the web UI, the HTTP API and
    /// the metrics. Changes over HTTP need an admin token, which you set in INBOXD_ADMIN_TOKEN.
    ///
    /// If the configuration file or the environment variables have settings for an inbox, the
    /// service stores them in the policy of that inbox once after it starts.
    Serve(Serve),
    #[command(about = RUN.summary, long_about = format!("{RUN} It first stores the settings from \
        the configuration file and the environment variables in the policy of each inbox.\n\n\
        The exit code is 1 if the health status is failing, if a setting could not be stored, or \
        if the partition for today or tomorrow is missing. Blocked consumers do not affect the exit \
        code, because their wait may be short."))]
    Run(Table),
    /// Show or change the policy of an inbox.
    ///
    /// The policy is the set of rules by which inboxd maintains an inbox, such as its retention
    /// period. It is stored in the database. To change a value, pass its flag. A running inboxd
    /// service applies the change within seconds.
    #[command(after_help = "Examples:
  inboxd policy
  inboxd policy --inbox orders --retention 30d --reason \"longer replays\"
  inboxd policy --all --ahead 14")]
    Policy(Policy),
    /// Check the configuration, and show what a maintenance run would do.
    ///
    /// Pass a policy flag, such as `--retention`, to preview its effect. This command changes
    /// nothing. To apply a changed configuration, restart the service.
    #[command(after_help = "Examples:
  inboxd plan --retention 14d
  inboxd plan --config inboxd.toml --days 30")]
    Plan {
        /// Also show the steps planned for the next N days. By default, the plan reaches as far as
        /// the removals that a change of the policy makes due.
        #[arg(long, value_name = "N",
            value_parser = clap::value_parser!(u16).range(..=i64::from(MAX_FORECAST_DAYS)))]
        days: Option<u16>,

        #[command(flatten)]
        table: Table,

        #[command(flatten)]
        settings: Settings,
    },
    /// Show the health status and the problems of each inbox.
    ///
    /// The exit code is 0 if all inboxes are healthy, and 1 if there is a warning. It is 2 if
    /// inserts fail, if messages can be lost or processed twice, or if a removal has been stuck for
    /// a week. It is 3 if the arguments or settings are invalid.
    Status {
        /// Show only this inbox, and the problems that concern the whole database.
        #[arg(long, value_name = "TABLE")]
        inbox: Option<QualifiedName>,
    },
    /// List the partitions of each inbox.
    ///
    /// The numbers of rows are estimates. The removal dates follow from the policy, any pause, and
    /// the schedule in the configuration, so use the same configuration as the service.
    Partitions {
        /// List only the partitions of this inbox.
        #[arg(long, value_name = "TABLE")]
        inbox: Option<QualifiedName>,
    },
    /// Show the history of events.
    ///
    /// The history records problems, repairs, maintenance runs, policy changes and the commands of
    /// operators.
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
    #[command(about = HOLD.summary, long_about = HOLD.to_string())]
    #[command(after_help = "Example:
  inboxd hold 2026-12-21 --reason \"audit of the December orders\"")]
    Hold {
        #[command(flatten)]
        day: OnDay,

        /// How long inserts may be blocked while inboxd waits for the partition's lock, instead of
        /// `schedule.lock_timeout`. Choose a value that is longer than your longest transaction.
        #[arg(long, value_name = "DURATION", value_parser = parse_lock_timeout)]
        lock_timeout: Option<Duration>,
    },
    #[command(about = RELEASE.summary, long_about = RELEASE.to_string())]
    Release(OnDay),
    #[command(about = ACKNOWLEDGE.summary, long_about = format!("{ACKNOWLEDGE}\n\n\
        You can acknowledge lost messages, messages that were processed twice, a policy change \
        that removes more data, or the warning about a publication or a unique index.\n\n\
        Acknowledge a publication only if all of its readers ignore the inbox. If a reader such as \
        Debezium uses the rows of the inbox, follow the steps in docs/replication.md instead. \
        Otherwise, that reader stops receiving events for the inbox, without any error."))]
    #[command(after_help = "Examples:
  inboxd acknowledge 2026-12-21 --reason \"dropped by mistake, no backup\"
  inboxd acknowledge --doubled --reason \"refunded the double payments\"
  inboxd acknowledge --policy --reason \"7 days are enough\"
  inboxd acknowledge --publication search --reason \"it reads only the table products\"")]
    #[command(override_usage = "inboxd acknowledge [OPTIONS] [YYYY-MM-DD]...
       inboxd acknowledge [OPTIONS] --clock
       inboxd acknowledge [OPTIONS] --doubled
       inboxd acknowledge [OPTIONS] --policy
       inboxd acknowledge [OPTIONS] --index <NAME>
       inboxd acknowledge [OPTIONS] --publication <NAME>")]
    Acknowledge(Acknowledge),
    /// Reinstall the guard trigger and rebuild the duplicate filter.
    ///
    /// The guard trigger detects duplicates across partitions, and the duplicate filter is the
    /// table of key hashes that makes this check fast. Use this command after rows have bypassed
    /// the trigger, for example in a move to another server.
    ///
    /// Consumers can continue to work, but their inserts are slower until the filter has been
    /// rebuilt. The command repairs all inboxes unless you pass `--inbox`, and also works while
    /// maintenance is paused.
    ///
    /// The exit code is 1 if the filter could not be rebuilt, or if the health status is failing
    /// for another reason than blocked consumers or a stuck removal.
    #[command(after_help = "Example:
  inboxd repair --inbox orders --reason \"moved to the new server\"")]
    Repair(Choice),
    #[command(about = PAUSE.summary, long_about = format!("{PAUSE}\n\n\
        The command waits up to 10 minutes for an active maintenance run to end. The pause stays \
        in force if that wait fails or is interrupted."))]
    #[command(after_help = "Example:
  inboxd pause --for 2h --reason \"database upgrade\"")]
    Pause {
        /// The length of the pause, such as 30m or 2h.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
        length: Duration,
    },
    #[command(about = RESUME.summary, long_about = RESUME.to_string())]
    Resume,
    /// Show whether a message was processed, or forget it.
    ///
    /// The command searches all inboxes unless you pass `--inbox`. The exit code is 1 if the
    /// message is not found.
    #[command(after_help = "Examples:
  inboxd message evt_1042
  inboxd message billing evt_1042    for a key of two columns
  inboxd message evt_1042 --forget --reason \"replay from the dead-letter queue\"")]
    Message {
        /// The message's key: one value for each key column, in the order of the columns.
        #[arg(value_name = "KEY", required = true, allow_negative_numbers = true)]
        key: Vec<String>,

        #[arg(long, requires = "reason", help = format!("{}. {} Requires `--reason`. Refuses a \
            message in a held partition", FORGET.summary, FORGET.effect))]
        forget: bool,

        #[command(flatten)]
        choice: Choice,
    },
    /// Convert an existing table into an inbox, in place.
    ///
    /// Consumers can continue to insert during the conversion. If the table has rows, you must
    /// choose a retention period with `--retention`.
    ///
    /// The command asks for confirmation, and then observes the statements that consumers send. It
    /// stops if one of those statements can fail on an inbox, or if no insert arrives.
    ///
    /// You can interrupt the command and run it again. With `--undo`, you can convert the inbox
    /// back to an ordinary table at any time.
    #[command(after_help = "Examples:
  inboxd adopt --inbox processed_events --retention 30d --dry-run
  inboxd adopt --inbox processed_events --retention 30d
  inboxd adopt --inbox processed_events --undo")]
    Adopt(Adopt),
    /// Stop maintaining an inbox.
    ///
    /// A healthy inbox still detects duplicates, but no more partitions are created or removed.
    /// Once the existing partitions are used up, the last partition receives all new rows. An inbox
    /// that is partitioned by UUIDv7 ids rejects inserts instead.
    ///
    /// The policy is deleted. The output and the history have the command that restores it, and
    /// name each open problem.
    ///
    /// If the inbox has been dropped, this command also drops its duplicate filter, sequence and
    /// functions, and lists them.
    Unmanage(RequiredTable),
    /// Print the completion script for a shell.
    #[command(after_help = "Example:
  source <(inboxd completions bash)")]
    Completions {
        /// The shell to generate completions for.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a directory.
    #[command(after_help = "Example:
  inboxd manual ~/.local/share/man/man1")]
    Manual {
        /// The directory to write the manual pages to. It is created if it does not exist.
        folder: PathBuf,
    },
}

#[derive(Args)]
pub(super) struct Adopt {
    #[command(flatten)]
    pub(super) table: RequiredTable,

    /// The columns that identify a message, separated by commas.
    ///
    /// This option is required if the table has several unique keys. You can omit it if one of
    /// those keys is `not null`, and all the others are on serial or identity columns.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', value_parser = parse_column)]
    pub(super) key: Vec<Identifier>,

    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(super) yes: bool,

    /// Confirm that each logical replication subscriber has the column inbox_day, and its own job
    /// to delete old rows.
    #[arg(long, conflicts_with = "undo")]
    pub(super) subscribers_ready: bool,

    /// The length of the observation period, in which inboxd checks the consumers' statements
    /// before it converts the table.
    ///
    /// The default is 1m, or 0s for a table that has never had a row. Any other table must receive
    /// an insert during the observation period, or the adoption stops.
    ///
    /// With 0s, inboxd skips the observation period, and does not confirm after the conversion that
    /// inserts continue.
    #[arg(long, env = "INBOXD_WATCH", value_name = "DURATION", value_parser = parse_watch)]
    #[arg(overrides_with = "watch")]
    pub(super) watch: Option<Duration>,

    /// Adopt the table even if consumers or database functions use statements that can fail on an
    /// inbox.
    #[arg(long, conflicts_with = "undo")]
    pub(super) ignore_statements: bool,

    /// Show whether and how the table would be converted, or converted back, without changing
    /// anything.
    #[arg(long)]
    pub(super) dry_run: bool,

    /// With `--dry-run`, also print the SQL statements of the adoption.
    #[arg(long, requires = "dry_run", conflicts_with = "undo")]
    pub(super) sql: bool,

    /// Convert the inbox back to an ordinary table, with all of its rows. You can do this at any
    /// time. If inserts are failing, stop the consumers first, or they can skip messages.
    #[arg(long)]
    pub(super) undo: bool,

    /// With `--undo`, continue even if triggers or publications will see each moved row as a new
    /// insert.
    #[arg(long, requires = "undo")]
    pub(super) accept_moves: bool,

    /// Accept that the table's other unique keys will no longer be enforced. The daily partitions
    /// get plain indexes instead.
    ///
    /// With `--undo`, continue even if the resulting table will differ from the expected table, and
    /// list the differences.
    #[arg(long)]
    pub(super) accept_differences: bool,

    /// With `--undo`, cancel an unfinished undo, so that the inbox gets daily partitions again.
    #[arg(long, requires = "undo", conflicts_with = "dry_run")]
    pub(super) cancel: bool,

    /// How long each attempt to lock the table may block inserts. If every attempt times out,
    /// choose a value that is longer than your longest transaction.
    #[arg(long, default_value = "80ms", value_name = "DURATION")]
    #[arg(value_parser = parse_lock_timeout)]
    pub(super) lock_timeout: Duration,

    #[command(flatten)]
    settings: Settings,
}

#[derive(Args)]
pub(super) struct Serve {
    /// Start a private PostgreSQL server to try inboxd, instead of using a configured database.
    /// Local clients can then make changes over HTTP without a token.
    #[arg(long)]
    pub(super) embedded: bool,

    /// With `--embedded`, insert sample messages continuously, including some duplicates.
    #[arg(long, requires = "embedded", conflicts_with = "init")]
    pub(super) sample_messages: bool,

    /// Run `inboxd init` first, unless the database is already set up for this version of inboxd.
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
    /// The inbox table. If you omit this option, flags and environment variables such as
    /// INBOXD_RETENTION apply to all inboxes. If INBOXD_TABLE is set, those variables apply only to
    /// the table that it names.
    #[arg(long, env = "INBOXD_TABLE", value_name = "TABLE")]
    inbox: Option<QualifiedName>,
}

/// `--inbox` of the commands that change what a table is.
#[derive(Args)]
pub(super) struct RequiredTable {
    /// The table. Neither INBOXD_TABLE nor the configuration file can replace this option.
    #[arg(long, value_name = "TABLE")]
    pub(super) inbox: QualifiedName,
}

#[derive(Args)]
pub(super) struct Choice {
    /// The inbox table. You can omit this option if the database has only one inbox.
    #[arg(long, value_name = "TABLE")]
    inbox: Option<QualifiedName>,
}

#[derive(Args)]
pub(super) struct OnDay {
    /// The day of the partition in UTC, or the name of its table.
    #[arg(value_name = "YYYY-MM-DD")]
    pub(super) partition: DayOrTable,

    #[command(flatten)]
    choice: Choice,
}

#[derive(Args)]
pub(super) struct Acknowledge {
    /// The days, in UTC, whose messages have been lost, or the names of their partitions.
    #[arg(value_name = "YYYY-MM-DD")]
    #[arg(required_unless_present = "warning", conflicts_with = "warning")]
    pub(super) partitions: Vec<DayOrTable>,

    /// Confirm that the clocks are correct. A retention period that a wrong clock has dated in the
    /// future then starts now.
    #[arg(long, group = "warning")]
    pub(super) clock: bool,

    /// Dismiss the warning that messages were processed twice, or that inboxd could not count such
    /// messages.
    #[arg(long, group = "warning")]
    pub(super) doubled: bool,

    /// Dismiss the warning that a policy change removes more data. Expired partitions are still
    /// kept until the removal delay has passed.
    #[arg(long, group = "warning")]
    pub(super) policy: bool,

    /// Dismiss the warning about this publication. Do this only if all of its readers ignore the
    /// inbox.
    #[arg(long, value_name = "NAME", group = "warning")]
    pub(super) publication: Option<String>,

    /// Dismiss the warning that this unique index has not changed the message key.
    #[arg(long, value_name = "NAME", group = "warning")]
    pub(super) index: Option<String>,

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
            } => Settings {
                table: table.inbox.clone(),
                ..settings.clone()
            },
            Self::Adopt(options) => Settings {
                table: Some(options.table.inbox.clone()),
                ..options.settings.clone()
            },
            Self::Run(table) | Self::Serve(Serve { table, .. }) => Settings {
                table: table.inbox.clone(),
                ..Settings::default()
            },
            // The other commands use the stored policy, and have no flags for settings.
            _ => Settings::default(),
        }
    }

    /// Whether the output is an SQL script or stored data, which wrapping would damage.
    pub(super) fn prints_verbatim(&self) -> bool {
        matches!(
            self,
            Self::Init { dry_run: true, .. }
                | Self::Adopt(Adopt { sql: true, .. })
                | Self::Message { .. }
                | Self::Partitions { .. }
        )
    }

    /// Whether the text of the command begins with a line that names the database and its server.
    pub(super) fn names_database(&self) -> bool {
        !self.prints_verbatim()
            && matches!(
                self,
                Self::Init { .. }
                    | Self::Run(_)
                    | Self::Plan { .. }
                    | Self::Status { .. }
                    | Self::Policy(_)
                    | Self::Adopt(_)
                    | Self::Unmanage(_)
            )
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
            Self::Init { .. } | Self::Run(_) | Self::Plan { .. } | Self::Status { .. }
        )
    }

    /// Returns the inbox that `--inbox` limits the command to. `serve` always covers all inboxes.
    pub(super) fn inbox(&self) -> Option<QualifiedName> {
        match self {
            Self::Serve(_) => None,
            Self::Status { inbox } | Self::Partitions { inbox } | Self::History { inbox, .. } => {
                inbox.clone()
            }
            Self::Hold {
                day: OnDay { choice, .. },
                ..
            }
            | Self::Release(OnDay { choice, .. })
            | Self::Acknowledge(Acknowledge { choice, .. })
            | Self::Policy(Policy { choice, .. })
            | Self::Message { choice, .. }
            | Self::Repair(choice) => choice.inbox.clone(),
            Self::Unmanage(table) => Some(table.inbox.clone()),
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
        return Err("must be from 1ms to 1h");
    }
    Ok(timeout)
}

fn parse_watch(text: &str) -> Result<Duration, &'static str> {
    let length = duration::parse(text)?;
    if length > MAX_WATCH_LENGTH {
        return Err("must be from 0s to 7d");
    }
    Ok(length)
}
