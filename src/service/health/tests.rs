//! Tests the health rules without a database. `tests/behaviour/health/verdict.rs` uses a real one.

use std::time::Duration;

use chrono::TimeDelta;

use super::{
    verdict::{self, Evidence},
    *,
};
use crate::service::{
    error::{Error, ErrorKind},
    inbox::{Day, Defect, Inbox, Partition, Policy, Stage},
    plan::plan,
    postgres::{RunRecord, StepRecord, store::runs::StepOutcome},
    run::command::Command,
};

/// The day that is `offset` days after the today of these tests.
fn day(offset: i64) -> Day {
    "2026-12-22".parse::<Day>().unwrap().plus(offset)
}

fn judge(evidence: &Evidence) -> Vec<Problem> {
    verdict::judge(evidence, &Command::default())
}

/// The evidence of `count` healthy inboxes at noon, after `change` was applied to each.
fn evidence_of(count: usize, change: impl Fn(&mut Inbox)) -> Evidence {
    let mut evidence = Evidence::default();
    evidence.observation.now = day(0).start() + TimeDelta::hours(12);
    for number in 1..=count {
        let policy = Policy {
            removal_delay: Duration::ZERO,
            ..Policy::default()
        };
        let mut inbox = Inbox::example(&format!("inbox{number}"), policy, (0..=7).map(day));
        change(&mut inbox);
        evidence.observation.inboxes.push(inbox);
    }
    evidence
}

fn add_day(inbox: &mut Inbox, offset: i64, stage: Stage) {
    let name = inbox.name().with_suffix(&day(offset).underscored());
    inbox.partitions.insert(
        0,
        Partition {
            stage,
            ..Partition::new(name, day(offset).into())
        },
    );
}

fn remove_day(inbox: &mut Inbox, offset: i64) {
    inbox
        .partitions
        .retain(|partition| partition.range != day(offset).into());
}

/// Adds a last run in which every step that is due failed with "permission denied".
fn with_refused_run(mut evidence: Evidence) -> Evidence {
    let observation = &evidence.observation;
    let mut steps: Vec<_> = observation
        .inboxes
        .iter()
        .flat_map(|inbox| plan(inbox, observation.conditions()))
        .collect();
    steps.dedup_by(|step, earlier| step.belongs_with(earlier));
    let outcome = StepOutcome::Failed(Error::new(ErrorKind::Database, "permission denied"));
    let steps = steps
        .into_iter()
        .map(|step| StepRecord {
            step,
            outcome: outcome.clone(),
            retry: None,
        })
        .collect();
    evidence.last_run = Some(RunRecord {
        steps,
        ..RunRecord::default()
    });
    evidence
}

/// Returns the problem. Panics unless there is exactly one, or if its remedy would destroy data.
#[track_caller]
fn only_problem(evidence: &Evidence) -> Problem {
    let [problem] = judge(evidence).try_into().unwrap();
    let remedy = problem.remedy.clone().unwrap_or_default();
    assert!(
        !["drop table", "truncate", "cascade"]
            .iter()
            .any(|word| remedy.contains(word)),
        "{remedy}"
    );
    problem
}

#[test]
fn twenty_inboxes_with_one_cause_are_one_problem() {
    let problem = only_problem(&with_refused_run(evidence_of(20, |inbox| {
        remove_day(inbox, 3)
    })));
    assert_eq!(problem.title, "20 inboxes: no partition for Fri 25 Dec");
    assert_eq!(problem.detail.matches("permission denied").count(), 1);
}

#[test]
fn failed_inserts_are_one_problem_for_each_sqlstate() {
    let mut evidence = evidence_of(4, |_| {});
    let sqlstates = ["42501", "42501", "53200"];
    for (inbox, sqlstate) in evidence.observation.inboxes.iter().zip(sqlstates) {
        let error = Error {
            sqlstate: Some(sqlstate.into()),
            ..Error::new(ErrorKind::Database, "no")
        };
        let failure = super::test_inserts::Failure::Inserts(error);
        evidence
            .failed_inserts
            .insert(inbox.name().clone(), failure);
    }
    let titles: Vec<_> = judge(&evidence)
        .into_iter()
        .map(|problem| problem.title)
        .collect();
    assert_eq!(titles, ["2 inboxes: inserts fail", "inbox3: inserts fail"]);
}

