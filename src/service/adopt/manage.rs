//! Plans the adoption of a table that already has the shape of an inbox, and stays in place. It is
//! either a former inbox, or a table that the user has partitioned by UUIDv7 ids.

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{
    AdoptionRequest,
    facts::Source,
    plan::{AdoptionPlan, check_control_schema, check_ids, plan_schema, require_usable_policy},
    refusals,
    report::Report,
    step::AdoptionStep,
    stored_rows, warnings,
};
use crate::service::{
    error::{Error, Result},
    format,
    inbox::{
        Bound, Day, Inbox, Key, Parent, Partition, Policy, Range, Relation, Settings, StoredPolicy,
    },
    inspect::{inbox_with_same_functions, is_archive},
    plan::removal_at,
    postgres::{
        Part, Session, catalog,
        ddl::{comments, keep_while, schemas},
        store::{self, inboxes},
    },
};

pub(super) async fn plan(
    request: &AdoptionRequest,
    session: &mut Session,
    table: &Parent,
    key: Key,
) -> Result<AdoptionPlan> {
    let key = key_of_partitioned(request, table, key)?;
    let server = catalog::server_state(session).await?;
    let mut report = Report::default();
    report.add(check_control_schema(session, table).await?);
    let mut is_inbox = false;
    if report.is_ready() && table.uses_our_objects() {
        let remembered = store::remembered_if_present(session).await?;
        let tables = catalog::tables(session, &[]).await?.tables;
        let other = inbox_with_same_functions(table, &tables, &remembered, server.now);
        report.add(other.map(refusals::explain_shared_functions));
        is_inbox = table.is_managed() && !is_archive(table, &remembered, server.now);
    }

    // A plan that is ready and has no steps means that the table is an inbox already.
    if is_inbox && report.is_ready() {
        let change = table
            .stored_policy()
            .and_then(|stored| request.settings.pending_change(&stored.policy));
        let consequence = change.map(|change| format!("The stored policy changes: {change}."));
        return Ok(AdoptionPlan {
            key: key.names(),
            consequences: Vec::from_iter(consequence),
            ..AdoptionPlan::default()
        });
    }

    let source = Source::read(session, table).await?;
    let mut inbox = describe_partitioned(request, table.clone(), key, server.now);
    report.add(refusals::check_owner(table));
    report.add(refusals::check_incoming_foreign_keys(&source));
    report.add(refusals::check_last_bound(table, server.now));
    // Only the owner is sure to be allowed to read the ids.
    if report.is_ready() {
        report.add(check_ids(session, &inbox).await?);
        report.add(stored_rows::check_default_partition(session, table).await?);
    }
    if !report.is_ready() {
        return Ok(AdoptionPlan::without_steps(report, &source));
    }
    report.add(warnings::check_unlogged(&source));
    report.add(warnings::check_lock_table(&inbox, &source, &server));

    // A former inbox keeps the schema that its objects are in.
    if inbox.parent.objects.is_none() {
        let other_planned_inboxes = &[];
        schemas::choose(
            session,
            &mut inbox,
            &request.settings,
            other_planned_inboxes,
        )
        .await?;
    }
    require_usable_policy(session, &inbox).await?;
    let mut steps = plan_schema(session, &inbox).await?;
    steps.push(management_step(&inbox));

    let mut consequences = vec![warnings::expiry_note(&inbox)];
    consequences.extend(first_removal_note(inbox.clone(), server.now));
    consequences.push("inboxd replaces any existing comments on the table's partitions.".into());
    Ok(AdoptionPlan {
        report,
        key: inbox.key.names(),
        bytes: source.bytes,
        consequences,
        steps,
        ..AdoptionPlan::default()
    })
}

