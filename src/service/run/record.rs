//! Writes a run's observations, and the history events of its steps, to the schema `inboxd`.

use std::collections::BTreeSet;

use super::{Context, Observation};
use crate::service::{
    error::Result,
    format,
    history::exposures,
    plan::Step,
    postgres::{
        Event, EventKind, History, Session, Store,
        store::{events, inboxes, partitions},
    },
};

/// The history event for a repair or a policy change. Other steps get no event of their own.
pub(crate) fn of_step(step: &Step, history: History) -> Option<Event> {
    let (kind, text) = match history {
        History::Routine | History::Summary(_) => return None,
        History::Repair => (EventKind::Repair, "Repaired"),
        History::Policy => (EventKind::Policy, "Policy of"),
    };
    let text = format!("{text} {}: {}", step.table().short(), step.reason);
    Some(Event::new(kind, Some(&step.inbox), text))
}

/// The history event that sums up a run, as in `Run 7: created …`. `None` if it did nothing.
pub(super) fn of_run(id: i64, done: &[(Step, History)]) -> Option<Event> {
    let mut by_verb = Vec::<(&str, Vec<&String>)>::new();
    for (step, history) in done {
        if let History::Summary(verb) = history {
            match by_verb.iter_mut().find(|(known, _)| known == verb) {
                Some((_, tables)) => tables.push(&step.table().name),
                None => by_verb.push((verb, vec![&step.table().name])),
            }
        }
    }
    let parts = by_verb
        .iter()
        .map(|(verb, tables)| format!("{verb} {}", format::list(tables)));
    let text = parts
        .reduce(|all, part| format!("{all}; {part}"))
        .unwrap_or(done.first()?.0.to_string());
    let mut event = Event::new(EventKind::Run, None, format!("Run {id}: {text}"));
    event.inboxes = Vec::from_iter(BTreeSet::from_iter(
        done.iter().map(|(step, _)| step.inbox.clone()),
    ));
    Some(event)
}

/// Stores each inbox's policy and partitions, and whether the inbox could accept duplicates.
pub(crate) async fn observation(
    session: &mut Session,
    context: &Context,
    observation: &Observation,
) -> Result<()> {
    let (now, conditions) = (observation.now, observation.conditions());
    let mut statements = Vec::new();
    for inbox in &observation.inboxes {
        if !inbox.parent.has_unreadable_policy() {
            statements.push(inboxes::save(&inbox.stored));
        }
        // Time with a wrong clock or paused maintenance must not count towards `removal_delay`.
        if conditions.clocks_agree && !conditions.is_paused {
            statements.push(partitions::save(inbox, now));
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
    exposures::find(&observation.inboxes, &exact_at, now)
        .record(session)
        .await
}
