//! Finds the defects of an inbox: the ways in which it differs from what inboxd would create.
//! `init`, `adopt`, the planner and the health checks all use this one definition.

use std::collections::BTreeSet;

use super::{Adjustment, access, adjustments, guard_defects};
use crate::service::inbox::{
    Day, Defect, Key, Parent, PartitionBy, QualifiedName, Relation, StoredPolicy, TableObject,
    Trigger, marker,
};

/// Checks that a table is partitioned and keyed as an inbox must be, and returns its key.
pub(crate) fn fit(table: &Parent, wanted: Option<PartitionBy>) -> Result<Key, Defect> {
    let state = table
        .guard_function()
        .and_then(|guard| guard.comment.as_deref());
    if state.is_some_and(marker::is_newer) {
        return Err(Defect::NewerVersion);
    }
    let Some(found) = table.partition_by() else {
        return Err(match (table.guard_state(), &table.range_column) {
            (Some(_), Some(column)) => Defect::RenamedDayColumn(column.clone()),
            _ => Defect::OtherPartitionKey(wanted.unwrap_or_default()),
        });
    };
    match wanted {
        Some(wanted) if found != wanted => Err(Defect::OtherPartitionKey(wanted)),
        _ => Key::of(table).ok_or(Defect::UnknownKey),
    }
}

/// Lists the defects of a table that has passed the basic checks in [`fit`].
pub(super) fn find(table: &Parent, key: &Key, stored: &StoredPolicy) -> Vec<Defect> {
    let is_guarded = table.is_guarded();
    let can_change_rows = |trigger: &Trigger| trigger.is_before() && trigger.is_for_each_row();
    let before = |trigger: &Trigger| {
        can_change_rows(trigger)
            && (is_guarded && trigger.fires_for_moves() || trigger.is_on_insert())
    };
    let after =
        |trigger: &Trigger| !can_change_rows(trigger) && is_guarded && trigger.fires_for_moves();
    let is_unmarked = |day: &Relation| day.marker().is_none() && table.has_change_trigger(day);
    let is_unlogged = |day: &Relation| day.is_unlogged && !day.is_adopted();
    let closed_before = table.guard_state().map(|state| state.closed_before);

    let found = [
        other_owner(table),
        missing_key(table, key),
        guard_defects::days_without_change_trigger(table)
            .filter(|_| table.takes_triggers())
            .map(Defect::MissingChangeTrigger),
        (table.takes_triggers() && !guard_defects::has_ctid_check(table))
            .then_some(Defect::MissingCtidCheck),
        days_to_adjust(table, |one| one.row_security == Some(true)).map(Defect::UnprotectedDays),
        days_to_adjust(table, |one| one.replica_identity.is_some())
            .filter(|_| !table.publications.is_empty())
            .map(Defect::WrongIdentity),
        table
            .has_unreadable_policy()
            .then_some(Defect::UnreadablePolicy),
        other_unique_indexes(table, key, stored, closed_before),
        users_triggers(table, before).map(Defect::BeforeTriggers),
        users_triggers(table, after).map(Defect::AfterTriggers),
        days_where(table, is_unmarked).map(Defect::UnmarkedDays),
        non_empty(table.exhausted_sequences.clone()).map(Defect::ExhaustedSequences),
        rules(table),
        day_constraints(table, closed_before),
        days_where(table, is_unlogged).map(Defect::UnloggedDays),
        (is_guarded && table.has_row_security && table.forces_row_security)
            .then_some(Defect::ForcedRowSecurity),
        table
            .default_partition()
            .map(|found| Defect::DefaultPartition(found.name.clone())),
    ];
    let mut defects = Vec::from_iter(found.into_iter().flatten());
    // A change of owner also removes privileges. Report only the new owner, which is the cause.
    if !matches!(defects[..], [Defect::OtherOwner { .. }, ..]) || table.owner_lacks_rights {
        defects.extend(non_empty(access::missing(table, stored)).map(Defect::NoAccess));
        let closed = Defect::ClosedDatabase(table.database.clone());
        defects.extend(table.is_database_closed.then_some(closed));
        for setting in access::harmful_settings(table, stored) {
            defects.push(if setting.disables_triggers() {
                Defect::TriggersOff(setting.clone())
            } else {
                Defect::HarmfulSetting(setting.clone())
            });
        }
    }
    if is_guarded {
        defects.extend(
            guard_defects::find(table, key)
                .into_iter()
                .map(Defect::Guard),
        );
    }
    defects
}

