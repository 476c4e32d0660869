//! Reports partitions of today or earlier that somebody has dropped, truncated or detached. The
//! inbox is failing until the partition is back or an operator has acknowledged the loss.

use chrono::{DateTime, Utc};

use super::{Problem, ProblemKind, due_steps::DueSteps, remedies};
use crate::service::{
    format,
    inbox::{Day, Inbox, Partition, PartitionBy, Stage},
    plan::Phase,
    postgres::{Sql, ddl::comments, remedy_sql},
    run::{Observation, command::Command},
};

/// Returns up to three problems: for the partitions whose messages are gone, for those that are
/// only detached, and for the held ones whose saved rows are gone.
pub(super) fn problems(
    inbox: &Inbox,
    observation: &Observation,
    due: &DueSteps,
    inboxd: &Command,
) -> Vec<Problem> {
    let mut gone = Vec::new();
    let mut detached = Vec::new();
    for partition in inbox.lost(observation.now) {
        match partition.stage {
            // A partition that has lost its messages but is still attached was truncated.
            Stage::Gone | Stage::Attached => gone.push(partition),
            Stage::Detaching(_) | Stage::Detached(_) => detached.push(partition),
        }
    }

    let mut problems = Vec::new();
    problems.extend(gone_partitions_problem(
        inbox,
        &gone,
        observation.now,
        inboxd,
    ));
    problems.extend(detached_partitions_problem(
        inbox,
        &detached,
        observation,
        due,
        inboxd,
    ));
    problems.extend(lost_saved_rows_problem(inbox, observation.now, inboxd));
    problems
}

fn lost_saved_rows_problem(inbox: &Inbox, now: DateTime<Utc>, inboxd: &Command) -> Option<Problem> {
    let partitions = inbox.partitions.iter();
    let lost: Vec<_> = partitions.filter(|it| it.has_lost_saved_rows).collect();
    let summary = format!("the saved rows of {} are gone", describe_days(&lost, now)?);
    let tables = distinct_days(&lost).into_iter();
    let tables: Vec<_> = tables
        .map(|day| inbox.object_names().saved_rows(day))
        .collect();

    let problem = Problem::failing(ProblemKind::LostPartition, summary)
        .detail(format!(
            "Somebody has dropped, truncated or deleted from {} during a retention hold. \
             Duplicates are still detected.",
            format::list(&tables)
        ))
        .remedy(format!(
            "Run {} to accept the loss. If you have a backup, insert its saved rows again after \
             the next maintenance run.",
            acknowledge_command(inbox, &lost, inboxd)
        ));
    Some(problem)
}

fn gone_partitions_problem(
    inbox: &Inbox,
    gone: &[&Partition],
    now: DateTime<Utc>,
    inboxd: &Command,
) -> Option<Problem> {
    let summary = format!("the messages of {} are gone", describe_days(gone, now)?);
    let acknowledge = acknowledge_command(inbox, gone, inboxd);
    let tables: Vec<_> = gone.iter().map(|partition| &partition.name).collect();

    let mut problem = Problem::failing(ProblemKind::LostPartition, summary)
        .detail(format!(
            "Somebody has dropped, truncated or detached {}. {}",
            format::list(&tables),
            effect_of_loss(inbox)
        ))
        .remedy(format!(
            "Run {acknowledge} to accept the loss. If you still have the table or a backup, also \
             follow \"Restoring lost messages\" in docs/backups.md. It inserts at most 1,000 \
             messages in each transaction, because each of them takes a lock."
        ));
    for partition in gone {
        if let Some(saved) = &partition.saved_rows {
            problem = problem.detail(format!(
                "The rows that had left {} during a retention hold stay in {}.",
                partition.name, saved.table
            ));
        }
    }
    Some(problem)
}

