//! Reports the messages that a gap or a restore has doubled, and a count of them that has failed.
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
            "Each affected message was stored twice, and was probably processed twice. inboxd's \
             history shows when and why duplicate detection was interrupted. The inbox cannot be \
             converted back to an ordinary table while both rows of a message exist, because they \
             would violate the ordinary table's unique key.",
        )
        .remedy(format!(
            "Before their partitions expire, list the affected messages with `{}`. Correct the \
             effects of processing them twice, and then run {} to dismiss this warning.",
            steps::doubled_messages_sql(inbox),
            acknowledge_command(inbox, inboxd)
        ))
}

fn failed_count_problem(inbox: &Inbox, error: &Error, inboxd: &Command) -> Problem {
    let summary = "the messages that were processed twice cannot be counted";
    Problem::warning(ProblemKind::FailedCount, summary)
        .detail(
            "Messages may have been processed twice. inboxd's history shows when and why duplicate \
             detection was interrupted.",
        )
        .caused_by(error)
        .remedy(format!(
            "Fix the cause of the error, and then run {}. Alternatively, list the affected \
             messages yourself with `{}`, and then run {} to dismiss this warning.",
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
