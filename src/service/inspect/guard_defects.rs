//! Checks the guard's triggers, functions, sequence and filter. A run repairs any difference.

use super::{FixedFunction, functions};
use crate::service::{
    format,
    inbox::{
        BYPASSED, Filter, GuardDefect, GuardState, Key, NewAttachments, ObjectNames, OwnObjects,
        Parent, PartitionMarker, Relation, Trigger,
    },
};

/// The name and type of each column of a filter table.
pub(crate) const FILTER_COLUMNS: [(&str, &str); 3] = [
    ("bucket", "bigint"),
    ("fingerprints", "bytea"),
    ("number", "integer"),
];

/// Lists the guard's defects, for a table that is partitioned by `inbox_day`.
pub(super) fn find(table: &Parent, key: &Key) -> Vec<GuardDefect> {
    // Without its objects or its state, nothing can be compared: the whole guard counts as missing.
    let (Some(objects), Some(state)) = (&table.objects, table.guard_state()) else {
        return vec![
            GuardDefect::Triggers,
            GuardDefect::Default,
            GuardDefect::Sequence,
        ];
    };
    let names = &objects.names;

    let mut defects = Vec::new();
    if !has_intact_triggers(table, names, key) {
        defects.push(GuardDefect::Triggers);
    }
    if table.default_function() != Some(names.day_function()) {
        defects.push(GuardDefect::Default);
    }
    if !functions::has_intact_guard(objects, &state) {
        defects.push(GuardDefect::Function(names.guard()));
    }
    if !functions::has_intact_day_function(objects, &state) {
        defects.push(GuardDefect::Function(names.day_function()));
    }
    if state.signature != guard_signature(table, key, &names.prefix.schema) {
        defects.push(GuardDefect::Renamed);
    }
    if !state
        .signature
        .contains(&signature_of_schema(&names.prefix.schema))
    {
        defects.push(GuardDefect::RenamedSchema);
    }
    if !has_privileges(objects) {
        defects.push(GuardDefect::Privileges);
    }
    if !has_intact_sequence(objects, &state) {
        defects.push(GuardDefect::Sequence);
    }
    if let Some(filter) = &state.filter
        && !has_intact_filter_table(objects, filter)
    {
        defects.push(GuardDefect::Filter);
    }
    if !NewAttachments::of(table).unchecked.is_empty() {
        defects.push(GuardDefect::UnknownRows);
    }
    if is_bypassed(objects, &state) {
        defects.push(GuardDefect::Bypassed);
    }
    if !FixedFunction::KeepKey.is_intact(table) {
        defects.push(GuardDefect::Function(names.keep_key()));
    }
    defects
}

/// Whether the guard's triggers are as inboxd creates them, on the parent and on all partitions.
fn has_intact_triggers(table: &Parent, names: &ObjectNames, key: &Key) -> bool {
    let expected = Trigger::of_guard(names);
    let has_all = expected
        .iter()
        .all(|trigger| table.triggers.contains(trigger));
    let is_parent_intact = has_all
        && table.key_trigger_columns == key.names()
        && table.renamed_triggers().next().is_none();

    // A partition lists a cloned trigger only if it is enabled differently from the parent's.
    let is_changed_clone = |trigger: &Trigger| {
        // The guard's own clone is recognized by its function too, in case it was renamed.
        let is_disabled_guard = trigger.function == names.guard() && !trigger.is_enabled;
        is_disabled_guard || expected.iter().any(|ours| ours.name == trigger.name)
    };
    let has_changed_clone = table
        .partition_relations
        .iter()
        .flat_map(|partition| &partition.triggers)
        .any(is_changed_clone);
    let has_unguarded_table = table
        .attachments
        .iter()
        .any(|partition| partition.is_guard_disabled);

    is_parent_intact && !has_changed_clone && !has_unguarded_table
}

