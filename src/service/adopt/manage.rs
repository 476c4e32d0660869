//! Plans the adoption of a table that already has the shape of an inbox, and stays in place. It is
//! a former inbox, a new parent or a copy of an inbox, or a table that the user has partitioned by
//! UUIDv7 ids.

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{
    AdoptionRequest,
    facts::Source,
    forecast::read_timetable,
    plan::{AdoptionPlan, check_control_schema, check_ids, plan_schema, require_usable_policy},
    predecessor::{Predecessor, Standing},
    refusals,
    report::Report,
    step::AdoptionStep,
    stored_rows, warnings,
};
use crate::service::{
    error::{Error, Result},
    format,
    inbox::{
        Bound, Day, Inbox, Key, Parent, Partition, PartitionMarker, Policy, Range, Relation,
        SavedRows, Settings, StoredPolicy, Trigger,
    },
    postgres::{
        Part, Session, Sql, catalog,
        ddl::{comments, grants, keep_while, saved_rows, schemas, triggers},
        sql,
        store::inboxes,
    },
};

/// `key` is `None` if the table itself does not tell its message key.
pub(super) async fn plan(
    request: &AdoptionRequest,
    session: &mut Session,
    table: &Parent,
    key: Option<Key>,
) -> Result<AdoptionPlan> {
    let server = catalog::server_state(session).await?;
    let source = Source::read(session, table).await?;
    let mut report = Report::default();
    report.add(check_control_schema(session, table).await?);
    if !report.is_ready() {
        return Ok(AdoptionPlan::without_steps(report, &source));
    }

    let standing = Standing::read(session, table).await?;
    let predecessor = standing.predecessor.as_ref();
    report.add(predecessor.and_then(|it| it.check_owner(table)));
    if !report.is_ready() {
        return Ok(AdoptionPlan::without_steps(report, &source));
    }
    let request = &predecessor.map_or(request.clone(), |it| it.apply_to(request));
    let Some(key) = key.or_else(|| Key::new(table, predecessor?.key())) else {
        report.add([refusals::explain_unknown_key()]);
        return Ok(AdoptionPlan::without_steps(report, &source));
    };
    let key = key_of_partitioned(request, table, key)?;

    // A plan that is ready and has no steps means that the table is an inbox already.
    if standing.is_inbox {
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

    let mut inbox = describe_partitioned(request, table.clone(), key, predecessor, server.now);
    if let Some(owner) = &standing.owner_of_functions {
        report.add((!standing.is_lookalike).then(|| refusals::explain_shared_functions(owner)));
        inbox.parent.objects = None;
    }
    // A new tenant from a template can have the functions of a former one. It needs names of its
    // own if the former one has left saved rows.
    if table.partition_relations.is_empty() && SavedRows::of_inbox(table).next().is_some() {
        inbox.parent.objects = None;
    }
    if let Some(predecessor) = predecessor {
        report.add(predecessor.check_condition(request, session, table).await?);
        report.add(predecessor.check_holds(request));
    }
    report.add(refusals::check_owner(table));
    report.add(refusals::check_dependents_in_place(&source));
    report.add(refusals::check_last_bound(table, server.now));
    // Only the owner is sure to be allowed to read the ids.
    if report.is_ready() {
        report.add(check_ids(session, &inbox).await?);
        report.add(stored_rows::check_default_partition(session, table).await?);
    }
    if !report.is_ready() {
        return Ok(AdoptionPlan::without_steps(report, &source));
    }
    report.add(warnings::check_updates(&inbox, &source));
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
    steps.push(management_step(request, &inbox, predecessor));

    let mut consequences = predecessor.map_or(Vec::new(), |it| it.consequences(&inbox));
    consequences.push(warnings::expiry_note(&inbox));
    consequences.extend(first_removal_note(request, session, inbox.clone(), server.now).await?);
    consequences.push("inboxd replaces any existing comments on the table's partitions.".into());
    Ok(AdoptionPlan {
        report,
        key: inbox.key.names(),
        bytes: source.bytes,
        consequences,
        inherits_retention: predecessor.is_some_and(Predecessor::has_retention),
        steps,
        ..AdoptionPlan::default()
    })
}

/// Says when the first of the existing partitions will be removed, and how many go at that time.
async fn first_removal_note(
    request: &AdoptionRequest,
    session: &mut Session,
    mut inbox: Inbox,
    now: DateTime<Utc>,
) -> Result<Option<String>> {
    let describe =
        |partition: &Relation| Some(Partition::new(partition.name.clone(), partition.range()?));
    inbox.partitions = inbox.parent.attached().filter_map(describe).collect();
    inbox.guard = inbox.parent.guard_state();
    inbox.set_retention_starts();

    let timetable = read_timetable(session, &request.context, &inbox, now).await?;
    let removals: Vec<_> = inbox
        .attached()
        .filter_map(|partition| timetable.removal_date(partition))
        .collect();
    Ok(removals.iter().min().map(|first| {
        let partitions = removals.iter().filter(|at| *at == first).count();
        format!(
            "The first removal is due on {} or later, and takes all rows of {}.",
            format::time(*first, now),
            format::count(partitions, "existing partition")
        )
    }))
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
        let can_choose = !table.is_guarded() && !table.has_our_comments();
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
    predecessor: Option<&Predecessor>,
    now: DateTime<Utc>,
) -> Inbox {
    let policy = match predecessor {
        Some(predecessor) => predecessor.policy(),
        None if table.partition_relations.is_empty() => Policy::default(),
        // The default retention could drop partitions that were meant to be kept for longer.
        None => Policy::unknown(),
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
fn management_step(
    request: &AdoptionRequest,
    inbox: &Inbox,
    predecessor: Option<&Predecessor>,
) -> AdoptionStep {
    const TITLE: &str = "start managing the table and its partitions";
    let table = &inbox.parent;
    let mut statements = predecessor.map_or(Vec::new(), |it| it.retire_sql(inbox));
    statements.extend(keep_while::compile_sql(
        inbox,
        inbox.policy().keep_while.as_deref(),
    ));
    for partition in &table.partition_relations {
        // A default partition has no range, and stays the user's. A marker may have holds.
        let (Some(range), None) = (partition.range(), partition.marker()) else {
            continue;
        };
        // A former inbox has lost the names of its partitions, and they may have been renamed.
        let mut marker = if table.has_change_trigger(partition) {
            PartitionMarker::default()
        } else {
            PartitionMarker::of_users_partition()
        };
        // After a restore without comments, only this trigger shows that there was a hold.
        if partition.triggers.iter().any(Trigger::is_of_hold) {
            marker
                .holds
                .extend(range.day().map(|day| (day, String::new())));
        }
        statements.push(comments::set_marker_sql(&partition.name, &marker));
    }
    // A table from `create table … (like …)` has the roles in its comment, but not their grants.
    for role in table.stored_consumer_roles() {
        if inbox.policy().consumer_roles.contains(&role) {
            statements.push(grants::grant_to_consumer_sql(&table.name, &role));
        }
    }
    // The table takes over the names of a former inbox, but only the saved rows of its partitions.
    for saved in SavedRows::of_inbox(table).filter(|saved| !saved.have_partition_in(table)) {
        statements.extend(saved_rows::give_up_sql(&saved.table));
    }
    statements.push(inboxes::save_sql(inbox));

    let mut last = comments::store_policy_sql(inbox);
    last.extend(predecessor.map_or(Vec::new(), |it| it.hand_over_saved_rows_sql(inbox)));
    if table.objects.is_none() && table.takes_triggers() {
        statements.insert(0, schemas::take_names_sql(inbox));
        last.extend(use_own_functions_sql(inbox));
    } else if !predecessor.is_some_and(Predecessor::is_replaced) {
        statements.extend(last);
        return AdoptionStep::online(TITLE, table, Part::Transaction(statements));
    }
    AdoptionStep::exclusive(TITLE, table, request.lock_timeout, statements, last)
}

/// Makes the table's triggers call functions of its own, which takes their names. A copy loses the
/// guard of its original, and the run that follows installs its own.
fn use_own_functions_sql(inbox: &Inbox) -> Vec<Sql> {
    let table = inbox.name();
    let mut statements = Vec::new();
    for trigger in inbox.parent.triggers.iter().filter(|it| it.has_our_name()) {
        let name = &trigger.name;
        statements.push(sql!("drop trigger {name} on {table}", name, table));
    }
    statements.extend(triggers::create_change_function_sql(inbox));
    statements.extend(triggers::create_ctid_check_sql(inbox));
    statements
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
