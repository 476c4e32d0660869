//! The names of the objects that inboxd creates, such as `inboxd_partitions.inbox_guard`.

use chrono::NaiveDate;
use serde::Deserialize;

use super::{Day, Policy, QualifiedName};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct ObjectNames {
    /// The partitions' schema, and the inbox's name at the time these objects were first created.
    pub(crate) prefix: QualifiedName,
}

impl ObjectNames {
    /// The names of an inbox that has no functions which would tell them.
    pub(crate) fn of_new_inbox(inbox: &QualifiedName, policy: &Policy) -> Self {
        let prefix = QualifiedName {
            schema: policy.partition_schema.0.clone(),
            name: inbox.name.clone(),
        };
        Self { prefix }
    }

    pub(crate) fn partition(&self, day: Day) -> QualifiedName {
        self.prefix.with_suffix(&day.underscored())
    }

    /// The name that the user's original table gets when `inboxd adopt` makes it a partition.
    pub(crate) fn adopted(&self) -> QualifiedName {
        self.prefix.with_suffix("adopted")
    }

    /// Whether this is the name of a daily partition or of the adopted table.
    pub(crate) fn is_partition(&self, table: &QualifiedName) -> bool {
        let suffix = table.name.strip_prefix(&format!("{}_", self.prefix.name));
        match suffix.and_then(|suffix| suffix.replace('_', "-").parse().ok()) {
            Some(day) => *table == self.partition(day),
            None => *table == self.adopted(),
        }
    }

    /// The table for the rows that leave a held partition. The day has no underscores, so that this
    /// is not the name of another inbox's partition.
    pub(crate) fn saved_rows(&self, day: Day) -> QualifiedName {
        let digits = day.to_string().replace('-', "");
        self.prefix.with_suffix(&format!("held_{digits}"))
    }

    /// The day for which [`Self::saved_rows`] returns this name, if there is one.
    pub(crate) fn day_of_saved_rows(&self, table: &QualifiedName) -> Option<Day> {
        let (_, digits) = table.name.rsplit_once('_')?;
        let date = NaiveDate::parse_from_str(digits, "%Y%m%d").ok()?;
        let day = date.to_string().parse().ok()?;
        (*table == self.saved_rows(day)).then_some(day)
    }

    /// The trigger function that saves those rows.
    pub(crate) fn save_row(&self) -> QualifiedName {
        self.prefix.with_suffix("save_row")
    }

    /// The sequence with the latest day that any transaction has inserted into.
    pub(crate) fn sequence(&self) -> QualifiedName {
        self.prefix.with_suffix("latest")
    }

    /// The parent table of the filter tables. When a restore drops it, filters that were created
    /// after the dump are dropped with it.
    pub(crate) fn filter_parent(&self) -> QualifiedName {
        self.prefix.with_suffix("filter")
    }

    pub(crate) fn filter(&self, number: u32) -> QualifiedName {
        self.prefix.with_suffix(&format!("filter_{number}"))
    }

    /// The trigger function that finds duplicates in other partitions.
    pub(crate) fn guard(&self) -> QualifiedName {
        self.prefix.with_suffix("guard")
    }

    /// The function that the default of the column `inbox_day` calls.
    pub(crate) fn day_function(&self) -> QualifiedName {
        self.prefix.with_suffix("day")
    }

    /// The function that refuses an update of the key or of `inbox_day`.
    pub(crate) fn keep_key(&self) -> QualifiedName {
        self.prefix.with_suffix("keep_key")
    }

    /// The trigger function that records a truncated partition or a modified filter table.
    pub(crate) fn note_change(&self) -> QualifiedName {
        self.prefix.with_suffix("note_change")
    }

    /// The function that rejects an update or delete by `ctid` alone, which could hit other
    /// partitions.
    pub(crate) fn check_ctid(&self) -> QualifiedName {
        self.prefix.with_suffix("check_ctid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::{day, name};

    #[test]
    fn each_object_is_named_after_the_inbox() {
        let names = ObjectNames {
            prefix: name("days.inbox"),
        };
        for (object, expected) in [
            (names.partition(day(22)), "days.inbox_2026_12_22"),
            (names.adopted(), "days.inbox_adopted"),
            (names.saved_rows(day(22)), "days.inbox_held_20261222"),
            (names.save_row(), "days.inbox_save_row"),
            (names.sequence(), "days.inbox_latest"),
            (names.filter_parent(), "days.inbox_filter"),
            (names.filter(3), "days.inbox_filter_3"),
            (names.guard(), "days.inbox_guard"),
            (names.day_function(), "days.inbox_day"),
            (names.keep_key(), "days.inbox_keep_key"),
            (names.note_change(), "days.inbox_note_change"),
            (names.check_ctid(), "days.inbox_check_ctid"),
        ] {
            assert_eq!(object, name(expected));
        }
    }
}