fn detached_partitions_problem(
    inbox: &Inbox,
    detached: &[&Partition],
    observation: &Observation,
    due: &DueSteps,
    inboxd: &Command,
) -> Option<Problem> {
    let dates = describe_days(detached, observation.now)?;
    let summary = match detached.len() {
        1 => format!("the partition for {dates} is detached"),
        _ => format!("the partitions for {dates} are detached"),
    };
    let effect = if inbox.accepts_messages(observation.now) {
        effect_of_loss(inbox)
    } else {
        "Inserts fail."
    };
    let problem = Problem::failing(ProblemKind::DetachedPartition, summary).detail(effect);
    let problem = due.with_cause_and_remedy(Phase::Provide, problem);

    // A specific remedy replaces the general one, except during a pause. Its statements could then
    // stop a replication, and the partition would stay detached until a maintenance run.
    match remedy_for_detached(inbox, detached, due, inboxd) {
        Some(remedy) if observation.pause.is_none() => Some(problem.remedy(remedy)),
        Some(_) | None => Some(problem),
    }
}

/// Returns what an operator has to do before a run can attach the partitions again, if anything.
fn remedy_for_detached(
    inbox: &Inbox,
    detached: &[&Partition],
    due: &DueSteps,
    inboxd: &Command,
) -> Option<String> {
    let run = inboxd.with("run");
    let acknowledge = acknowledge_command(inbox, detached, inboxd);

    // A run does not attach a table that has lost inboxd's comment.
    let restore_comments: Vec<Sql> = detached
        .iter()
        .filter(|partition| partition.marker.is_none())
        .map(|partition| comments::mark_sql(&partition.name))
        .collect();
    if !restore_comments.is_empty() {
        return Some(format!(
            "With inboxd's comment, a run attaches the table again, and can remove it once it has \
             expired. If the table may expire, and still has its rows, run `{}`. Otherwise run \
             {acknowledge} to accept the loss of its messages. It then stays an ordinary table.",
            Sql::join(restore_comments, "; ")
        ));
    }

    // PostgreSQL attaches a table only if it has all columns of the inbox.
    let add_columns: Vec<Sql> = detached
        .iter()
        .flat_map(|partition| remedy_sql::add_missing_columns(inbox, partition))
        .collect();
    if !add_columns.is_empty() {
        let remedy = remedies::sql_remedy(add_columns);
        return Some(format!("{remedy} Then run {run}."));
    }

    due.has_failed(Phase::Provide).then(|| {
        format!(
            "Fix the cause of the error, and then run {run}. Alternatively, accept the loss of the \
             detached messages with {acknowledge}."
        )
    })
}

fn effect_of_loss(inbox: &Inbox) -> &'static str {
    match inbox.partition_by {
        PartitionBy::InboxDay => {
            "The inbox no longer has a record of the affected messages. If one of them is \
             delivered again, it is processed a second time."
        }
        PartitionBy::MessageId => {
            "Each message belongs in the partition for the day that is encoded in its UUIDv7 id. \
             While that partition is missing, inserts of such ids are rejected. If the partition \
             exists but has lost its rows, the lost messages are processed a second time when they \
             are delivered again. Once you acknowledge a loss, the next maintenance run replaces a \
             missing partition with an empty one."
        }
    }
}

fn distinct_days(lost: &[&Partition]) -> Vec<Day> {
    let mut days: Vec<Day> = lost
        .iter()
        .filter_map(|partition| partition.range.day())
        .collect();
    days.dedup();
    days
}

/// Formats the lost days, such as `Fri 25 Dec and 2 more days`. Returns `None` if there are none.
fn describe_days(lost: &[&Partition], now: DateTime<Utc>) -> Option<String> {
    let days = distinct_days(lost);
    let first_day = format::date(days.first()?.start(), now);
    // A partition without a lower bound is named after its last day.
    let has_lower_bound = lost.first()?.range.from.instant().is_some();

    let mut text = if has_lower_bound {
        first_day
    } else {
        format!("all days up to {first_day}")
    };
    if days.len() > 1 {
        text += &format!(" and {}", format::count(days.len() - 1, "more day"));
    }
    Some(text)
}

fn acknowledge_command(inbox: &Inbox, lost: &[&Partition], inboxd: &Command) -> Command {
    let mut command = inboxd.with("acknowledge");
    for day in distinct_days(lost) {
        command = command.with(day);
    }
    command.with_inbox(inbox.name())
}
