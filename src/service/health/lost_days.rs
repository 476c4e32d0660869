//! Reports partitions of today or earlier that somebody has dropped, truncated or detached. The
//! inbox is failing until the partition is back or an operator has acknowledged the loss.

use super::{Problem, ProblemKind, due_steps::DueSteps, remedies};
use crate::service::{
    format,
    inbox::{Day, Partition, PartitionBy, Stage},
    inspect::Inbox,
    plan::Phase,
    postgres::{ddl::comments, remedy_sql},
    run::Observation,
};

pub(super) fn problems(inbox: &Inbox, observation: &Observation, due: &DueSteps) -> Vec<Problem> {
    // A partition that has lost its messages but is still attached was truncated.
    let is_gone = |day: &&Partition| matches!(day.stage, Stage::Gone | Stage::Attached);
    let (gone, detached): (Vec<_>, Vec<_>) = inbox.lost(observation.now).partition(is_gone);
    let problems = [
        of_gone(inbox, &gone),
        of_detached(inbox, &detached, observation, due),
    ];
    problems.into_iter().flatten().collect()
}

fn of_gone(inbox: &Inbox, gone: &[&Partition]) -> Option<Problem> {
    let summary = format!("the messages of {} are gone", describe(gone)?);
    let acknowledge = acknowledge_command(inbox, gone);
    let tables = format::list(&Vec::from_iter(gone.iter().map(|day| &day.name)));
    let problem = Problem::failing(ProblemKind::LostPartition, summary)
        .detail(format!(
            "Somebody has dropped, truncated or detached {tables}. {}",
            effect_of_loss(inbox)
        ))
        .remedy(format!(
            "If you have the table or a backup, insert its messages into the inbox as a consumer \
             does. Accept the loss of the rest with {acknowledge}."
        ));
    Some(problem)
}

fn of_detached(
    inbox: &Inbox,
    detached: &[&Partition],
    observation: &Observation,
    due: &DueSteps,
) -> Option<Problem> {
    let summary = format!("the messages of {} are detached", describe(detached)?);
    let effect = if inbox.accepts_messages(observation.now) {
        effect_of_loss(inbox)
    } else {
        "Inserts fail."
    };
    let problem = Problem::failing(ProblemKind::DetachedPartition, summary).detail(effect);
    let problem = due.with_cause(Phase::Provide, problem);
    let acknowledge = acknowledge_command(inbox, detached);
    let unmarked = detached.iter().filter(|day| day.marker.is_none());
    let markers = Vec::from_iter(unmarked.map(|day| comments::mark(&day.name)));
    let columns = Vec::from_iter(
        detached
            .iter()
            .flat_map(|day| remedy_sql::add_missing_columns(inbox, day)),
    );
    Some(if !markers.is_empty() {
        problem.remedy(format!(
            "{} The next run then attaches the table, and it expires like any day. If you have \
             emptied it or want to keep it, run {acknowledge} instead.",
            remedies::run_sql(markers)
        ))
    } else if !columns.is_empty() {
        problem.remedy(format!(
            "{} Then run `inboxd run`.",
            remedies::run_sql(columns)
        ))
    } else if due.has_failed(Phase::Provide) {
        problem.remedy(format!(
            "Remove the cause, and run `inboxd run`. Or give the day up with {acknowledge}."
        ))
    } else {
        problem
    })
}

fn effect_of_loss(inbox: &Inbox) -> &'static str {
    match inbox.partition_by {
        PartitionBy::InboxDay => "These messages are processed again if they are delivered again.",
        PartitionBy::MessageId => {
            "Ids of a day without a partition are refused. With an empty partition, they are \
             processed again."
        }
    }
}

fn days(lost: &[&Partition]) -> Vec<Day> {
    let mut days: Vec<Day> = lost.iter().filter_map(|day| day.range.day()).collect();
    days.dedup();
    days
}

/// Formats the lost days, such as `Fri 25 Dec and 2 more days`. Returns `None` if there are none.
fn describe(lost: &[&Partition]) -> Option<String> {
    let days = days(lost);
    let mut text = format::date(days.first()?.start());
    if lost.first()?.range.from.instant().is_none() {
        text.insert_str(0, "all days up to ");
    }
    if days.len() > 1 {
        text += &format!(" and {}", format::count(days.len() - 1, "more day"));
    }
    Some(text)
}

fn acknowledge_command(inbox: &Inbox, lost: &[&Partition]) -> String {
    let days = Vec::from_iter(days(lost).iter().map(Day::to_string)).join(" ");
    let flag = format::inbox_flag(inbox.name());
    format!("`inboxd acknowledge {days} {flag}`")
}
