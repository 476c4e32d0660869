//! Decides which partitions of an inbox are lost, and whether it could accept a duplicate.

use chrono::{DateTime, Utc};

use super::{Defect, Inbox, Partition, PartitionBy, RemovalRules, Stage};

impl Inbox {
    /// Why the inbox could accept a duplicate right now. `None` if the catalog shows no cause.
    pub(crate) fn gap(&self, now: DateTime<Utc>) -> Option<String> {
        let defect = self
            .defects
            .iter()
            .find(|defect| defect.can_double_messages());
        if let Some(defect) = defect {
            return Some(defect.to_string());
        }

        let Some(partition) = self.lost(now).next() else {
            return self.unlogged(now).map(|partition| {
                format!(
                    "the partition {} was unlogged. If the server crashed or failed over in that \
                     time, its messages are no longer recognised as duplicates",
                    partition.name
                )
            });
        };
        let cause = match partition.stage {
            Stage::Detached(_) | Stage::Detaching(_) => {
                format!("the partition {} was detached", partition.name)
            }
            Stage::Attached | Stage::Gone => format!(
                "the partition {} was dropped or truncated. Unless it is restored, its messages \
                 are no longer recognised as duplicates",
                partition.name
            ),
        };
        Some(cause)
    }

    /// Finds an unlogged partition with messages that have not expired. A crash empties it without
    /// a trace, so it counts as a deduplication gap.
    fn unlogged(&self, now: DateTime<Utc>) -> Option<&Partition> {
        let names = self.defects.iter().find_map(|defect| match defect {
            Defect::UnloggedPartitions(names) => Some(names),
            _ => None,
        })?;
        let rules = self.removal_rules();
        self.attached().find(|partition| {
            names.contains(&partition.name)
                && self.has_begun(partition, now)
                && !rules.has_expired(partition, now)
        })
    }

    /// Whether a deduplication gap could leave a message in two partitions. A partition that was
    /// dropped or truncated cannot, because its rows are gone. A UUIDv7 id belongs to one partition
    /// only. Without a unique key, both rows end up in one partition, and the step that restores
    /// the key counts them.
    pub(crate) fn can_store_twice(&self, now: DateTime<Utc>) -> bool {
        let has_defect = self.defects.iter().any(|defect| {
            defect.can_double_messages() && !matches!(defect, Defect::MissingKey { .. })
        });
        let has_detached_partition = self
            .lost(now)
            .any(|partition| matches!(partition.stage, Stage::Detached(_) | Stage::Detaching(_)));
        self.partition_by == PartitionBy::InboxDay && (has_defect || has_detached_partition)
    }

    /// Whether a partition was dropped, truncated or detached within its retention, and no operator
    /// has acknowledged that. An acknowledgement clears the damage or deletes the record of the
    /// partition. A hold extends the retention, except for a partition that a run attaches again.
    pub(crate) fn is_lost(&self, partition: &Partition, now: DateTime<Utc>) -> bool {
        let has_lost_rows = match partition.stage {
            Stage::Attached => partition.is_damaged(),
            // An undo detaches a partition only after it has moved all rows out of it.
            Stage::Detaching(_) | Stage::Detached(_)
                if self.is_pinned() && partition.is_removing() =>
            {
                false
            }
            Stage::Detaching(_) | Stage::Detached(_) | Stage::Gone => {
                self.has_begun(partition, now)
            }
        };
        // A removal by a process that is configured to keep less is no loss.
        let rules = if partition.is_removing() {
            RemovalRules::of_stored(&self.stored)
        } else {
            self.removal_rules()
        };
        let comes_back = partition.stage != Stage::Attached && partition.marker.is_some();
        has_lost_rows
            && (!rules.has_expired(partition, now) || (partition.is_held() && !comes_back))
    }

    /// The partitions that are lost. See [`Inbox::is_lost`].
    pub(crate) fn lost(&self, now: DateTime<Utc>) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(move |partition| self.is_lost(partition, now))
    }
}

#[cfg(test)]
mod tests {
    use crate::service::fixtures::*;

    #[test]
    fn a_partition_is_lost_if_it_had_messages_that_have_not_expired() {
        let begin_removal = |facts: &mut Facts| {
            facts.detach(20);
            facts.row(20).is_removing = true;
        };
        cases! {
            given facts = Facts::guarded();
            check brief(facts.inbox().lost(facts.conditions.now).map(|partition| &partition.name));

            unchanged() => "";
            facts.drop_partition(19) => "19";
            facts.detach(22) => "22";
            facts.truncate(20) => "20";
            facts.hold(20) => "";
            facts.truncate(18) => "";
            { facts.truncate(18); facts.configure_retention(30) } => "18";
            { facts.drop_partition(18); facts.configure_retention(30) } => "18";
            { facts.detach(18); facts.row(18).is_removing = true; facts.configure_retention(30) }
                => "";
            facts.detach(23) => "";
            begin_removal(&mut facts) => "20";
            { begin_removal(&mut facts); facts.change_guard(|state| state.is_pinned = true) } => "";
            { facts.detach(20); facts.change_guard(|state| state.is_pinned = true) } => "20";
        }
    }

    #[test]
    fn a_gap_is_caused_by_a_lost_partition_or_by_a_defect_that_lets_duplicates_in() {
        cases! {
            given facts = Facts::guarded();
            check brief(facts.inbox().gap(facts.conditions.now));

            unchanged() => "";
            facts.partition(18).is_unlogged = true => "";
            facts.partition(23).is_unlogged = true => "";
            facts.partition(20).is_unlogged = true
                => "the partition 20 was unlogged. If the server crashed or failed over in that \
                    time, its messages are no longer recognised as duplicates";
            facts.function("day").all_may_execute = false => "";
            facts.trigger("inboxd_guard").is_enabled = false
                => "the guard trigger that detects duplicates is missing or disabled";
            facts.table.rules.push(id("skip")) => "a rule rewrites inserts or updates";
            facts.detach(20) => "the partition 20 was detached";
            facts.drop_partition(20)
                => "the partition 20 was dropped or truncated. Unless it is restored, its \
                    messages are no longer recognised as duplicates";
        }
    }
}
