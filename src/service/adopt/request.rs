//! What the operator has asked `inboxd adopt` to do.

use std::time::Duration;

use crate::service::{
    inbox::{Identifier, QualifiedName, Settings},
    run::{Context, command::Command},
};

#[derive(Clone)]
pub(crate) struct AdoptionRequest {
    pub(crate) context: Context,
    /// The command as the operator has typed it, from which a finding builds the next one.
    pub(crate) invocation: Command,
    pub(crate) name: QualifiedName,
    /// Empty if the key is to be read from the table.
    pub(crate) key: Vec<Identifier>,
    pub(crate) settings: Settings,
    /// The longest that inserts wait at a time.
    pub(crate) lock_timeout: Duration,
    /// Whether the operator has confirmed that the subscribers of the table are prepared.
    pub(crate) are_subscribers_ready: bool,
    /// Whether to adopt although statements are in use that can fail afterwards.
    pub(crate) ignores_statements: bool,
    /// Whether the operator accepts that further unique keys are no longer enforced.
    pub(crate) accepts_differences: bool,
    /// How long to watch the consumers first. `None` for the default, and zero for not at all.
    pub(crate) watch: Option<Duration>,
}

impl AdoptionRequest {
    /// The command that makes the inbox an ordinary table again.
    pub(super) fn undo_command(&self) -> Command {
        self.base_command()
            .with("adopt --undo")
            .with_inbox(&self.name)
    }

    pub(super) fn base_command(&self) -> Command {
        Command::for_database(&self.context.database)
    }
}
