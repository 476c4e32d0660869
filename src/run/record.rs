//! What a run writes into the history: repairs, changes of policy, a summary, and the times in
//! which messages may have been processed twice.

use std::collections::BTreeSet;

use super::{Context, Observation};
use crate::{
    format,
    history::Findings,
    inspect::Inbox,
    plan::{Action, Step},
    postgres::{
        DbError, Session, Store,
        store::{
            events::{self, Audit, EventKind, NewEvent},
            inboxes, partitions,
            runs::StepRecord,
        },
    },
};

/// The event of a step that was done. `None` if it is routine.
pub(crate) fn of_step(step: &Step, inbox: &Inbox, audit: &Audit) -> Option<NewEvent> {
    let name = inbox.name();
    let (kind, text) = match step.action {
        Action::StorePolicy => {
            let old = inbox.parent.stored_policy();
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
        | Action::RepairChangeTrigger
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

/// Stores what a run has observed: the inboxes, their partitions and their exposures.
pub(crate) async fn observation(
    session: &mut Session,
    context: &Context,
    observation: &Observation,
) -> Result<(), DbError> {
    let (now, conditions) = (observation.now, observation.conditions());
    let mut statements = Vec::new();
    for inbox in &observation.inboxes {
        if !inbox.parent.has_unreadable_policy() {
            statements.push(inboxes::save(&inbox.stored));
        }
        // Time with a wrong clock, or during a pause, must not use up the removal delay.
        if conditions.clocks_agree && !conditions.is_paused {
            statements.push(partitions::save(inbox, now));
        }
        if inbox.is_policy_stored() {
            context.memory().configured.insert(inbox.stored.id);
        }
    }
    let exact = observation
        .inboxes
        .iter()
        .filter(|inbox| inbox.exposure(now).is_none());
    statements.push(inboxes::confirm_exact(
        exact.map(|inbox| inbox.stored.id).collect(),
        now,
    ));
    statements.extend(conditions.clocks_agree.then(events::prune));
    let mut store = Store::open(session).await?;
    store.write(statements).await?;
    store
        .share_with(&Vec::from_iter(
            observation.inboxes.iter().map(|inbox| &inbox.parent),
        ))
        .await?;

    let mut exact_at = context.memory().exact_at.clone();
    for (id, stored) in store.exact_times().await? {
        exact_at.insert(
            id,
            exact_at.get(&id).map_or(stored, |seen| stored.max(*seen)),
        );
    }
    Findings::of_exposures(&observation.inboxes, &exact_at, now)
        .record(session)
        .await
}
