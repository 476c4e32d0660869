//! The names of the objects that inboxd makes for an inbox, such as
//! `inboxd_partitions.inbox_guard`.

use serde::Deserialize;

use super::{Day, QualifiedName};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct ObjectNames {
    /// The schema of the partitions, and the name that the inbox had when it got its guard.
    pub(crate) prefix: QualifiedName,
}

impl ObjectNames {
    pub(crate) fn partition(&self, day: Day) -> QualifiedName {
        self.prefix.with_suffix(&day.underscored())
    }

    pub(crate) fn adopted(&self) -> QualifiedName {
        self.prefix.with_suffix("adopted")
    }

    /// The sequence with the latest day that any transaction has inserted into.
    pub(crate) fn sequence(&self) -> QualifiedName {
        self.prefix.with_suffix("latest")
    }

    /// The partitioned table to which the filters belong. A restore that drops it also drops the
    /// filters that are newer than its dump.
    pub(crate) fn filter_parent(&self) -> QualifiedName {
        self.prefix.with_suffix("filter")
    }

    pub(crate) fn filter(&self, number: u32) -> QualifiedName {
        self.prefix.with_suffix(&format!("filter_{number}"))
    }

    pub(crate) fn guard(&self) -> QualifiedName {
        self.prefix.with_suffix("guard")
    }

    /// The default of `inbox_day`.
    pub(crate) fn day_function(&self) -> QualifiedName {
        self.prefix.with_suffix("day")
    }

    /// The function that refuses an update of the key or of `inbox_day`.
    pub(crate) fn keep_key(&self) -> QualifiedName {
        self.prefix.with_suffix("keep_key")
    }

    /// The function of the change trigger.
    pub(crate) fn note_change(&self) -> QualifiedName {
        self.prefix.with_suffix("note_change")
    }

    /// The function that refuses a statement which addresses rows by `ctid` alone.
    pub(crate) fn check_ctid(&self) -> QualifiedName {
        self.prefix.with_suffix("check_ctid")
    }

    pub(crate) fn functions(&self) -> [QualifiedName; 5] {
        [
            self.guard(),
            self.day_function(),
            self.keep_key(),
            self.note_change(),
            self.check_ctid(),
        ]
    }
}
