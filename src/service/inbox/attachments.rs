//! Decides which of the tables beneath an inbox may have rows that bypassed the guard.
//!
//! A table can get such rows while it is detached, or while its guard trigger is disabled.
//! Attaching the table again or enabling the trigger changes its [`Attachment::version`]. inboxd
//! records the versions that it has checked in the comment on the inbox's day function, so a table
//! whose current version is missing there may have such rows.
//!
//! Invariant: a version is recorded only if its table was empty, or by a transaction that discards
//! the filter while a count of doubled messages is due. The build of a filter records nothing.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Attachment, Parent, marker};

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
    pub(crate) fn of(table: &'a Parent) -> Self {
        let mut new = Self::default();
        if table.guard_state().is_none() {
            return new;
        }
        let record = read_record(table);

        for attachment in &table.attachments {
            let is_explained = match &record {
                Some(record) if record.attachments.contains(&attachment.version) => continue,
                Some(record) => {
                    let is_restored = record.table_version != table.table_version;
                    is_restored && table.has_guarded_from_start(attachment)
                }
                None => false,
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

    /// Attaches the table `part` beneath partition 18.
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
        const ALL: &str = "18, 19, 20, 21, 22, 23, 24";
        cases! {
            given facts = Facts::guarded().with(|facts| facts.function("day").comment = None);
            check unchecked(&facts);

            unchanged() => ALL;
            facts.restore() => ALL;
            facts.change_guard(|state| state.filter = None) => ALL;
        }
    }
}
