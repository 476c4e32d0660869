//! The command line.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand};
use uuid::Uuid;

use crate::{
    config::Flags,
    inbox::{Day, QualifiedName},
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
    #[arg(
        long,
        short,
        global = true,
        env = "INBOXD_CONFIG",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub(super) config: Option<PathBuf>,

    /// Print JSON instead of text.
    #[arg(long, global = true)]
    pub(super) json: bool,

    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Create the inboxes, ready for inserts. Repeating it is harmless.
    #[command(after_help = "Examples:
  inboxd init
  inboxd init --inbox billing.inbox --retention 30d")]
    Init(Flags),
    /// Keep the partitions on schedule, and serve the page, the HTTP API and metrics.
    Serve(Serve),
    /// Create missing partitions and remove expired ones, once.
    ///
    /// The exit code is 1 if the verdict is failing, or if a partition for today or tomorrow is missing.
    Run(Flags),
    /// Show what a run would do with these settings. Changes nothing.
    #[command(after_help = "Examples:
  inboxd plan --days 30
  inboxd plan --sql --ahead 45 | psql -v ON_ERROR_STOP=1 \"$DATABASE_URL\"")]
    Plan(Plan),
    /// Show the inboxes and their problems.
    ///
    /// The exit code is 0 if they are healthy, 1 for a warning, 2 if inserts fail or messages can be lost, and 3 if the arguments or settings are wrong.
    Status,
    /// Keep the messages of a day, even if they have expired.
    #[command(after_help = "Example:
  inboxd hold 2026-12-21 --reason \"audit of the December orders\"")]
    Hold(OnDay),
    /// End the hold on a day.
    Release(OnDay),
    /// Accept that the messages of a day are lost. Those that are delivered again are processed again.
    Acknowledge(OnDay),
    /// Pause maintenance. Inserts go on.
    #[command(after_help = "Example:
  inboxd pause --for 2h --reason \"database upgrade\"")]
    Pause(Pause),
    /// End the pause.
    Resume,
    /// Show whether a message was processed, or forget it.
    ///
    /// The exit code is 1 if the message is unknown.
    #[command(after_help = "Examples:
  inboxd message 0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10
  inboxd message 0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10 --forget --reason \"replay from the dead-letter queue\"")]
    Message(Message),
    /// Turn a table that is in use into an inbox. Consumers keep inserting.
    ///
    /// Can be interrupted and run again. Consumers must not name a column in `on conflict`.
    #[command(after_help = "Examples:
  inboxd adopt --dry-run    show every statement, and what inserts notice of it
  inboxd adopt
  inboxd adopt --abandon    undo an interrupted adoption")]
    Adopt(Adopt),
    /// Stop managing an inbox. Duplicates are still detected, and one last partition takes all future rows.
    Unmanage(Choice),
}

#[derive(Args)]
pub(super) struct Adopt {
    /// Show the steps. Changes nothing.
    #[arg(long, conflicts_with = "abandon")]
    pub(super) dry_run: bool,

    /// Undo an interrupted adoption.
    #[arg(long)]
    pub(super) abandon: bool,

    /// The longest that inserts wait at a time. If the lock is never free, use more than your
    /// longest transaction takes.
    #[arg(long, default_value = "50ms", value_name = "DURATION", value_parser = lock_timeout)]
    pub(super) lock_timeout: Duration,

    #[command(flatten)]
    flags: Flags,
}

#[derive(Args)]
pub(super) struct Serve {
    /// Start a private PostgreSQL for a first look, instead of using a configured database.
    #[arg(long)]
    pub(super) embedded: bool,

    #[command(flatten)]
    flags: Flags,
}

#[derive(Args)]
pub(super) struct Plan {
    /// Print the SQL that a run executes now.
    #[arg(long, conflicts_with = "days")]
    pub(super) sql: bool,

    /// Include the next days.
    #[arg(long, default_value_t = 0, value_name = "N",
        value_parser = clap::value_parser!(u16).range(..=i64::from(MAX_FORECAST_DAYS)))]
    pub(super) days: u16,

    #[command(flatten)]
    flags: Flags,
}

#[derive(Args)]
pub(super) struct Choice {
    /// The inbox. Not needed if the database has only one.
    #[arg(long, value_name = "TABLE")]
    pub(super) inbox: Option<QualifiedName>,
}

#[derive(Args)]
pub(super) struct OnDay {
    /// The UTC day.
    #[arg(value_name = "YYYY-MM-DD")]
    pub(super) day: Day,

    /// Recorded in the audit log.
    #[arg(long, default_value = "", value_name = "TEXT")]
    pub(super) reason: String,

    #[command(flatten)]
    pub(super) choice: Choice,
}

#[derive(Args)]
pub(super) struct Pause {
    /// The length of the pause, such as 30m or 2h.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    pub(super) length: Duration,

    /// Shown while the pause lasts.
    #[arg(long, default_value = "", value_name = "TEXT")]
    pub(super) reason: String,
}

#[derive(Args)]
pub(super) struct Message {
    /// The message's id.
    #[arg(value_name = "UUID")]
    pub(super) id: Uuid,

    /// Forget it, so that its next delivery is processed again.
    #[arg(long, requires = "reason")]
    pub(super) forget: bool,

    /// Why it is forgotten. Recorded in the audit log.
    #[arg(long, requires = "forget", value_name = "TEXT")]
    pub(super) reason: Option<String>,

    #[command(flatten)]
    pub(super) choice: Choice,
}

impl Command {
    pub(super) fn flags(&self) -> Flags {
        match self {
            Self::Init(flags)
            | Self::Run(flags)
            | Self::Serve(Serve { flags, .. })
            | Self::Plan(Plan { flags, .. })
            | Self::Adopt(Adopt { flags, .. }) => flags.clone(),
            _ => Flags::default(),
        }
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    humantime_serde::re::humantime::parse_duration(text)
        .map_err(|_| "expected a duration such as 50ms, 30m or 2h")
}

fn lock_timeout(text: &str) -> Result<Duration, &'static str> {
    let accepted = Duration::from_millis(1)..=Duration::from_secs(60 * 60);
    Some(duration(text)?)
        .filter(|timeout| accepted.contains(timeout))
        .ok_or("use 1ms to 1h")
}
