//! A trigger as the catalog has it, and the three that inboxd makes: `inboxd_guard` and
//! `inboxd_key` on the inbox, and the change trigger `inboxd_change` on each day and filter.

use serde::Deserialize;

use super::{Citus, Identifier, ObjectNames, QualifiedName, Relation, Table};

// The bits of `pg_trigger.tgtype`.
const ROW: u8 = 1;
const BEFORE: u8 = 2;
const INSERT: u8 = 4;
const DELETE: u8 = 8;
const UPDATE: u8 = 16;
const TRUNCATE: u8 = 32;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Trigger {
    pub(crate) name: Identifier,
    pub(crate) function: QualifiedName,
    kind: u8,
    pub(crate) is_enabled: bool,
    has_condition: bool,
    /// Whether it has `update of`, and `inbox_day` is not among those columns.
    is_for_other_columns: bool,
}

impl Trigger {
    pub(super) fn of_guard(names: &ObjectNames) -> [Self; 2] {
        let keep_key = Self::new("inboxd_key", names.keep_key(), ROW | UPDATE);
        [
            Self::new("inboxd_guard", names.guard(), ROW | BEFORE | INSERT),
            Self {
                has_condition: true,
                is_for_other_columns: true,
                ..keep_key
            },
        ]
    }

    fn change_on_day(names: &ObjectNames) -> Self {
        Self::new("inboxd_change", names.note_change(), BEFORE | TRUNCATE)
    }

    pub(super) fn change_on_filter(names: &ObjectNames) -> Self {
        Self {
            kind: BEFORE | INSERT | UPDATE | DELETE | TRUNCATE,
            ..Self::change_on_day(names)
        }
    }

    fn new(name: &str, function: QualifiedName, kind: u8) -> Self {
        Self {
            name: Identifier(name.into()),
            function,
            kind,
            is_enabled: true,
            has_condition: false,
            is_for_other_columns: false,
        }
    }

    pub(super) fn has_name_of_guard(&self) -> bool {
        ["inboxd_guard", "inboxd_key"].contains(&&*self.name.0)
    }

    pub(super) fn is_for_each_row(&self) -> bool {
        self.kind & ROW != 0
    }

    pub(super) fn is_before(&self) -> bool {
        self.kind & BEFORE != 0
    }

    pub(super) fn fires_for_moves(&self) -> bool {
        self.kind & (INSERT | DELETE) != 0 || !self.is_for_other_columns
    }

    pub(super) fn is_on_insert(&self) -> bool {
        self.kind & INSERT != 0
    }
}

impl Table {
    /// Citus could not distribute a UUIDv7 inbox whose days have triggers.
    pub(crate) fn takes_change_trigger(&self) -> bool {
        self.is_guarded() || self.citus == Citus::Absent
    }

    pub(super) fn has_change_trigger(&self, day: &Relation) -> bool {
        let objects = self.objects.as_ref();
        objects.is_some_and(|ours| day.triggers.contains(&Trigger::change_on_day(&ours.names)))
    }

    /// The triggers of the guard that were renamed.
    pub(crate) fn stray_triggers(&self) -> impl Iterator<Item = &Trigger> {
        self.triggers.iter().filter(|trigger| {
            !trigger.has_name_of_guard()
                && self.functions().any(|ours| ours.name == trigger.function)
        })
    }
}