#[test]
fn a_missing_partition_is_failing_only_when_inserts_need_it() {
    for (offset, severity) in [(0, Status::Failing), (1, Status::Warning)] {
        let problem = only_problem(&evidence_of(1, |inbox| remove_day(inbox, offset)));
        assert_eq!(problem.kind, ProblemKind::MissingPartition);
        assert_eq!(problem.severity, severity);
    }
}

#[test]
fn the_remedy_follows_from_the_catalog_and_not_from_the_error() {
    for may_create in [true, false] {
        let evidence = with_refused_run(evidence_of(1, |inbox| {
            inbox.partitions.pop();
            inbox.parent.owner_may_create = may_create;
        }));
        assert_eq!(
            only_problem(&evidence)
                .remedy
                .unwrap()
                .contains("grant create"),
            !may_create
        );
    }
}

#[test]
fn a_failure_that_is_no_longer_due_is_forgotten() {
    let last_run =
        with_refused_run(evidence_of(1, |inbox| add_day(inbox, -20, Stage::Attached))).last_run;
    assert_eq!(
        judge(&Evidence {
            last_run,
            ..evidence_of(1, |_| {})
        }),
        []
    );
}

#[test]
fn a_failed_run_is_reported_once_whatever_else_is_wrong() {
    let kinds = |change: fn(&mut Inbox)| {
        let mut evidence = with_refused_run(evidence_of(1, change));
        let run = evidence.last_run.as_mut().unwrap();
        run.steps.clear();
        run.error = Some(Error::new(ErrorKind::Database, "the disk is full"));
        judge(&evidence)
            .into_iter()
            .map(|problem| problem.kind)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        kinds(|inbox| inbox.defects.push(Defect::AfterTriggers(Vec::new()))),
        [ProblemKind::AfterTrigger, ProblemKind::RunFailed]
    );
    assert_eq!(
        kinds(|inbox| remove_day(inbox, 3)),
        [ProblemKind::MissingPartition]
    );
}

#[test]
fn many_days_that_cannot_be_removed_are_one_problem() {
    let evidence = with_refused_run(evidence_of(1, |inbox| {
        add_day(inbox, -20, Stage::Attached);
        add_day(inbox, -21, Stage::Attached);
    }));
    assert_eq!(
        only_problem(&evidence).title,
        "inbox1: 2 expired partitions cannot be removed"
    );
}

#[test]
fn an_overdue_partition_is_reported_unless_another_problem_explains_it() {
    let overdue = || evidence_of(1, |inbox| add_day(inbox, -20, Stage::Attached));
    let problem = only_problem(&overdue());
    assert_eq!(problem.title, "inbox1: a partition is overdue for removal");
    assert!(problem.remedy.unwrap().contains("schedule.cron"));

    let mut kept = with_refused_run(overdue());
    let has_open_work = Error::new(ErrorKind::UnfinishedWork, "a row matches keep_while");
    kept.last_run.as_mut().unwrap().steps[0].outcome = StepOutcome::Kept(has_open_work);
    assert_eq!(only_problem(&kept).kind, ProblemKind::Removal);

    let mut wrong_clock = overdue();
    wrong_clock.observation.server.host_time += TimeDelta::hours(1);
    assert_eq!(only_problem(&wrong_clock).kind, ProblemKind::Clock);

    let mut unrelated = overdue();
    let inbox = &mut unrelated.observation.inboxes[0];
    inbox.defects.push(Defect::AfterTriggers(Vec::new()));
    assert_eq!(judge(&unrelated).len(), 2);
}

#[test]
fn the_day_that_is_due_at_midnight_is_a_warning_only_after_a_run_has_had_its_turn() {
    for (minutes, problems) in [(1, 0), (20, 1)] {
        let mut evidence = evidence_of(1, |_| {});
        evidence.observation.now = day(1).start() + TimeDelta::minutes(minutes);
        assert_eq!(judge(&evidence).len(), problems);
        assert_eq!(judge(&with_refused_run(evidence)).len(), 1);
    }
}
