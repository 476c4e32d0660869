//! Writes a run's observations, and the history events of its steps, to the schema `inboxd`.

use std::collections::{BTreeSet, HashMap};

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{Context, Observation};
use crate::service::{
    error::Result,
    format,
    history::gaps,
    inbox::Inbox,
    plan::Step,
    postgres::{
        Event, EventKind, History, Level, Session, Sql, StepRecord, Store,
        store::{doubled, events, inboxes, partitions, runs},
    },
};

/// A step that has succeeded, and how the history records it.
pub(super) struct DoneStep {
    pub(super) step: Step,
    pub(super) history: History,
}

/// The history event for a repair or a policy change. Other steps get no event of their own.
pub(crate) fn step_event(step: &Step, history: History) -> Option<Event> {
    let (kind, prefix) = match history {
        History::Routine | History::Summary(_) => return None,
        History::Repair => (EventKind::Repair, "Repaired"),
        History::Policy => (EventKind::Policy, "Policy of"),
    };
    let text = format!("{prefix} {}: {}", step.subject(), step.reason);
    Some(Event::new(kind, Some(&step.inbox), text))
}

/// The history event that sums up a run, as in `Maintenance run 7: created …; could not drop …`.
/// Its detail has the error of each step in `failed`. `None` if no step is done or has failed.
pub(super) fn run_event(
    id: i64,
    done: &[DoneStep],
    failed: &[Step],
    steps: &[StepRecord],
) -> Option<Event> {
    if done.is_empty() && failed.is_empty() {
        return None;
    }
    let mut outcomes = summarized_steps(done);
    let detached = runs::unfinished_removals(steps).into_iter();
    outcomes.extend(detached.map(|step| ("detached".into(), step)));

    let mut errors = Vec::new();
    for record in steps {
        if let Some(error) = record.failure()
            && failed.iter().any(|it| it.belongs_with(&record.step))
        {
            let step = &record.step;
            outcomes.push((format!("could not {}", step.action.verb()), step));
            errors.push(format!("Could not {step}: {error}"));
        }
    }
    if outcomes.is_empty() {
        let first_step = &done.first()?.step;
        outcomes.push((first_step.action.verb().into(), first_step));
    }

    // A run can concern several inboxes, so they are set below and not passed to `new`.
    let description = format!("Maintenance run {id}: {}", group_by_verb(&outcomes));
    let mut event = Event::new(EventKind::Run, None, description);
    let concerned = done.iter().map(|done| &done.step);
    let concerned = concerned.chain(outcomes.iter().map(|(_, step)| *step));
    let inboxes: BTreeSet<_> = concerned.map(|step| step.inbox.clone()).collect();
    event.inboxes = inboxes.into_iter().collect();
    if !errors.is_empty() {
        event.level = Level::Warning;
        event.detail = Some(errors.join("\n"));
    }
    Some(event)
}

/// The history event that explains the count after a restore.
fn restore_event(inbox: &Inbox) -> Event {
    let name = inbox.name().short();
    let text = format!(
        "{name} has come from a dump. Any messages that consumers inserted during the restore were \
         not checked for duplicates"
    );
    Event::new(EventKind::Run, Some(inbox.name()), text)
}

/// Says what a run has done. `None` if no step has a verb for that.
pub(super) fn summarize(done: &[DoneStep]) -> Option<String> {
    let outcomes = summarized_steps(done);
    (!outcomes.is_empty()).then(|| group_by_verb(&outcomes))
}

/// The steps that a run's summary lists, each after its verb.
fn summarized_steps(done: &[DoneStep]) -> Vec<(String, &Step)> {
    let mut outcomes = Vec::new();
    for DoneStep { step, history } in done {
        if let History::Summary(verb) = history {
            outcomes.push((verb.to_string(), step));
        }
    }
    outcomes
}

/// Groups the tables by verb and inbox, as in `created a, b of inbox; dropped c of inbox`.
fn group_by_verb(outcomes: &[(String, &Step)]) -> String {
    let mut groups: Vec<(&str, &Step, Vec<&String>)> = Vec::new();
    for (verb, step) in outcomes {
        let table = &step.table().name;
        let mut known = groups.iter_mut();
        match known.find(|(known, first, _)| known == verb && first.inbox == step.inbox) {
            Some((_, _, tables)) => tables.push(table),
            None => groups.push((verb, step, vec![table])),
        }
    }

    let describe = |(verb, first, tables): &(&str, &Step, Vec<&String>)| {
        let inbox = first.inbox.short();
        if *first.table() == first.inbox {
            format!("{verb} {inbox}")
        } else {
            format!("{verb} {} of {inbox}", format::list(tables))
        }
    };
    let parts: Vec<String> = groups.iter().map(describe).collect();
    parts.join("; ")
}

