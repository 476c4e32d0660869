//! The verdict on states that are made up. `tests/behaviour/verdict.rs` makes them for real.

use chrono::TimeDelta;

use super::*;
use crate::{
    inbox::{Day, GuardState, InboxState, Parent, Partition, Place, Range},
    maintenance::Outcome,
};

struct Case {
    policies: Vec<Policy>,
    observed: Observed,
    probes: Vec<Option<DbError>>,
    last_steps: Vec<StepReport>,
}

impl Case {
    /// Healthy inboxes with these names, observed at noon.
    fn new(tables: &[&str]) -> Self {
        let policies: Vec<Policy> = tables
            .iter()
            .map(|table| Policy::new(table.parse().unwrap()))
            .collect();
        let today: Day = "2026-12-22".parse().unwrap();
        let inboxes = policies.iter().map(|policy| InboxState {
            table: policy.table.clone(),
            parent: Some(Parent {
                partition_key: Some("RANGE (processed_at)".into()),
                guarded: true,
                ..Parent::default()
            }),
            partitions: (0..=7)
                .map(|days| partition(&policy.table, today.plus(days)))
                .collect(),
            guard: GuardState {
                first_open: Some(today.start()),
                first_unfiltered: Some(today.start()),
            },
        });
        Self {
            observed: Observed {
                now: today.start() + TimeDelta::hours(12),
                clock_difference: None,
                inboxes: inboxes.collect(),
            },
            probes: vec![None; tables.len()],
            last_steps: Vec::new(),
            policies,
        }
    }

    fn each(mut self, change: impl Fn(&mut InboxState)) -> Self {
        self.observed.inboxes.iter_mut().for_each(change);
        self
    }

    /// The last run tried what is due now, and the server refused it.
    fn refused(mut self, message: &str) -> Self {
        let report = |step: Step| StepReport {
            outcome: Outcome::Failed(error(message, "42501")),
            step,
        };
        self.last_steps = self
            .observed
            .plan(&self.policies)
            .into_iter()
            .map(report)
            .collect();
        // A run leaves out the steps that follow a failure.
        self.last_steps
            .dedup_by_key(|report| report.step.partition.clone());
        self
    }

    fn judge(&self) -> Vec<Problem> {
        let problems = judge(&Evidence {
            policies: &self.policies,
            observed: &self.observed,
            due: &self.observed.plan(&self.policies),
            probes: &self.probes,
            last_steps: &self.last_steps,
            last_error: None,
            paused: None,
        });
        for remedy in problems
            .iter()
            .filter_map(|problem| problem.remedy.as_ref())
        {
            let harmless = remedy.replace(
                &format!(
                    "delete from public.inbox_2026_12_22 where message_id = '{}'",
                    uuid::Uuid::max()
                ),
                "",
            );
            let destroys = ["drop", "delete", "truncate", "cascade"]
                .iter()
                .any(|word| harmless.contains(word));
            assert!(!destroys, "{remedy}");
        }
        problems
    }

    /// The one problem that there is.
    fn problem(&self) -> Problem {
        let problems = self.judge();
        assert_eq!(problems.len(), 1, "{problems:#?}");
        problems.into_iter().next().unwrap()
    }
}

fn partition(inbox: &TableName, day: Day) -> Partition {
    Partition::new(
        inbox,
        &inbox.partition(day),
        Range::new(day.start(), day.end()),
    )
}

fn error(message: &str, sqlstate: &str) -> DbError {
    DbError {
        attempt: "test".into(),
        message: message.into(),
        detail: None,
        hint: None,
        sqlstate: Some(sqlstate.into()),
    }
}