/// Whether all roles may call the default of `inbox_day`, and the owner may use the other objects.
fn has_privileges(objects: &OwnObjects) -> bool {
    let all_may_call_default = objects
        .function(&objects.names.day_function())
        .is_none_or(|function| function.all_may_execute);
    let owner_may_execute = objects
        .functions
        .iter()
        .all(|function| function.owner_may_execute);
    let owner_may_use_relations = objects
        .relations
        .iter()
        .filter(|relation| relation.is_marked())
        .all(|relation| !relation.owner_lacks_rights);

    all_may_call_default && owner_may_execute && owner_may_use_relations
}

/// Whether the sequence is defined as inboxd creates it, and has not been set back.
fn has_intact_sequence(objects: &OwnObjects, state: &GuardState) -> bool {
    let Some(sequence) = objects.relation(&objects.names.sequence()) else {
        return false;
    };
    let lowest_value = state.filter.as_ref().map_or(0, |filter| filter.latest_day);
    let is_set_back = objects.latest_day.is_some_and(|value| value < lowest_value);
    let has_default_limits = sequence.limits == Some([1, i64::MAX]);

    has_default_limits && !sequence.is_unlogged && !is_set_back
}

/// Whether the filter's table is as inboxd built it, and no change of its rows was recorded.
fn has_intact_filter_table(objects: &OwnObjects, filter: &Filter) -> bool {
    let Some(table) = objects.relation(&objects.names.filter(filter.number)) else {
        return false;
    };
    // A column that somebody has added does no harm.
    let first_columns = table.typed_columns().take(FILTER_COLUMNS.len());
    let change_trigger = Trigger::of_filter_changes(&objects.names);

    first_columns.eq(FILTER_COLUMNS)
        && table.is_marked()
        && table.triggers.contains(&change_trigger)
        && !table.may_hide_or_add_rows
        && table.marker().is_none_or(|marker| !marker.is_damaged)
}

/// Whether rows were inserted without the guard's check. `sql/guard/report_bypass.sql` records that
/// in the sequence's comment and in its value.
fn is_bypassed(objects: &OwnObjects, state: &GuardState) -> bool {
    let sequence = objects.relation(&objects.names.sequence());
    if sequence.and_then(Relation::marker) == Some(PartitionMarker::damaged()) {
        return true;
    }
    // After a repair, the value stays at `BYPASSED` until the next filter is built.
    state.filter.is_some() && objects.latest_day == Some(BYPASSED.into())
}

/// Whether the triggers that refuse a statement by `ctid` alone, and their function, are intact.
pub(super) fn has_intact_ctid_check(table: &Parent) -> bool {
    let Some(objects) = &table.objects else {
        return false;
    };
    let has_triggers = Trigger::of_ctid_check(&objects.names)
        .iter()
        .all(|trigger| table.triggers.contains(trigger));

    has_triggers && FixedFunction::CheckCtid.is_intact(table)
}

/// Raise this whenever the guard hashes keys or chooses their buckets differently. A filter in
/// another format would miss duplicates.
const FILTER_FORMAT: u32 = 1;

/// The names and types that are written into the guard's code. If one of them changes, the guard
/// must be installed again.
pub(crate) fn guard_signature(table: &Parent, key: &Key, schema: &str) -> String {
    let types: Vec<_> = key.columns.iter().map(|column| &column.base_type).collect();
    let types = format::tuple(&types);
    let schema = signature_of_schema(schema);
    format!(
        "{} {key} of {types}{schema}format {FILTER_FORMAT}",
        table.name
    )
}

fn signature_of_schema(schema: &str) -> String {
    format!(" in {schema}, ")
}

#[cfg(test)]
mod tests {
    use super::{GuardDefect::*, *};
    use crate::service::fixtures::*;

    fn defects(facts: &Facts) -> Vec<GuardDefect> {
        facts.inbox().guard_defects().cloned().collect()
    }

    /// Lists a clone of the parent's trigger on a partition, as the catalog does once it is
    /// disabled.
    fn disable_on_partition(facts: &mut Facts, trigger: &str, under_name: &str) {
        let mut clone = facts.trigger(trigger).clone();
        clone.name = id(under_name);
        clone.is_enabled = false;
        facts.partition(22).triggers.push(clone);
    }

