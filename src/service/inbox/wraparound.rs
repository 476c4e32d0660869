//! Predicts whether PostgreSQL will vacuum the partitions of an inbox against wraparound.
//!
//! The server vacuums each table whose age reaches `autovacuum_freeze_max_age` transactions, even
//! if the table is dropped a moment later. No setting of a table can raise that limit.

use chrono::TimeDelta;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Policy, QualifiedName};
use crate::service::format::{self, round_number};

const SETTING: &str = "autovacuum_freeze_max_age";
/// A higher limit would leave the vacuum too little time before the server refuses writes.
const HIGHEST_LIMIT: i64 = 1_000_000_000;
const DAY_SECONDS: i64 = 86_400;
/// The advice assumes that a partition is frozen on the day before it begins.
pub(crate) const DAYS_FROZEN_EARLY: u16 = 1;

/// How fast the server uses transaction ids, and the age at which it vacuums a table.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Wraparound {
    /// The setting `autovacuum_freeze_max_age`.
    pub(crate) max_age: i64,
    pub(crate) transactions_per_day: i64,
    /// The length of the period that the rate was measured over.
    pub(crate) measured_seconds: i64,
}

/// A recommended change to a PostgreSQL setting that would reduce vacuum work. It does not affect
/// the health status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Advice {
    #[schema(value_type = Vec<String>)]
    inboxes: Vec<QualifiedName>,
    /// The name of the PostgreSQL setting.
    setting: &'static str,
    /// The recommended value, or null if no safe value is high enough.
    value: Option<i64>,
    /// The cause and the remedy, with commands in backticks.
    pub(crate) text: String,
}

/// An inbox whose partitions pass the server's limit, and their age in transactions at their
/// removal.
struct AgingInbox<'a> {
    name: &'a QualifiedName,
    age: i64,
}

impl Wraparound {
    /// The age in transactions that a partition has at its removal, if it is frozen `days_early`
    /// days before it begins. `None` if that age is within the limit, or if the partition is never
    /// removed.
    pub(crate) fn age_if_too_old(self, policy: &Policy, days_early: u16) -> Option<i64> {
        let kept = policy.retention? + policy.removal_delay;
        let days_until_its_end = i64::from(days_early) + 1;
        let seconds = days_until_its_end * DAY_SECONDS + kept.as_secs().cast_signed();

        let age = self.transactions_per_day.saturating_mul(seconds) / DAY_SECONDS;
        (age > self.max_age).then_some(age)
    }

    /// Returns one advice for the inboxes that a higher limit helps, and one for the others.
    pub(crate) fn advise<'a>(
        self,
        inboxes: impl Iterator<Item = (&'a QualifiedName, &'a Policy)>,
    ) -> Vec<Advice> {
        let mut helped = Vec::new();
        let mut beyond_help = Vec::new();
        for (name, policy) in inboxes {
            match self.age_if_too_old(policy, DAYS_FROZEN_EARLY) {
                Some(age) if age <= HIGHEST_LIMIT => helped.push(AgingInbox { name, age }),
                Some(age) => beyond_help.push(AgingInbox { name, age }),
                None => {}
            }
        }

        [helped, beyond_help]
            .iter()
            .filter_map(|group| self.advice_for(group))
            .collect()
    }

    /// One advice for a group of inboxes, based on the highest age. `None` if the group is empty.
    fn advice_for(self, group: &[AgingInbox<'_>]) -> Option<Advice> {
        let age = group.iter().map(|inbox| inbox.age).max()?;
        let inboxes: Vec<_> = group.iter().map(|inbox| inbox.name.clone()).collect();
        let value = (age <= HIGHEST_LIMIT).then(|| with_headroom(age).min(HIGHEST_LIMIT));

        let remedy = match value {
            Some(value) => format!(
                "To avoid these vacuums, run `alter system set {SETTING} = {value}` and restart \
                 the server."
            ),
            None => format!(
                "No safe value of {SETTING} is high enough to avoid these vacuums. The partitions \
                 reach an age of {} transactions, and a limit that high would leave vacuum too \
                 little time to prevent wraparound. With a shorter retention period, the \
                 partitions would be removed at a lower age.",
                round_number(age)
            ),
        };
        let text = format!(
            "Over the last {}, the server has used transaction IDs at a rate of about {} per day. \
             At that rate, the partitions of {} will reach the age limit {SETTING} ({}) before \
             they are removed. PostgreSQL will then run an anti-wraparound vacuum on each \
             partition. {remedy}",
            format::rounded(TimeDelta::seconds(self.measured_seconds)),
            round_number(self.transactions_per_day),
            format::list(&inboxes),
            round_number(self.max_age),
        );

        Some(Advice {
            inboxes,
            setting: SETTING,
            value,
            text,
        })
    }
}

/// Adds a quarter for busier days and late removals, and rounds up to two significant digits.
fn with_headroom(age: i64) -> i64 {
    let value = age + age / 4;
    let unit = 10_i64.pow(value.ilog10().saturating_sub(1));
    (value + unit - 1) / unit * unit
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::{DAY, name};

    #[test]
    fn the_advice_follows_from_the_rate_and_the_limit() {
        let name = QualifiedName::default_inbox();
        let policy = Policy::default();
        for (millions_a_day, limit_in_millions, expected) in [
            (20, 200, None),
            (50, 200, Some(Some(630_000_000))),
            (50, 630, None),
            (90, 200, Some(Some(HIGHEST_LIMIT))),
            (200, 1_000, Some(None)),
        ] {
            let server = Wraparound {
                max_age: limit_in_millions * 1_000_000,
                transactions_per_day: millions_a_day * 1_000_000,
                measured_seconds: DAY_SECONDS,
            };
            let advice = server.advise([(&name, &policy)].into_iter()).pop();
            assert_eq!(advice.map(|advice| advice.value), expected, "{server:?}");
        }
    }

    #[test]
    fn a_partition_ages_from_its_freeze_until_its_removal() {
        for (days_early, max_age, expected) in
            [(1, 999, Some(1_000)), (1, 1_000, None), (7, 0, Some(1_600))]
        {
            let server = Wraparound {
                max_age,
                transactions_per_day: 100,
                measured_seconds: DAY_SECONDS,
            };
            let age = server.age_if_too_old(&Policy::default(), days_early);
            assert_eq!(age, expected);
        }
    }

    #[test]
    fn an_inbox_that_no_limit_can_help_does_not_spoil_the_advice_for_the_others() {
        let server = Wraparound {
            max_age: 200_000_000,
            transactions_per_day: 50_000_000,
            measured_seconds: DAY_SECONDS,
        };
        let long = Policy {
            retention: Some(90 * DAY),
            ..Policy::default()
        };
        let inboxes = [(&name("long"), &long), (&name("short"), &Policy::default())];

        let advice = server.advise(inboxes.into_iter());
        assert_eq!(advice[0].inboxes, [name("short")]);
        assert!(
            advice[0]
                .text
                .contains("autovacuum_freeze_max_age = 630000000")
        );
        assert_eq!(advice[1].inboxes, [name("long")]);
        assert!(advice[1].text.contains("No safe value"));
    }
}