#[test]
fn twenty_inboxes_with_one_cause_are_one_problem() {
    let names: Vec<String> = (1..=20).map(|number| format!("inbox_{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let case = Case::new(&names).each(|state| drop(state.partitions.remove(3)));
    let problem = case
        .refused("permission denied for schema billing")
        .problem();
    assert_eq!(problem.title, "20 inboxes: no partition for Fri 25 Dec");
    assert_eq!(problem.inboxes.len(), 20);
    assert!(
        problem
            .detail
            .contains("permission denied for schema billing"),
        "{}",
        problem.detail
    );

    let mut two_causes = Case::new(&["a", "b"]);
    two_causes.probes = vec![
        Some(error("disk full", "53100")),
        Some(error("out of memory", "53200")),
    ];
    assert_eq!(two_causes.judge().len(), 2);
}

#[test]
fn a_missing_partition_is_failing_only_when_inserts_need_it() {
    let later = Case::new(&["inbox"])
        .each(|state| drop(state.partitions.remove(1)))
        .problem();
    assert_eq!(
        (later.severity, later.title.as_str()),
        (Status::Warning, "inbox: no partition for Wed 23 Dec")
    );
    let now = Case::new(&["inbox"])
        .each(|state| drop(state.partitions.remove(0)))
        .problem();
    assert_eq!(
        (now.severity, now.title.as_str()),
        (Status::Failing, "inbox: no partition for today")
    );
}

#[test]
fn the_advice_follows_from_the_catalog_and_not_from_the_error() {
    let missing = |grant: Option<&str>| {
        let case = Case::new(&["inbox"]).each(|state| {
            state.partitions.pop();
            state.parent.as_mut().unwrap().missing_grant = grant.map(str::to_owned);
        });
        case.refused("permission denied").problem().remedy
    };
    assert_eq!(missing(None), None);
    assert_eq!(
        missing(Some("grant create on schema a to b")).unwrap(),
        "Run `grant create on schema a to b`."
    );
}

#[test]
fn a_test_insert_that_breaks_a_rule_of_the_user_proves_nothing() {
    let mut case = Case::new(&["inbox"]);
    for (sqlstate, problems) in [
        ("23514", 0),
        ("23502", 0),
        ("22P02", 0),
        ("58P01", 1),
        ("55P03", 1),
    ] {
        case.probes = vec![Some(error("refused", sqlstate))];
        assert_eq!(case.judge().len(), problems, "{sqlstate}");
    }
}

#[test]
fn a_failure_that_is_no_longer_due_is_forgotten() {
    let mut case = Case::new(&["inbox"])
        .each(|state| drop(state.partitions.pop()))
        .refused("no");
    assert_eq!(case.judge().len(), 1);
    case.observed.inboxes = Case::new(&["inbox"]).observed.inboxes;
    assert_eq!(case.judge(), []);
}

#[test]
fn what_can_lose_or_double_messages_is_failing_and_named() {
    type Change = fn(&mut InboxState);
    let defects: [(&str, Change); 7] = [
        ("inbox_2026_12_22", |state| {
            state.partitions[0].defects.no_key = true
        }),
        ("init", |state| state.partitions[0].defects.no_guard = true),
        ("init", |state| {
            state.parent.as_mut().unwrap().guarded = false
        }),
        ("topic_key", |state| {
            state.partitions[0].defects.foreign_unique_indexes = vec!["topic_key".into()]
        }),
        ("my_trigger", |state| {
            state.parent.as_mut().unwrap().foreign_triggers = vec!["my_trigger".into()]
        }),
        ("acknowledge 2026-12-20", |state| {
            let mut lost = partition(&state.table, "2026-12-20".parse().unwrap());
            (lost.place, lost.lost) = (Place::Gone, true);
            state.partitions.push(lost);
        }),
        ("renamed", |state| state.parent = None),
    ];
    for (name, change) in defects {
        let problem = Case::new(&["inbox"]).each(change).problem();
        assert_eq!(problem.severity, Status::Failing);
        assert!(
            problem
                .remedy
                .as_ref()
                .is_some_and(|remedy| remedy.contains(name)),
            "{problem:?}"
        );
    }
}

#[test]
fn many_days_that_one_session_blocks_are_one_problem() {
    let case = Case::new(&["inbox"]).each(|state| {
        for day in ["2026-12-01", "2026-12-02"] {
            let mut expired = partition(&state.table, day.parse().unwrap());
            expired.expiry = Some(crate::inbox::Expiry {
                lasted: TimeDelta::days(2),
                seen: expired.range.unwrap().to.unwrap(),
            });
            state.partitions.push(expired);
        }
    });
    let problem = case
        .refused("canceling statement due to lock timeout")
        .problem();
    assert_eq!(problem.title, "inbox: 2 expired days cannot be removed");
    assert_eq!(problem.severity, Status::Warning);
}
