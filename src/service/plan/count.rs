//! Decides when the doubled messages of an inbox are counted.

use chrono::{DateTime, Utc};

use super::{Action, Phase, Step};
use crate::service::inbox::Inbox;

/// Plans the count that a gap or a restore has made due, once no further message can be doubled.
/// While the test insert fails, a count could also read damaged indexes, and be far too low.
pub(super) fn count_doubled(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let is_in_gap = inbox.can_store_twice(now) || inbox.has_failed_test;
    if !inbox.doubled.is_count_due || inbox.guard.is_none() || is_in_gap {
        return None;
    }

    let reason = "duplicates may have been accepted as new messages while duplicate detection was \
                  interrupted";
    Some(Step::new(inbox, Phase::Count, Action::CountDoubled, reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{
        fixtures::*,
        inbox::{Defect, GuardDefect},
    };

    #[test]
    fn a_count_waits_for_the_end_of_the_gap_and_not_for_the_filter() {
        let mut repaired = Facts::guarded().inbox();
        repaired.doubled.is_count_due = true;
        cases! {
            given inbox = repaired.clone();
            check count_doubled(&inbox, at(22, 12)).is_some();

            unchanged() => true;
            inbox.doubled.is_count_due = false => false;
            inbox.guard.as_mut().unwrap().filter = None => true;
            inbox.defects.push(Defect::Guard(GuardDefect::Bypassed)) => false;
            inbox.has_failed_test = true => false;
            inbox.defects.push(Defect::MissingCtidCheck) => true;
        }
    }
}
