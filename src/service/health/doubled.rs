//! Reports the messages that an exposure has doubled, and a count of them that has failed.
//!
//! A run often repairs the cause before anybody has seen it. So these warnings outlast the repair,
//! and end only when an operator acknowledges them.

use super::{Problem, ProblemKind};
use crate::service::{
    error::Error,
    format,
    inbox::Inbox,
    postgres::{RunRecord, steps},
    run::command::Command,
};

pub(super) fn problems(
    inbox: &Inbox,
    last_run: Option<&RunRecord>,
    inboxd: &Command,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    if inbox.doubled.messages > 0 {
        problems.push(doubled_messages_problem(inbox, inboxd));
    }
    if let Some(error) = last_run.and_then(|run| run.error_of_count(inbox)) {
        problems.push(failed_count_problem(inbox, error, inboxd));
    }
    problems
}

fn doubled_messages_problem(inbox: &Inbox, inboxd: &Command) -> Problem {
    let summary = match inbox.doubled.messages {
        1 => "1 message was accepted twice".to_owned(),
        count => format!("{} were accepted twice", format::count(count, "message")),
    };

    Problem::warning(ProblemKind::DoubledMessages, summary)
        .detail(
            "Each is stored in two days, and was probably processed twice. The history has the \
             time and the cause. An undo cannot finish while both rows exist.",
        )
        .remedy(format!(
            "List the messages before their days expire, with `{}`. Correct what they have done, \
             and then run {}.",
            steps::doubled_messages_sql(inbox),
            acknowledge_command(inbox, inboxd)
        ))
}

fn failed_count_problem(inbox: &Inbox, error: &Error, inboxd: &Command) -> Problem {
    let summary = "the doubled messages cannot be counted";
    Problem::warning(ProblemKind::FailedCount, summary)
        .detail("Messages may have been processed twice. The history has the time and the cause.")
        .caused_by(error)
        .remedy(format!(
            "Remove the cause that the error names, and run {}. Or list the messages yourself with \
             `{}`, and then run {}.",
            inboxd.with("run"),
            steps::doubled_messages_sql(inbox),
            acknowledge_command(inbox, inboxd)
        ))
}

fn acknowledge_command(inbox: &Inbox, inboxd: &Command) -> Command {
    inboxd
        .with("acknowledge --doubled")
        .with_inbox(inbox.name())
}