/// Stores each inbox's policy and partitions, and whether the inbox could accept duplicates. It
/// also grants the inboxes' roles what they need in the schema `inboxd`, deletes old events, and
/// requests a count of doubled messages for each inbox that has had a gap or a restore.
pub(crate) async fn store_observation(
    session: &mut Session,
    context: &Context,
    observation: &Observation,
) -> Result<()> {
    let tables: Vec<_> = observation
        .inboxes
        .iter()
        .map(|inbox| &inbox.parent)
        .collect();
    let mut store = Store::open(session).await?;
    let stored_unique_times: HashMap<_, _> = store.unique_times().await?.into_iter().collect();
    store
        .write(observation_sql(observation, &stored_unique_times))
        .await?;
    for inbox in observation.restored_inboxes() {
        store.write(vec![restore_event(inbox).insert_sql()]).await?;
    }
    // A pause may protect a replication that any DDL would break.
    if observation.pause.is_none() {
        store.share_with(&tables).await?;
        if let Err(error) = store.upgrade().await {
            tracing::warn!(%error, "could not upgrade the schema inboxd");
        }
    }
    request_doubled_counts(&mut store, context, observation).await?;

    let unique_at = latest_unique_times(context, stored_unique_times);
    let now = observation.now;
    gaps::find(&observation.inboxes, &unique_at, now)
        .record(&mut store)
        .await?;

    // A clock that is ahead would make recent events look old enough to delete.
    if observation.conditions().clocks_agree {
        let prune = vec![events::prune_sql(), runs::prune_sql()];
        store.write(prune).await?;
    }
    Ok(())
}

/// Requests a count of doubled messages for each inbox in which this process has seen a gap. That
/// is stored before the repair, so that not even a run that is killed can lose it.
async fn request_doubled_counts(
    store: &mut Store<'_>,
    context: &Context,
    observation: &Observation,
) -> Result<()> {
    for inbox in &observation.inboxes {
        // The id is removed only after the write, so that a failed write is repeated.
        if context.is_uncounted(inbox) {
            store.write(vec![doubled::request_count_sql(inbox)]).await?;
            context.memory().uncounted.remove(&inbox.stored.id);
        }
    }
    Ok(())
}

/// Returns the statements that store an observation. They write neither runs nor events, so that
/// the removal delay keeps counting if those tables cannot be written.
fn observation_sql(
    observation: &Observation,
    unique_times: &HashMap<Uuid, DateTime<Utc>>,
) -> Vec<Sql> {
    let now = observation.now;
    let conditions = observation.conditions();
    let mut statements = vec![partitions::save_taken_days_sql(&observation.taken_days)];
    let superseded = observation.superseded_records.iter().copied();
    statements.extend(superseded.map(inboxes::delete_sql));
    let mut unique_inboxes = Vec::new();
    for inbox in &observation.inboxes {
        // A policy that cannot be read must not overwrite the stored copy.
        if !inbox.parent.has_unreadable_policy() {
            statements.push(inboxes::save_sql(inbox));
        }
        statements.extend(partitions::save_unrecorded_losses_sql(inbox));
        if conditions.records_expiry() {
            // Every run stores this time, unless the inbox is failing.
            let last_run_at = unique_times.get(&inbox.stored.id).unwrap_or(&now);
            let since_last_run = (now - *last_run_at).to_std().unwrap_or_default();
            statements.push(partitions::save_sql(inbox, conditions, since_last_run));
        }
        if inbox.gap(now).is_none() {
            unique_inboxes.push(inbox.stored.id);
        }
    }

    // The new oids erase the evidence of a restore, so its count is requested in their transaction.
    let restored = observation.restored_inboxes();
    statements.extend(restored.map(doubled::request_count_sql));
    statements.push(inboxes::confirm_unique_sql(unique_inboxes, now));
    statements
}

/// Returns when each inbox was last seen to refuse all duplicates, by this process or by any run.
fn latest_unique_times(
    context: &Context,
    stored_times: impl IntoIterator<Item = (Uuid, DateTime<Utc>)>,
) -> HashMap<Uuid, DateTime<Utc>> {
    let mut times = context.memory().unique_at.clone();
    for (id, stored) in stored_times {
        let latest = times.entry(id).or_insert(stored);
        *latest = stored.max(*latest);
    }
    times
}
