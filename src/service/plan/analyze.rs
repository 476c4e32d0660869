//! Decides when today is analysed, which is otherwise left to autovacuum.

use chrono::{DateTime, Utc};

use super::{Action, Phase, Step, Target};
use crate::service::inbox::Inbox;

/// Plans to analyse the partition that takes the inserts, if the planner still takes it for almost
/// empty.
///
/// A vacuum or an analyze of a future partition records that it has no rows. A prepared statement
/// then scans that partition sequentially, and keeps its plan until the statistics change.
/// Autovacuum would take up to a minute to change them. Analysing earlier would only confirm the
/// sequential scan.
pub(super) fn analyze(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let insert_time = inbox.insert_time(now);
    let today = inbox
        .attached()
        .find(|partition| partition.range.contains(insert_time))?;
    let table = inbox
        .parent
        .attached()
        .find(|table| table.oid == today.oid)?;
    if !table.has_outgrown_statistics {
        return None;
    }

    let action = Action::Analyze(Target::from(today));
    let reason = "the partition's statistics say that it is almost empty, so PostgreSQL would scan \
        it sequentially";
    Some(Step::new(inbox, Phase::Analyze, action, reason))
}

#[cfg(test)]
mod tests {
    use crate::service::fixtures::*;

    #[test]
    fn only_today_is_analysed_and_only_if_it_has_outgrown_its_statistics() {
        cases! {
            given facts = Facts::guarded();
            check facts.plan();

            unchanged() => "";
            facts.partition(22).has_outgrown_statistics = true => "analyze 22";
            facts.partition(21).has_outgrown_statistics = true => "";
            facts.partition(23).has_outgrown_statistics = true => "";
        }
    }
}
