//! Decides when a day is frozen. That happens only on a server that is so busy that it would
//! vacuum the day against wraparound before the day is removed.

use super::{Action, Conditions, Phase, Step, Target};
use crate::service::{
    inbox::Day,
    inspect::{Inbox, Relation},
};

/// Plans a freeze at the two moments at which it is cheap:
///
/// 1. Tomorrow's partition is empty. Freezing it resets its age, which has grown since it was created.
/// 2. The filter's build has just changed the hint bits on all of yesterday's pages. Freezing
///    them now shares that write. A UUIDv7 inbox has no filter, and so would gain nothing.
pub(super) fn freeze(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let (policy, today) = (inbox.policy(), Day::containing(conditions.now));
    let server = conditions
        .wraparound
        .filter(|_| !inbox.parent.is_distributed());
    let gets_too_old =
        |days_early| server.is_some_and(|server| server.excess_age(policy, days_early).is_some());
    let is_closed = inbox.filter().is_some_and(|filter| filter.until == today);
    let step = |day: Day| {
        let is_due = |table: &&Relation| {
            table.range() == Some(day.into())
                && table.is_marked()
                && table.vacuumed_at < Some(today.start())
        };
        let target = Target {
            partition: inbox.parent.attached().find(is_due)?.name.clone(),
            range: day.into(),
        };
        let reason = "the server would vacuum it against wraparound later, at a higher cost";
        Some(Step::new(
            inbox,
            Phase::Freeze,
            Action::Freeze(target),
            reason,
        ))
    };
    let yesterday = (is_closed && gets_too_old(1)).then(|| today.plus(-1));
    let tomorrow = gets_too_old(policy.ahead).then(|| today.plus(1));
    yesterday
        .into_iter()
        .chain(tomorrow)
        .filter_map(step)
        .collect()
}
