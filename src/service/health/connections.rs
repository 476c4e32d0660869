//! Problems with the connections to a database: they fail, or the server is about to run out.

use super::{Problem, ProblemKind, Status, problem};
use crate::service::{
    error::{Error, ErrorKind},
    postgres::{OpenProblem, catalog::Connections},
    run::command::Command,
};

/// A server is short of connections if fewer than this many are free: runs take up to four.
const MIN_FREE: u64 = 5;

/// A large server is short of connections if less than this share is free.
const MIN_FREE_PERCENT: u64 = 5;

/// Warns if the server has few free connections.
pub(super) fn shortage_problem(connections: &Connections, open: &[OpenProblem]) -> Option<Problem> {
    let Connections {
        allowed,
        used,
        used_by_inboxd,
    } = *connections;
    if allowed.saturating_sub(used) >= needed_free(allowed, open) {
        return None;
    }

    let summary = "The server is short of connections";
    let problem = Problem::warning(ProblemKind::Connections, summary)
        .detail(format!(
            "{used} of {allowed} connections are in use, {used_by_inboxd} of them by inboxd. The \
             server may refuse new connections from consumers, and the connections that inboxd \
             opens for maintenance runs."
        ))
        .remedy(
            "Raise max_connections, or reduce the size of your connection pools. Each inboxd \
             instance keeps one connection to each database, and opens up to four more on each \
             server for maintenance runs.",
        );
    Some(problem)
}

/// The number of connections that should be free. It doubles while the warning is open, so that the
/// warning does not come and go with every session.
fn needed_free(allowed: u64, open: &[OpenProblem]) -> u64 {
    let needed = MIN_FREE.max(allowed * MIN_FREE_PERCENT / 100);
    let key = problem::key(ProblemKind::Connections, Status::Warning, None);
    let is_warning_open = open.iter().any(|problem| problem.key == key);
    if is_warning_open { 2 * needed } else { needed }
}

/// The problem of a database that a health check cannot read. Each cause has a title of its own,
/// because the webhook posts when a title changes, and `/healthz` shows nothing else.
pub(super) fn unreadable_database_problem(error: &Error, inboxd: &Command) -> Problem {
    let title = match error.kind {
        ErrorKind::NewDatabase => return Problem::new_database(inboxd),
        ErrorKind::Unreachable => "The database cannot be reached",
        ErrorKind::NoUrl => "The URL of the database cannot be read",
        ErrorKind::TlsFailed => "The TLS connection to the database fails",
        ErrorKind::LoginRefused => "The server refuses the login",
        ErrorKind::NoDatabase => "The database does not exist",
        ErrorKind::NoFreeConnection => "The server has no free connection",
        ErrorKind::BeingRestored => "The database is being restored",
        // Any other error comes from a query, after the connection was made.
        _ => "The state of the inboxes cannot be read",
    };

    let mut problem = Problem::failing(ProblemKind::Database, title);
    if error.kind == ErrorKind::Unreachable {
        problem = problem.detail(
            "Consumers probably cannot reach the database either. Their messages remain at the \
             message broker.",
        );
    }
    problem.caused_by(error).remedy(remedy_for(error))
}

/// Reports that runs fail before they are recorded in the history. Health checks can still pass
/// meanwhile, because they keep their connection.
pub(crate) fn failed_start_problem(error: &Error) -> Problem {
    Problem::warning(ProblemKind::RunFailed, "Maintenance runs cannot start")
        .detail("No partitions are created or removed, and nothing is repaired automatically.")
        .caused_by(error)
        .remedy(remedy_for(error))
}

/// Reports that a run has begun, but could not write its result to `inboxd.runs`.
pub(crate) fn unrecorded_runs_problem(error: &Error) -> Problem {
    Problem::warning(
        ProblemKind::RunFailed,
        "Maintenance runs cannot be recorded",
    )
    .detail("inboxd's history does not show what the last maintenance run did.")
    .caused_by(error)
    .remedy(remedy_for(error))
}

/// Returns the remedy for a failed connection or a restore, or a general one for any other error.
fn remedy_for(error: &Error) -> &'static str {
    match error.kind {
        ErrorKind::Unreachable => {
            "Check that the PostgreSQL server is running, and that its address in the database URL \
             is correct."
        }
        ErrorKind::NoUrl => {
            "Provide the database URL. If the URL comes from a file, no restart is needed, because \
             the file is read again for each connection. If it comes from an environment variable, \
             restart inboxd, because the variable is read only when inboxd starts. A path in the \
             configuration file is relative to that file's directory."
        }
        ErrorKind::TlsFailed => {
            "Check the parameters sslmode, sslrootcert, sslcert and sslkey in the database URL, \
             and the server's certificate and TLS settings."
        }
        ErrorKind::LoginRefused => {
            "Check the user name and the password in the database URL, and the server's \
             pg_hba.conf."
        }
        ErrorKind::NoDatabase => {
            "Correct the database name in the URL, or remove the database from inboxd's \
             configuration."
        }
        ErrorKind::NoFreeConnection => {
            "End idle sessions. Unless the connection limit is meant to keep consumers off this \
             server, you can raise it instead."
        }
        ErrorKind::BeingRestored => {
            "Stop the consumers until the restore has finished. A restore creates the unique \
             indexes and the guard trigger last, so until then messages can be processed twice."
        }
        _ => "Fix the cause of the error.",
    }
}