fn missing_key(table: &Parent, key: &Key) -> Option<Defect> {
    // An adopted table that is itself partitioned takes no new rows, and needs no unique index.
    let needs_key = |day: &Relation| !(day.is_partitioned && day.is_adopted());
    let days = days_where(table, |day| needs_key(day) && !key.is_unique_in(day))?;
    Some(Defect::MissingKey {
        key: key.clone(),
        // A UUIDv7 inbox has its unique index on the parent, so the parent is reported.
        tables: if table.is_guarded() {
            days
        } else {
            vec![table.name.clone()]
        },
    })
}

fn other_unique_indexes(
    table: &Parent,
    key: &Key,
    stored: &StoredPolicy,
    closed_before: Option<Day>,
) -> Option<Defect> {
    let open = table.attached().filter(|day| is_open(day, closed_before));
    let indexes = open.flat_map(|day| {
        let added = key.other_indexes(day).skip(stored.other_keys);
        added.chain(
            day.unique_indexes
                .iter()
                .filter(|index| index.is_deferrable_or_exclusion),
        )
    });
    let origins = BTreeSet::from_iter(indexes.map(|index| index.origin.clone()));
    non_empty(origins).map(Defect::OtherUniqueIndexes)
}

fn rules(table: &Parent) -> Option<Defect> {
    let of_days = table.attached().map(|day| (&day.name, &day.rules));
    let all = of_days.chain([(&table.name, &table.rules)]);
    let rules =
        all.flat_map(|(table, names)| names.iter().map(|name| TableObject::new(table, name)));
    non_empty(rules).map(Defect::Rules)
}

fn day_constraints(table: &Parent, closed_before: Option<Day>) -> Option<Defect> {
    let mut found = Vec::new();
    for day in table.attached().filter(|day| !day.is_adopted()) {
        let matters = |constraint: &&TableObject| {
            if constraint.table == day.name {
                is_open(day, closed_before)
            } else {
                // Foreign keys to closed days matter too: the guard moves rows out of them.
                table.is_guarded()
            }
        };
        found.extend(day.constraints.iter().filter(matters).cloned());
    }
    non_empty(found).map(Defect::DayConstraints)
}

fn days_where(table: &Parent, matches: impl Fn(&Relation) -> bool) -> Option<Vec<QualifiedName>> {
    let days = table.attached().filter(|day| matches(day));
    non_empty(days.map(|day| day.name.clone()))
}

fn days_to_adjust(table: &Parent, matches: fn(&Adjustment) -> bool) -> Option<Vec<QualifiedName>> {
    let adjustments = adjustments(table).into_iter().filter(matches);
    non_empty(adjustments.map(|one| one.table))
}

fn is_open(day: &Relation, closed_before: Option<Day>) -> bool {
    let range = day.range().zip(closed_before);
    range.is_none_or(|(range, closed_before)| !range.ends_by(closed_before.start()))
}

fn users_triggers(table: &Parent, matters: impl Fn(&Trigger) -> bool) -> Option<Vec<TableObject>> {
    let is_users = |trigger: &Trigger| {
        !trigger.has_our_name() && table.stray_triggers().all(|ours| ours != trigger)
    };
    let days = table
        .partitions
        .iter()
        .map(|day| (&day.name, &day.triggers));
    let mut found = Vec::new();
    for (name, triggers) in days.chain([(&table.name, &table.triggers)]) {
        // A statement trigger on a partition does not fire for statements on the parent.
        let fires = |one: &&Trigger| one.is_for_each_row() || *name == table.name;
        let active = triggers.iter().filter(|one| one.is_enabled).filter(fires);
        let harmful = active.filter(|trigger| is_users(trigger) && matters(trigger));
        found.extend(harmful.map(|trigger| TableObject::new(name, &trigger.name)));
    }
    non_empty(found)
}

fn other_owner(table: &Parent) -> Option<Defect> {
    let owner = table.owner.name.clone();
    let relations = table.our_relations().filter(|found| found.owner != owner);
    let relations = Vec::from_iter(relations.map(|found| found.name.clone()));
    let functions = table.functions().filter(|found| found.owner != owner);
    let functions = Vec::from_iter(functions.map(|found| found.name.clone()));
    (!functions.is_empty() || !relations.is_empty()).then_some(Defect::OtherOwner {
        owner,
        relations,
        functions,
    })
}

fn non_empty<T>(items: impl IntoIterator<Item = T>) -> Option<Vec<T>> {
    Some(Vec::from_iter(items)).filter(|items| !items.is_empty())
}
