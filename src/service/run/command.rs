//! An `inboxd` command in a text. It names its database and inbox, so it can be run as it stands.

use std::fmt;

use crate::service::{
    format,
    inbox::{Day, QualifiedName},
    postgres::Database,
};

/// A command line. It is displayed in backticks. `--config` is added only when the text is printed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Command {
    /// The name of its section `[databases.NAME]`. `None` for the database of `DATABASE_URL`.
    pub(crate) database: Option<String>,
    arguments: Vec<String>,
}

impl Command {
    /// Returns the start of every command for this database, such as `inboxd --database orders`.
    pub(crate) fn for_database(database: &Database) -> Self {
        Self {
            database: database.name.clone(),
            arguments: Vec::new(),
        }
    }

    /// Returns a copy with further arguments. They must be quoted for a shell already.
    pub(crate) fn with(&self, arguments: impl ToString) -> Self {
        let mut command = self.clone();
        command.arguments.push(arguments.to_string());
        command
    }

    /// Returns a copy with `--name value`, and quotes the value for a shell.
    pub(crate) fn with_option(&self, name: &str, value: &str) -> Self {
        // As a separate argument, such a value would be read as a flag.
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.with(format!("--{name}{separator}{}", format::shell_word(value)))
    }

    pub(crate) fn with_inbox(&self, inbox: &QualifiedName) -> Self {
        self.with(format::inbox_flag(inbox))
    }

    /// Returns the command that releases the retention hold on a partition.
    pub(crate) fn release(&self, partition: &QualifiedName) -> Self {
        self.with("release")
            .with(format::shell_word(&partition.to_string()))
    }

    /// Returns the advice for a hold that has not got the lock with which it begins to save rows.
    pub(crate) fn advice_to_hold(&self, inbox: &QualifiedName, day: Day) -> String {
        let hold = self.with("hold").with(day).with_inbox(inbox);
        format!(
            "Run {}, which overrides schedule.lock_timeout, so that consumers may have to wait \
             for up to 10 s. If a transaction stays open for longer, end it first",
            hold.with("--lock-timeout 10s")
        )
    }

    /// Returns the advice on ending a pause, which may protect a replication that a run would stop.
    pub(crate) fn advice_to_resume(&self) -> String {
        let resume = self.with("resume");
        format!("Run {resume} once the reason for the pause has ended")
    }

    /// The command without backticks, for a script.
    pub(crate) fn line(&self) -> String {
        let arguments = self.arguments.join(" ");
        match &self.database {
            Some(name) => format!("inboxd --database {name} {arguments}"),
            None => format!("inboxd {arguments}"),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.line())
    }
}