/// Says when the first of the existing partitions will be removed, and how many go at that time.
fn first_removal_note(mut inbox: Inbox, now: DateTime<Utc>) -> Option<String> {
    let describe =
        |partition: &Relation| Some(Partition::new(partition.name.clone(), partition.range()?));
    inbox.partitions = inbox.parent.attached().filter_map(describe).collect();
    inbox.guard = inbox.parent.guard_state();
    inbox.set_retention_starts();

    let rules = inbox.removal_rules();
    let removals: Vec<_> = inbox
        .attached()
        .filter_map(|partition| removal_at(partition, rules, now))
        .collect();
    let first = removals.iter().min()?;
    let partitions = removals.iter().filter(|at| *at == first).count();
    Some(format!(
        "The first removal is due on {}, and takes all rows of {}.",
        format::time(*first, now),
        format::count(partitions, "existing partition")
    ))
}

/// Returns the key of a table that already has the shape of an inbox. Fails if `--key` differs
/// from `found`, unless it names another unique key of a UUIDv7 table that is not managed yet.
fn key_of_partitioned(request: &AdoptionRequest, table: &Parent, found: Key) -> Result<Key> {
    if request.key.is_empty() {
        return Ok(found);
    }

    if let Some(wanted) = Key::new(table, &request.key) {
        if wanted.is_same(&found) {
            return Ok(found);
        }
        let can_choose = !table.is_guarded() && !table.is_managed();
        let existing = Key::unique_keys_with_id(table)
            .into_iter()
            .find(|key| key.is_same(&wanted));
        if can_choose && let Some(key) = existing {
            return Ok(key);
        }
    }
    Err(Error::refused(
        format!(
            "the message key of {} is {found}, and cannot be changed",
            request.name
        ),
        refusals::key_change_hint(table, &request.undo_command()),
    ))
}

/// Describes the inbox that an already partitioned table becomes. It keeps its partitions.
fn describe_partitioned(
    request: &AdoptionRequest,
    table: Parent,
    key: Key,
    now: DateTime<Utc>,
) -> Inbox {
    // The default retention could drop existing partitions that were meant to be kept for longer.
    let policy = if table.partition_relations.is_empty() {
        Policy::default()
    } else {
        Policy::unknown()
    };
    let mut stored = StoredPolicy::new(Uuid::new_v4(), request.name.clone(), policy);
    stored.other_keys = key.count_other_keys(&table);
    // Partitions that expired long ago are not overdue until runs have had time to remove them.
    stored.changed_at = Some(now);
    let is_partitioned_by_id = !table.is_guarded();
    if is_partitioned_by_id {
        // Treat past days without a partition as removed, so that no run creates them again.
        // An empty partition would accept the duplicates of its old messages.
        stored.removed_until = end_of_last_gap(&table).min(Bound::At(Day::containing(now).start()));
    }

    let settings = Settings {
        partition_by: table.partition_by(),
        ..request.settings.clone()
    };
    Inbox::planned(table, key, stored, &settings)
}

/// The step that stores the policy of an inbox, and marks its partitions as ours.
fn management_step(inbox: &Inbox) -> AdoptionStep {
    let mut statements = comments::store_policy_sql(inbox);
    statements.extend(keep_while::compile_sql(
        inbox,
        inbox.policy().keep_while.as_deref(),
    ));
    for partition in &inbox.parent.partition_relations {
        // A default partition has no range. It is not a daily one, so it stays the user's.
        if partition.range().is_some() {
            statements.push(comments::mark_sql(&partition.name));
        }
    }
    // The policy has a new id, so `save` would not replace an earlier inbox of this name.
    statements.push(inboxes::delete_sql(inbox.name()));
    statements.push(inboxes::save_sql(&inbox.stored));

    AdoptionStep::online(
        "start managing the table and its partitions",
        &inbox.parent,
        Part::Transaction(statements),
    )
}

/// Returns the start of the newest unbroken series of partitions, which is where the last gap ends.
/// The time before the oldest partition counts as a gap. `Bound::Min` if there is no partition.
fn end_of_last_gap(table: &Parent) -> Bound {
    let ranges: Vec<Range> = table.attached().filter_map(Relation::range).collect();
    ranges
        .iter()
        .map(|range| range.from)
        // A gap ends where a partition starts and no other partition ends.
        .filter(|start| ranges.iter().all(|other| other.to != *start))
        .max()
        .unwrap_or(Bound::Min)
}
