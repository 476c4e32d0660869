//! What a run writes into the history: repairs, changes of policy, a summary, and the times in
//! which messages may have been processed twice.

use std::collections::BTreeSet;

use chrono::{DateTime, Utc};

use super::Observation;
use crate::{
    format,
    inbox::Audit,
    inspect::Inbox,
    plan::{Action, Step},
    postgres::{
        Sql,
        store::{
            events::{EventKind, NewEvent},
            inboxes::{self, Exposure},
            runs::StepRecord,
        },
    },
};

/// The event of a step that was done. `None` if it is routine.
pub(crate) fn of_step(step: &Step, inbox: &Inbox, audit: &Audit) -> Option<NewEvent> {
    let name = inbox.name();
    let (kind, text) = match step.action {
        Action::StorePolicy => {
            let old = inbox.table.stored_policy();
            if old.is_some_and(|old| (&old.policy, &old.table) == (inbox.policy(), name)) {
                return None;
            }
            (EventKind::Policy, format!("Policy of {}", name.short()))
        }
        // A removal that a hold or a pause has stopped is not a repair.
        Action::Attach(ref target)
            if inbox
                .partitions
                .iter()
                .any(|day| day.name == target.partition && day.is_removing()) =>
        {
            return None;
        }
        Action::RepairGuard
        | Action::WatchDays
        | Action::RepairCtidCheck
        | Action::RestoreKey(_)
        | Action::Attach(_) => {
            let table = step.target().map_or(name, |day| &day.partition);
            (EventKind::Repair, format!("Repaired {}", table.short()))
        }
        _ => return None,
    };
    let event = NewEvent::new(kind, Some(name), format!("{text}: {}", step.reason));
    Some(NewEvent {
        audit: audit.clone(),
        ..event
    })
}

/// `Run 7: created inbox_2027_03_09; dropped inbox_2027_03_01`. `None` if nothing was changed.
pub(crate) fn of_run(id: i64, steps: &[StepRecord], audit: &Audit) -> Option<NewEvent> {
    let done = steps.iter().filter(|record| record.error().is_none());
    let done = Vec::from_iter(done.map(|record| &record.step));
    let first = done.first()?;
    let part = |verb: &str, is_match: fn(&Action) -> bool| {
        let steps = done.iter().filter(|step| is_match(&step.action));
        let tables =
            steps.map(|step| &step.target().map_or(&step.inbox, |day| &day.partition).name);
        let tables = Vec::from_iter(BTreeSet::from_iter(tables));
        (!tables.is_empty()).then(|| format!("{verb} {}", format::list(&tables)))
    };
    let parts = [
        part("created", |action| matches!(action, Action::Create(_))),
        part("dropped", |action| matches!(action, Action::Drop(_))),
        part("detached and kept", |action| {
            matches!(action, Action::Keep(_))
        }),
        part("built the filter of", |action| {
            matches!(action, Action::Filter { .. })
        }),
    ];
    let text = parts
        .into_iter()
        .flatten()
        .reduce(|all, part| format!("{all}; {part}"));
    let text = format!("Run {id}: {}", text.unwrap_or_else(|| first.to_string()));
    let inboxes = BTreeSet::from_iter(done.iter().map(|step| step.inbox.clone()));
    Some(NewEvent {
        inboxes: Vec::from_iter(inboxes),
        audit: audit.clone(),
        run: Some(id),
        ..NewEvent::new(EventKind::Run, None, text)
    })
}

/// Notes which inboxes let duplicates through, and records each such time when it has ended. It
/// counts from the last moment at which the inbox was seen to be exact.
pub(crate) fn track_exposures(observation: &Observation) -> Vec<Sql> {
    let (mut statements, mut exact) = (Vec::new(), Vec::new());
    for inbox in &observation.inboxes {
        match (
            inbox.exposure(observation.now),
            observation.stored_exposure(inbox),
        ) {
            (Some(cause), None) => statements.push(inboxes::expose(inbox.stored.id, &cause)),
            (Some(_), Some(_)) => {}
            (None, ended) => {
                exact.push(inbox.stored.id);
                statements
                    .extend(ended.map(|ended| exposure(inbox, ended, observation.now).insert()));
            }
        }
    }
    statements.push(inboxes::confirm_exact(exact, observation.now));
    statements
}

fn exposure(inbox: &Inbox, ended: &Exposure, now: DateTime<Utc>) -> NewEvent {
    let text = format!(
        "{}: messages that were delivered again between {} and {} may have been processed twice",
        inbox.name().short(),
        ended
            .exact_at
            .map_or("an unknown time".into(), format::timestamp),
        // The text has whole seconds, and must not end too early.
        format::timestamp(now + chrono::TimeDelta::seconds(1)),
    );
    NewEvent {
        detail: format!("The cause: {}.", ended.exposed_by),
        ..NewEvent::new(EventKind::Exposure, Some(inbox.name()), text)
    }
}
