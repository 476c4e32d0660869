//! The commands that an undo prints. Each names its database and its inbox, so it can be pasted.

use super::Undo;
use crate::service::{postgres::ddl::lock_limits::SHORT_LOCK_TIMEOUT, run::command::Command};

/// The command that resumes the undo, with the flags that the operator has given.
pub(super) fn resume(undo: &Undo) -> Command {
    let mut command = command_for_inbox(undo, "adopt --undo");
    if undo.lock_timeout != SHORT_LOCK_TIMEOUT {
        let milliseconds = undo.lock_timeout.as_millis();
        command = command.with(format!("--lock-timeout {milliseconds}ms"));
    }
    if undo.accepts_moves {
        command = command.with("--accept-moves");
    }
    if undo.accepts_differences {
        command = command.with("--accept-differences");
    }
    command
}

pub(super) fn cancel(undo: &Undo) -> Command {
    command_for_inbox(undo, "adopt --undo --cancel")
}

fn command_for_inbox(undo: &Undo, subcommand: &str) -> Command {
    Command::for_database(&undo.context.database)
        .with(subcommand)
        .with_inbox(&undo.name)
}
