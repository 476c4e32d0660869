//! The note in the dry runs of an adoption and of an undo, neither of which waits for a standby.

use crate::service::postgres::catalog::ServerState;

/// Returns the note, or `None` if the server has no standby.
pub(super) fn note(server: &ServerState) -> Option<String> {
    if !server.has_standby {
        return None;
    }
    Some(
        "This server has a standby. This command takes an exclusive lock on the table, and the \
         standby must replay that lock. If a dump or a long query on the standby is using the \
         table, WAL replay stops there until the dump or query is cancelled. The command does not \
         wait for the standby to be idle, so choose a time when no dump or long query is running."
            .into(),
    )
}
