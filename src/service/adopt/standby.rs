//! The note in the dry runs of an adoption and of an undo, neither of which waits for a standby.

use crate::service::postgres::catalog::ServerState;

/// Returns the note, or `None` if the server has no standby.
pub(super) fn note(server: &ServerState) -> Option<String> {
    if !server.has_standby {
        return None;
    }
    Some(
        "This server has a standby, and this command does not wait for it. If a dump or a long \
         query there uses the table, replay stops until that is cancelled. Choose a time \
         without one."
            .into(),
    )
}
