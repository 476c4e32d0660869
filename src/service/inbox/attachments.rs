//! Decides which of the tables beneath an inbox may have rows that bypassed the guard.
//!
//! A table can get such rows while it is detached, or while its guard trigger is disabled. Either
//! gives it a new [`Attachment::version`]. The comment on the inbox's day function records the
//! versions that inboxd has checked.
//!
//! Invariant: a version is recorded only if its table was empty, or by a transaction that discards
//! the filter while a count of doubled messages is due. The build of a filter records nothing.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Attachment, Filter, Parent, marker};

/// The comment that `sql/guard/record_attachments.sql` writes.
#[derive(Deserialize)]
struct Record {
    /// The [`Parent::table_version`] of the inbox. It differs after a restore or `pg_upgrade`.
    table_version: String,
    attachments: BTreeSet<String>,
}

/// The attachments of an inbox that are not in its record.
#[derive(Default)]
pub(crate) struct NewAttachments<'a> {
    /// Those that hide no rows from the guard, and only have to be recorded.
    pub(crate) harmless: Vec<&'a Attachment>,
    /// Those whose rows may have bypassed the guard.
    pub(crate) unchecked: Vec<&'a Attachment>,
}

impl<'a> NewAttachments<'a> {
    /// Sorts the new attachments. One is harmless in these cases:
    ///
    /// 1. Its table is empty.
    /// 2. It came with a restore or `pg_upgrade`. Both create the guard trigger last, so it has had
    ///    that trigger for as long as the inbox has.
    /// 3. The inbox has no record yet, and the filter of version 0.6 has nothing against it.
    pub(crate) fn of(table: &'a Parent) -> Self {
        let mut new = Self::default();
        let Some(state) = table.guard_state() else {
            return new;
        };
        let record = read_record(table);
        let filter = state.filter.as_ref();
        let is_restored = match &record {
            Some(record) => record.table_version != table.table_version,
            None => filter.is_some_and(|filter| filter.is_restored(table)),
        };

        for attachment in &table.attachments {
            let is_explained = match &record {
                Some(record) if record.attachments.contains(&attachment.version) => continue,
                _ if is_restored => table.has_guarded_from_start(attachment),
                Some(_) => false,
                None => filter.is_none_or(|filter| is_known_to(filter, attachment, table)),
            };
            if is_explained || attachment.is_empty {
                new.harmless.push(attachment);
            } else {
                new.unchecked.push(attachment);
            }
        }
        new
    }
}

fn read_record(table: &Parent) -> Option<Record> {
    marker::decode(table.day_function()?.comment.as_ref()?)
}

/// Whether an attachment agrees with the list that version 0.6 kept in its filter. That list lacks
/// the partitions that were created after the filter, and all sub-partitions.
fn is_known_to(filter: &Filter, attachment: &Attachment, table: &Parent) -> bool {
    let listed = &filter.attachments;
    if listed.is_empty() {
        // A filter of a later version has no list, and cannot stand in for a lost record.
        return filter.table_version.is_none();
    }
    let Some(partition) = table.attached().find(|day| day.oid == attachment.partition) else {
        return false;
    };

    let prefix = format!("{}:", partition.oid);
    let is_unchanged = match listed.iter().find(|old| old.starts_with(&prefix)) {
        Some(old) => *old == partition.attachment(),
        // A default partition has no range, and can hold rows of any day.
        None => partition.range().is_some_and(|range| !filter.covers(range)),
    };
    // A sub-partition that came later has a newer trigger than the partition above it.
    is_unchanged && attachment.guard_version == partition.guard_version
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    /// The harmless and the unchecked tables.
    fn sorted(facts: &Facts) -> [String; 2] {
        let new = NewAttachments::of(&facts.table);
        [new.harmless, new.unchecked].map(|list| brief(list.iter().map(|table| &table.name)))
    }

    fn unchecked(facts: &Facts) -> String {
        let [_, unchecked] = sorted(facts);
        unchecked
    }

    /// Attaches the table `part` beneath day 18.
    fn attach_subpartition(facts: &mut Facts) {
        facts.table.attachments.push(Attachment {
            name: name("days.part"),
            partition: 118,
            version: "7:2/2".into(),
            guard_version: Some("2".into()),
            ..Attachment::default()
        });
    }

    #[test]
    fn a_table_that_is_attached_with_rows_needs_a_check_whatever_its_day() {
        cases! {
            given facts = Facts::guarded();
            check sorted(&facts);

            unchanged() => ["", ""];
            facts.attach(21) => ["", "21"];
            facts.attach(22) => ["", "22"];
            facts.attach(23) => ["", "23"];
            facts.attach(30) => ["", "30"];
            attach_subpartition(&mut facts) => ["", "days.part"];
            { facts.attach(21); facts.change_guard(|state| state.filter = None) } => ["", "21"];
            facts.attach(21).is_empty = true => ["21", ""];
            facts.attach(23).is_empty = true => ["23", ""];
        }
    }

    #[test]
    fn a_restore_explains_only_the_tables_that_came_with_it() {
        let attach_all = |facts: &mut Facts| {
            for number in 18..=24 {
                facts.attach(number);
            }
        };
        cases! {
            given facts = Facts::guarded();
            check unchecked(&facts);

            facts.restore() => "";
            { facts.restore(); facts.change_guard(|state| state.filter = None) } => "";
            { facts.restore(); facts.attach(23) } => "23";
            attach_all(&mut facts) => "18, 19, 20, 21, 22, 23, 24";
        }
    }

    #[test]
    fn a_lost_record_explains_nothing() {
        let mut facts = Facts::guarded();
        facts.function("day").comment = None;
        facts.attach(23);
        assert!(unchecked(&facts).contains("23"));
    }

    #[test]
    fn an_inbox_of_version_0_6_is_judged_by_the_list_in_its_filter() {
        let mut old = Facts::guarded();
        let listed = old.table.attached().map(|day| day.attachment()).collect();
        old.function("day").comment = None;
        old.change_guard(|state| {
            let filter = state.filter.as_mut().unwrap();
            filter.attachments = listed;
            filter.table_version = None;
        });
        assert_eq!(old.plan(), "record the attached tables");

        cases! {
            given facts = old.clone();
            check unchecked(&facts);

            unchanged() => "";
            facts.attach(25) => "";
            facts.restore() => "";
            facts.change_guard(|state| state.filter = None) => "";
            facts.attach(17) => "17";
            facts.attach(21) => "21";
            facts.attach(23) => "23";
            attach_subpartition(&mut facts) => "days.part";
        }
    }
}
