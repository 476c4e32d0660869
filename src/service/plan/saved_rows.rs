//! Plans the trigger that saves the rows which leave a held partition.

use super::{Action, Phase, Step};
use crate::service::inbox::{HoldTrigger, Inbox, Partition};

/// Plans to begin saving for each held partition, or to restore what would reveal a loss of its
/// saved rows. A detached partition is included, so that no row leaves it once it is back.
pub(super) fn save_held_rows(inbox: &Inbox) -> Vec<Step> {
    let reveals_loss = |partition: &Partition| {
        let (marker, saved) = (partition.marker.as_ref(), partition.saved_rows.as_ref());
        marker.is_some_and(|it| it.has_saved_rows) && saved.is_some_and(|it| it.has_change_trigger)
    };

    let step = |partition: &Partition| {
        let reason = if partition.misses_saved_rows() {
            "its table of saved rows was renamed or dropped, so a new one gets further rows"
        } else {
            "the partition has a retention hold"
        };
        Step::new(
            inbox,
            Phase::Adjust,
            Action::SaveHeldRows(partition.into()),
            reason,
        )
    };

    inbox
        .partitions_that_must_save()
        .filter(|partition| !(partition.is_saving() && reveals_loss(partition)))
        .filter(|_| inbox.parent.objects.is_some())
        .map(step)
        .collect()
}

/// Plans to drop the trigger of each released hold, unless one of the `planned` steps removes its
/// partition. Until then, the trigger saves nothing.
pub(crate) fn remove_hold_triggers(inbox: &Inbox, planned: &[Step]) -> Vec<Step> {
    let is_removed = |partition: &Partition| {
        let mut removals = planned.iter().filter(|step| step.phase == Phase::Remove);
        removals.any(|step| *step.table() == partition.name)
    };

    let reason = "the retention hold was released";
    inbox
        .attached()
        .filter(|partition| partition.hold_trigger != HoldTrigger::Absent)
        .filter(|partition| partition.marker.is_some() && !partition.is_held())
        .filter(|partition| !is_removed(partition))
        .map(|partition| partition.name.clone())
        .map(|table| Action::RemoveHoldTrigger { table })
        .map(|action| Step::new(inbox, Phase::RemoveFilter, action, reason))
        .collect()
}
