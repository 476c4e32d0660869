//! Plans to save the rows that leave a held partition, and to remove them after the release.

use super::{Action, Phase, Step};
use crate::service::inbox::{Inbox, Partition, SavedRows, Trigger};

/// Plans the table and the trigger for each held partition that lacks one of them.
pub(crate) fn save_held_rows(inbox: &Inbox) -> Vec<Step> {
    let table = &inbox.parent;
    let Some(objects) = table.objects.as_ref().filter(|_| table.takes_triggers()) else {
        return Vec::new();
    };
    let trigger = Trigger::of_hold(&objects.names);
    let has_trigger = |partition: &Partition| {
        let mut relations = table.attached();
        relations.any(|it| it.oid == partition.oid && it.triggers.contains(&trigger))
    };

    let reason = "the partition has a retention hold";
    inbox
        .attached()
        .filter(|partition| partition.is_held() && partition.marker.is_some())
        .filter(|partition| !(partition.has_saved_rows && has_trigger(partition)))
        .map(|partition| Action::SaveHeldRows(partition.into()))
        .map(|action| Step::new(inbox, Phase::Adjust, action, reason))
        .collect()
}

/// Plans to remove the saved rows of each hold that was released, and has not been placed again.
pub(crate) fn remove_saved_rows(inbox: &Inbox) -> Vec<Step> {
    let is_held_again = |saved: &SavedRows| {
        let mut partitions = inbox.partitions.iter();
        partitions.any(|partition| partition.is_held() && saved.belongs_to(partition))
    };

    let reason = "the retention hold was released";
    SavedRows::of_inbox(&inbox.parent)
        .filter(|saved| saved.is_released && !is_held_again(saved))
        .map(|saved| Action::RemoveSavedRows { table: saved.table })
        .map(|action| Step::new(inbox, Phase::RemoveFilter, action, reason))
        .collect()
}
