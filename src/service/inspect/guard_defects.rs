//! Checks the guard's triggers, functions, sequence and filter. A run repairs any difference.

use sha2::{Digest, Sha256};

use crate::service::{
    format,
    inbox::{
        BYPASSED, GuardDefect, GuardState, Key, OpenDays, OwnObjects, Parent, PartitionMarker,
        QualifiedName, Relation, Trigger,
    },
};

pub(crate) const CHECK_CTID: &str = include_str!("../../../sql/partitions/check_ctid.sql");
pub(crate) const KEEP_KEY: &str = include_str!("../../../sql/guard/keep_key.sql");
pub(crate) const NOTE_CHANGE: &str = include_str!("../../../sql/partitions/note_change.sql");

/// The name and type of each column of a filter table.
pub(crate) const FILTER_COLUMNS: [(&str, &str); 3] = [
    ("bucket", "bigint"),
    ("fingerprints", "bytea"),
    ("number", "integer"),
];

// The expected attributes of inboxd's functions, in the format of `Function::attributes`.
const PLAIN: &str = "volatile";
const OF_DAY: &str = "stable";
const OF_GUARD: &str = "volatile definer";
const OF_NOTE_CHANGE: &str = "volatile definer search_path=pg_catalog, pg_temp";

/// Lists the guard's defects, for a table that is partitioned by `inbox_day`.
pub(super) fn find(table: &Parent, key: &Key) -> Vec<GuardDefect> {
    let (Some(objects), Some(state)) = (&table.objects, table.guard_state()) else {
        return vec![
            GuardDefect::Triggers,
            GuardDefect::Default,
            GuardDefect::Sequence,
        ];
    };
    let names = &objects.names;
    let function = |name: QualifiedName, checksum: &str, attributes| {
        let is_intact = has_function(objects, &name, checksum, attributes);
        (is_intact, GuardDefect::Function(name))
    };
    let signature = guard_signature(table, key, &names.prefix.schema);
    let filter = state
        .filter
        .as_ref()
        .filter(|one| !one.is_restored(&table.partitions));
    let is_missed = |day| filter.is_some_and(|filter| filter.misses(day));

    let has_triggers = has_guard_trigger(table, objects) && has_all_triggers(table, objects, key);

    let comparisons = [
        (has_triggers, GuardDefect::Triggers),
        (
            table.default_function() == Some(names.day_function()),
            GuardDefect::Default,
        ),
        function(names.guard(), &state.checksum, OF_GUARD),
        function(names.day_function(), &day_checksum(state.open), OF_DAY),
        (state.signature == signature, GuardDefect::Renamed),
        (has_privileges(objects), GuardDefect::Privileges),
        (has_sequence(objects, &state), GuardDefect::Sequence),
        (has_filter(objects, &state), GuardDefect::Filter),
        (
            !table.partitions.iter().any(is_missed),
            GuardDefect::UnknownRows,
        ),
        (!is_bypassed(objects, &state), GuardDefect::Bypassed),
        function(names.keep_key(), &body_checksum(KEEP_KEY), PLAIN),
    ];
    let differences = comparisons.into_iter().filter(|(is_same, _)| !is_same);
    differences.map(|(_, defect)| defect).collect()
}

fn has_function(ours: &OwnObjects, name: &QualifiedName, checksum: &str, attributes: &str) -> bool {
    let found = ours.function(name);
    found.is_some_and(|found| found.checksum == checksum && found.attributes == attributes)
}

/// Whether the guard's insert trigger exists, and is enabled on the parent and on all partitions.
fn has_guard_trigger(table: &Parent, objects: &OwnObjects) -> bool {
    let is_guard = |trigger: &&Trigger| trigger.function == objects.names.guard();
    let copies = table.partitions.iter().flat_map(|day| &day.triggers);
    let mut all = table.triggers.iter().chain(copies).filter(is_guard);
    table.triggers.iter().any(|trigger| is_guard(&trigger)) && all.all(|one| one.is_enabled)
}

fn has_all_triggers(table: &Parent, objects: &OwnObjects, key: &Key) -> bool {
    let expected = Trigger::of_guard(&objects.names);
    // A partition lists a cloned trigger only if it is enabled differently from the parent's.
    let mut copies = table.partitions.iter().flat_map(|day| &day.triggers);
    expected
        .iter()
        .all(|trigger| table.triggers.contains(trigger))
        && table.key_trigger_columns == key.names()
        && table.stray_triggers().next().is_none()
        && copies.all(|copy| expected.iter().all(|ours| ours.name != copy.name))
}