    #[test]
    fn a_guard_whose_state_cannot_be_read_is_installed_again() {
        let comment = Facts::guarded().function("guard").comment.clone().unwrap();
        let without_version = comment.replace(r#","version":3"#, "");
        cases! {
            given facts = Facts::guarded();
            check defects(&facts);

            facts.table.objects = None => [Triggers, Default, Sequence];
            facts.function("guard").comment = None => [Triggers, Default, Sequence];
            facts.function("guard").comment = Some(without_version)
                => [Triggers, Default, Sequence];
        }
    }

    #[test]
    fn any_change_of_a_trigger_or_a_function_is_a_defect() {
        cases! {
            given facts = Facts::guarded();
            check defects(&facts);

            facts.trigger("inboxd_guard").is_enabled = false => [Triggers];
            facts.trigger("inboxd_key").function = name("mine") => [Triggers];
            facts.trigger("inboxd_day").is_enabled = false => [Triggers];
            facts.trigger("inboxd_update").name = id("mine") => [Triggers];
            facts.table.key_trigger_columns.push(id("consumer")) => [Triggers];
            disable_on_partition(&mut facts, "inboxd_key", "inboxd_key") => [Triggers];
            disable_on_partition(&mut facts, "inboxd_guard", "renamed") => [Triggers];
            facts.table.attachments[0].is_guard_disabled = true => [Triggers];
            facts.partition(22).triggers.push(trigger("after insert row, disabled")) => [];

            facts.column("inbox_day").default = None => [Default];
            facts.column("inbox_day").default = Some("now()".into()) => [Default];
            facts.function("guard").checksum.clear() => [Function(ours("guard"))];
            facts.function("guard").attributes = "volatile".into() => [Function(ours("guard"))];
            facts.function("day").checksum.clear() => [Function(ours("day"))];
            facts.function("keep_key").name = name("mine") => [Function(ours("keep_key"))];

            facts.table.name = name("renamed") => [Renamed];
            facts.column("message_id").base_type = name("pg_catalog.text") => [Renamed];

            facts.function("day").all_may_execute = false => [Privileges];
            facts.function("guard").owner_may_execute = false => [Privileges];
            facts.sequence().owner_lacks_rights = true => [Privileges];
        }
    }

    #[test]
    fn any_change_of_the_sequence_or_the_filter_is_a_defect() {
        let damaged = || Some(PartitionMarker::damaged().to_comment());
        let has_seen = |facts: &mut Facts, number| {
            facts.change_guard(|state| {
                state.filter.as_mut().unwrap().latest_day = day(number).number();
            });
        };
        cases! {
            given facts = Facts::guarded();
            check defects(&facts);

            facts.sequence().name = name("mine") => [Sequence];
            facts.sequence().limits = Some([1, 100]) => [Sequence];
            facts.sequence().is_unlogged = true => [Sequence];
            has_seen(&mut facts, 22) => [];
            has_seen(&mut facts, 23) => [Sequence];
            { has_seen(&mut facts, 23); facts.objects().latest_day = None } => [];

            facts.filter_table().name = name("mine") => [Filter];
            facts.filter_table().columns[1].1 = "text".into() => [Filter];
            facts.filter_table().columns.push((id("note"), "text".into())) => [];
            facts.filter_table().comment = None => [Filter];
            facts.filter_table().comment = damaged() => [Filter];
            facts.filter_table().triggers.clear() => [Filter];
            facts.filter_table().may_hide_or_add_rows = true => [Filter];

            facts.sequence().comment = damaged() => [Bypassed];
            facts.objects().latest_day = Some(BYPASSED.into()) => [Bypassed];
            {
                facts.objects().latest_day = Some(BYPASSED.into());
                facts.change_guard(|state| state.filter = None);
            } => [];
        }
    }

    #[test]
    fn a_partition_may_have_unknown_rows_after_it_was_out_of_the_guards_reach() {
        cases! {
            given facts = Facts::guarded();
            check defects(&facts);

            facts.attach(21) => [UnknownRows];
            facts.attach(22) => [UnknownRows];
            facts.attach(21).is_empty = true => [];
            facts.restore() => [];
        }
    }
}
