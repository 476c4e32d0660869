//! Decides when the doubled messages of an inbox are counted.

use chrono::{DateTime, Utc};

use super::{Action, Phase, Step, guard};
use crate::service::inbox::Inbox;

/// Plans the count that an exposure has made due, once no further message can be doubled.
///
/// The count waits for the new filter, for two reasons. The filter is more urgent, because inserts
/// are slow without it. And its build waits for the transactions that wrote during the exposure,
/// so the count then sees their rows.
pub(super) fn count_doubled(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    if !inbox.doubled.is_count_due || inbox.can_store_twice(now) {
        return None;
    }
    let has_complete_filter = inbox.guard.as_ref()?.has_complete_filter();
    if !has_complete_filter || guard::reset(inbox, now).is_some() {
        return None;
    }

    let reason = "duplicates may have been accepted during an exposure";
    Some(Step::new(inbox, Phase::Count, Action::CountDoubled, reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::inbox::{Day, Defect, Filter, GuardDefect, GuardState, Policy};

    fn guard_with_filter(today: Day) -> GuardState {
        let mut guard = GuardState::new(0, today);
        guard.filter = Some(Filter {
            until: today,
            ..Filter::default()
        });
        guard
    }

    #[test]
    fn a_count_waits_for_the_end_of_the_exposure_and_for_the_filter() {
        type Change = fn(&mut Inbox);
        let cases: [(&str, Change, bool); 6] = [
            ("after the repair", |_| {}, true),
            (
                "without an exposure",
                |inbox| inbox.doubled.is_count_due = false,
                false,
            ),
            (
                "without a filter",
                |inbox| inbox.guard.as_mut().unwrap().filter = None,
                false,
            ),
            (
                "during a rebuild",
                |inbox| inbox.guard.as_mut().unwrap().filter = Some(Filter::default()),
                false,
            ),
            (
                "during the exposure",
                |inbox| inbox.defects.push(Defect::Guard(GuardDefect::Bypassed)),
                false,
            ),
            (
                "with a defect that doubles nothing",
                |inbox| inbox.defects.push(Defect::MissingCtidCheck),
                true,
            ),
        ];

        let today: Day = "2027-03-01".parse().unwrap();
        for (name, change, is_planned) in cases {
            let mut inbox = Inbox::example("inbox", Policy::default(), [today]);
            inbox.guard = Some(guard_with_filter(today));
            inbox.doubled.is_count_due = true;
            change(&mut inbox);
            assert_eq!(
                count_doubled(&inbox, today.start()).is_some(),
                is_planned,
                "{name}"
            );
        }
    }
}