/// Whether rows were inserted without the guard's check (see `sql/guard/report_bypass.sql`). The
/// sequence stays at `BYPASSED` for a while after a repair, so that counts only with a filter.
fn is_bypassed(objects: &OwnObjects, state: &GuardState) -> bool {
    let sequence = objects.relation(&objects.names.sequence());
    sequence.and_then(Relation::marker) == Some(PartitionMarker::damaged())
        || state.filter.is_some() && objects.latest_day == Some(BYPASSED.into())
}

fn has_privileges(objects: &OwnObjects) -> bool {
    let day = objects.function(&objects.names.day_function());
    let mut relations = objects.relations.iter().filter(|found| found.is_marked());
    day.is_none_or(|day| day.all_may_execute)
        && objects.functions.iter().all(|one| one.owner_may_execute)
        && !relations.any(|found| found.owner_lacks_rights)
}

fn has_sequence(objects: &OwnObjects, state: &GuardState) -> bool {
    let needed = state.filter.as_ref().map_or(0, |filter| filter.latest_day);
    let sequence = objects.relation(&objects.names.sequence());
    sequence.is_some_and(|found| found.limits == Some([1, i64::MAX]) && !found.is_unlogged)
        && objects.latest_day.is_none_or(|latest| latest >= needed)
}

fn has_filter(objects: &OwnObjects, state: &GuardState) -> bool {
    let Some(filter) = &state.filter else {
        return true;
    };
    let is_intact = |found: &Relation| {
        let trigger = Trigger::change_on_filter(&objects.names);
        found
            .typed_columns()
            .take(FILTER_COLUMNS.len())
            .eq(FILTER_COLUMNS)
            && found.is_marked()
            && found.triggers.contains(&trigger)
            && !found.may_hide_or_add_rows
            && found.marker().is_none_or(|marker| !marker.is_damaged)
    };
    objects
        .relation(&objects.names.filter(filter.number))
        .is_some_and(is_intact)
}

/// The partitions that lack the truncate trigger. `None` if all have it and its function is intact.
pub(super) fn days_without_change_trigger(table: &Parent) -> Option<Vec<QualifiedName>> {
    let is_intact = table.objects.as_ref().is_some_and(|ours| {
        let checksum = body_checksum(NOTE_CHANGE);
        has_function(ours, &ours.names.note_change(), &checksum, OF_NOTE_CHANGE)
    });
    let ours = table.partitions.iter().filter(|day| day.is_marked());
    let days = Vec::from_iter(
        ours.filter(|day| !table.has_change_trigger(day))
            .map(|day| day.name.clone()),
    );
    (!is_intact || !days.is_empty()).then_some(days)
}

pub(super) fn has_ctid_check(table: &Parent) -> bool {
    table.objects.as_ref().is_some_and(|ours| {
        let expected = Trigger::of_ctid_check(&ours.names);
        has_function(
            ours,
            &ours.names.check_ctid(),
            &body_checksum(CHECK_CTID),
            PLAIN,
        ) && expected.iter().all(|one| table.triggers.contains(one))
    })
}

/// Whether the default of `inbox_day` allows a different range of days than the stored state.
pub(crate) fn has_other_day_function(table: &Parent) -> bool {
    let (Some(objects), Some(state)) = (&table.objects, table.guard_state()) else {
        return false;
    };
    objects
        .function(&objects.names.day_function())
        .is_some_and(|function| function.checksum != day_checksum(state.open))
}

/// The names and types that are written into the guard's code. If one of them changes, the guard
/// must be installed again.
pub(crate) fn guard_signature(table: &Parent, key: &Key, schema: &str) -> String {
    let types: Vec<_> = key.columns.iter().map(|column| &column.base_type).collect();
    let types = format::tuple(&types);
    format!("{} {key} of {types} in {schema}", table.name)
}

/// The SHA-256 of the last function body in an SQL script. The script must end with its `$tag$`.
pub(crate) fn body_checksum(statement: &str) -> String {
    let quote = statement.lines().last().unwrap_or_default();
    hex::encode(Sha256::digest(
        statement.rsplit(quote).nth(1).unwrap_or_default(),
    ))
}

/// The expected checksum of the `inbox_day` default function, in the form that PostgreSQL prints.
fn day_checksum(open: OpenDays) -> String {
    hex::encode(Sha256::digest(format!(
        "RETURN LEAST(GREATEST(((statement_timestamp() AT TIME ZONE 'UTC'::text))::date, \
         '{}'::date), '{}'::date)",
        open.first_open, open.last_day
    )))
}
