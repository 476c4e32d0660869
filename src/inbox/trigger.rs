//! A trigger as the catalog has it, and the triggers that inboxd makes.

use serde::Deserialize;

use super::{Identifier, ObjectNames, QualifiedName, Table};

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

    pub(super) fn of_day(names: &ObjectNames) -> Self {
        Self::new("inboxd_change", names.note_change(), BEFORE | TRUNCATE)
    }

    pub(super) fn of_filter(names: &ObjectNames) -> Self {
        Self {
            kind: BEFORE | INSERT | UPDATE | DELETE | TRUNCATE,
            ..Self::of_day(names)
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
    /// The triggers of the guard that were renamed.
    pub(crate) fn stray_triggers(&self) -> impl Iterator<Item = &Trigger> {
        self.triggers.iter().filter(|trigger| {
            !trigger.has_name_of_guard()
                && self.functions().any(|ours| ours.name == trigger.function)
        })
    }
}
