//! Problems with the connections to a database: they fail, or the server is about to run out.

use super::{Problem, ProblemKind};
use crate::service::error::{Error, ErrorKind};

/// The problem of a database that a health check cannot read. Each cause has a title of its own,
/// because the webhook posts when a title changes, and `/healthz` shows nothing else.
pub(super) fn unreadable(error: &Error) -> Problem {
    let title = match error.kind {
        ErrorKind::Unreachable => "The database cannot be reached",
        ErrorKind::NoUrl => "The URL of the database cannot be read",
        ErrorKind::LoginRefused => "The server refuses the login",
        ErrorKind::NoDatabase => "The database does not exist",
        ErrorKind::NoFreeConnection => "The server has no free connection",
        _ => "The state of the inboxes cannot be read",
    };

    let mut problem = Problem::failing(ProblemKind::Database, title);
    if error.kind == ErrorKind::Unreachable {
        problem = problem.detail(
            "Consumers probably cannot reach it either. Their messages stay at the broker.",
        );
    }
    problem.caused_by(error).remedy(remedy(error))
}

/// The problem of a service whose runs fail before they are in the history. Its health checks can
/// still pass, because they keep their connection.
pub(crate) fn runs_cannot_start(error: &Error) -> Problem {
    Problem::warning(ProblemKind::RunFailed, "Maintenance runs cannot start")
        .detail("No day is created or removed, and nothing is repaired.")
        .caused_by(error)
        .remedy(remedy(error))
}

fn remedy(error: &Error) -> &'static str {
    match error.kind {
        ErrorKind::Unreachable => "Check that the server runs, and that its address is right.",
        ErrorKind::NoUrl => {
            "Provide the URL. A file is read for each connection, and a variable at the start."
        }
        ErrorKind::LoginRefused => "Check the user and the password in the URL, and pg_hba.conf.",
        ErrorKind::NoDatabase => {
            "Correct its name in the URL, or remove the database from the configuration."
        }
        ErrorKind::NoFreeConnection => "End idle sessions, or raise the limit of connections.",
        _ => "Remove the cause that the error names.",
    }
}
