//! Triggers as the catalog describes them, and the triggers that inboxd creates:
//!
//! - `inboxd_guard` finds duplicates, and `inboxd_key` and `inboxd_day` reject updates of the key
//!   and the day;
//! - `inboxd_update` and `inboxd_delete` reject statements that select rows by `ctid` alone;
//! - `inboxd_change` records a truncated partition, a modified filter table, or lost saved rows;
//! - `inboxd_hold` saves the rows that leave a held partition.

use serde::Deserialize;

use crate::service::inbox::{Identifier, ObjectNames, QualifiedName};

// The bits of `pg_trigger.tgtype`.
const ROW: u8 = 1;
const BEFORE: u8 = 2;
const INSERT: u8 = 4;
const DELETE: u8 = 8;
const UPDATE: u8 = 16;
const TRUNCATE: u8 = 32;

const HOLD: &str = "inboxd_hold";

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Trigger {
    pub(crate) name: Identifier,
    pub(crate) function: QualifiedName,
    /// The bits of `pg_trigger.tgtype`, such as `ROW | BEFORE | INSERT`.
    kind: u8,
    pub(crate) is_enabled: bool,
    /// Whether the trigger also fires with `session_replication_role = replica`.
    fires_always: bool,
    has_condition: bool,
    /// Whether the trigger has an `update of` column list that leaves out `inbox_day`.
    is_for_other_columns: bool,
}

impl Trigger {
    /// The triggers that the guard needs on the parent table: one finds duplicates, and two reject
    /// updates of the key and of `inbox_day`.
    pub(crate) fn of_guard(names: &ObjectNames) -> [Self; 3] {
        [
            Self::new("inboxd_guard", names.guard(), ROW | BEFORE | INSERT),
            Self {
                has_condition: true,
                is_for_other_columns: true,
                ..Self::new("inboxd_key", names.keep_key(), ROW | UPDATE)
            },
            Self::new("inboxd_day", names.keep_key(), ROW | BEFORE | UPDATE),
        ]
    }

    /// The statement triggers that reject an update or a delete by `ctid` alone.
    pub(crate) fn of_ctid_check(names: &ObjectNames) -> [Self; 2] {
        [
            Self::new("inboxd_update", names.check_ctid(), UPDATE),
            Self::new("inboxd_delete", names.check_ctid(), DELETE),
        ]
    }

    /// The trigger that records the truncation of a partition.
    pub(crate) fn of_partition_changes(names: &ObjectNames) -> Self {
        Self::new("inboxd_change", names.note_change(), BEFORE | TRUNCATE)
    }

    /// The trigger that saves the rows which leave a held partition.
    pub(crate) fn of_hold(names: &ObjectNames) -> Self {
        Self {
            has_condition: true,
            ..Self::new(HOLD, names.save_row(), ROW | DELETE)
        }
    }

    /// The trigger that records a loss of saved rows during their hold.
    pub(crate) fn of_saved_rows_changes(names: &ObjectNames) -> Self {
        Self {
            kind: BEFORE | DELETE | TRUNCATE,
            has_condition: true,
            ..Self::of_partition_changes(names)
        }
    }

    /// The trigger that records any change of a filter table.
    pub(crate) fn of_filter_changes(names: &ObjectNames) -> Self {
        Self {
            kind: BEFORE | INSERT | UPDATE | DELETE | TRUNCATE,
            ..Self::of_partition_changes(names)
        }
    }

    /// A trigger that always fires and has no condition. `kind` has the bits of `tgtype`.
    fn new(name: &str, function: QualifiedName, kind: u8) -> Self {
        Self {
            name: Identifier(name.into()),
            function,
            kind,
            is_enabled: true,
            fires_always: true,
            has_condition: false,
            is_for_other_columns: false,
        }
    }

    /// Whether it is one of the temporary triggers of `inboxd adopt`.
    pub(crate) fn is_of_watch(&self) -> bool {
        let suffix = self.name.0.strip_prefix("inboxd_watch");
        matches!(
            suffix,
            Some("" | "_key_update" | "_partition_move" | "_inserter")
        )
    }

    pub(crate) fn is_of_hold(&self) -> bool {
        self.name.0 == HOLD
    }

    /// Whether the trigger has one of inboxd's names for the parent table, or for a hold.
    pub(crate) fn has_our_name(&self) -> bool {
        let suffix = self.name.0.strip_prefix("inboxd_");
        matches!(suffix, Some("guard" | "key" | "day" | "update" | "delete")) || self.is_of_hold()
    }

    pub(crate) fn is_for_each_row(&self) -> bool {
        self.kind & ROW != 0
    }

    pub(crate) fn is_before(&self) -> bool {
        self.kind & BEFORE != 0
    }

    /// Whether the trigger fires when the guard moves a duplicate's stored row to another
    /// partition. That is an update, which PostgreSQL executes as a delete and an insert.
    pub(crate) fn fires_for_moves(&self) -> bool {
        let is_on_update = self.kind & UPDATE != 0 && !self.is_for_other_columns;
        if self.is_for_each_row() {
            let is_on_delete = self.kind & DELETE != 0;
            // A row that changes its partition fires `before update`, but not `after update`.
            self.is_on_insert() || is_on_delete || (is_on_update && self.is_before())
        } else {
            is_on_update
        }
    }

    pub(crate) fn is_on_insert(&self) -> bool {
        self.kind & INSERT != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inboxds_triggers_are_expected_as_the_catalog_describes_them() {
        let names = ObjectNames::default();
        let [guard, key, keep_day] = Trigger::of_guard(&names);
        let [update, delete] = Trigger::of_ctid_check(&names);
        assert!(key.has_condition && key.is_for_other_columns);

        for (trigger, tgtype) in [
            (guard, 7),
            (key, 17),
            (keep_day, 19),
            (update, 16),
            (delete, 8),
            (Trigger::of_partition_changes(&names), 34),
            (Trigger::of_filter_changes(&names), 62),
        ] {
            assert_eq!(trigger.kind, tgtype, "{}", trigger.name);
        }
    }
}
