//! Tests the health rules without a database. `tests/behaviour/health/status.rs` uses a real one.

use std::time::Duration;

use chrono::TimeDelta;

use super::{
    status::{self, Evidence},
    *,
};
use crate::service::{
    error::{Error, ErrorKind},
    fixtures::{self, Facts, at, cases, unchanged},
    inbox::{Day, Defect, Expiry, Inbox, OnExpiry, Partition, Policy, Settings, Stage, Stuck},
    plan::plan,
    postgres::{
        RunRecord, StepRecord,
        catalog::statistics::Statistics,
        store::{inboxes::Postponement, runs::StepOutcome},
    },
    run::command::Command,
};

/// The day that is `offset` days after the today of these tests.
fn day(offset: i64) -> Day {
    "2026-12-22".parse::<Day>().unwrap().plus(offset)
}

fn judge(evidence: &Evidence) -> Vec<Problem> {
    status::judge(evidence, &Command::default())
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

fn add_partition(inbox: &mut Inbox, offset: i64, stage: Stage) {
    let name = inbox.name().with_suffix(&day(offset).underscored());
    inbox.partitions.insert(
        0,
        Partition {
            stage,
            ..Partition::new(name, day(offset).into())
        },
    );
}

fn remove_partition(inbox: &mut Inbox, offset: i64) {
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
fn after_more_than_a_day_without_a_run_the_remedy_names_the_service() {
    for (hours, is_service, names_service) in
        [(23, false, false), (25, false, true), (25, true, false)]
    {
        let mut evidence = evidence_of(1, |inbox| remove_partition(inbox, 3));
        evidence.observation.schedule_interval = is_service.then_some(Duration::from_secs(600));
        evidence.last_run = Some(RunRecord {
            started_at: evidence.observation.now - TimeDelta::hours(hours),
            ..RunRecord::default()
        });
        let remedy = only_problem(&evidence).remedy.unwrap();
        assert_eq!(remedy.contains("inboxd serve"), names_service, "{remedy}");
    }
}

#[test]
fn twenty_inboxes_with_one_cause_are_one_problem() {
    let problem = only_problem(&with_refused_run(evidence_of(20, |inbox| {
        remove_partition(inbox, 3)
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
        let problem = only_problem(&evidence_of(1, |inbox| remove_partition(inbox, offset)));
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
    let last_run = with_refused_run(evidence_of(1, |inbox| {
        add_partition(inbox, -20, Stage::Attached)
    }))
    .last_run;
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
        kinds(|inbox| remove_partition(inbox, 3)),
        [ProblemKind::MissingPartition]
    );
}

#[test]
fn many_partitions_that_cannot_be_removed_are_one_problem() {
    let evidence = with_refused_run(evidence_of(1, |inbox| {
        add_partition(inbox, -20, Stage::Attached);
        add_partition(inbox, -21, Stage::Attached);
    }));
    assert_eq!(
        only_problem(&evidence).title,
        "inbox1: 2 expired partitions cannot be removed"
    );
}

#[test]
fn no_warning_hides_a_removal_that_has_been_stuck_for_a_week() {
    let (since, last_seen) = (at(15, 12), at(22, 12));
    let stuck = |inbox: &mut Inbox| {
        add_partition(inbox, -20, Stage::Attached);
        inbox.partitions[0].expiry = Some(Expiry {
            stuck: Some(Stuck { since, last_seen }),
            ..Expiry::new(Duration::ZERO, last_seen)
        });
    };
    let wait_for_standby = |evidence: &mut Evidence| {
        let observation = &mut evidence.observation;
        observation.server.has_standby = true;
        observation.max_postponement = fixtures::DAY;
        let postponement = Postponement {
            since,
            is_repeated: true,
        };
        observation
            .postponements
            .insert(observation.inboxes[0].stored.id, postponement);
    };
    let failed_run = RunRecord {
        error: Some(Error::shutting_down()),
        ..RunRecord::default()
    };
    cases! {
        given evidence = with_refused_run(evidence_of(1, stuck));
        check judge(&evidence).iter().find(|it| it.is_stuck_removal()).map(|it| it.kind);

        unchanged() => Some(ProblemKind::Removal);
        wait_for_standby(&mut evidence) => Some(ProblemKind::Removal);
        evidence.last_run = Some(failed_run) => Some(ProblemKind::OverduePartition);
    }
}

#[test]
fn an_overdue_partition_is_reported_unless_another_problem_explains_it() {
    let overdue = || evidence_of(1, |inbox| add_partition(inbox, -20, Stage::Attached));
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
fn the_partition_that_is_due_at_midnight_is_a_warning_only_after_a_run_has_had_time() {
    for (minutes, problems) in [(1, 0), (20, 1)] {
        let mut evidence = evidence_of(1, |_| {});
        evidence.observation.now = day(1).start() + TimeDelta::minutes(minutes);
        assert_eq!(judge(&evidence).len(), problems);
        assert_eq!(judge(&with_refused_run(evidence)).len(), 1);
    }
}

/// The kinds of the problems, if the indexes of the partitions from 18 on have these sizes.
fn kinds_with_indexes(facts: &Facts, megabytes: [i64; 5]) -> String {
    let inbox = facts.inbox();
    let mut evidence = Evidence::default();
    for (partition, megabytes) in inbox.partitions.iter().zip(megabytes) {
        let statistics = Statistics {
            index_bytes: Some(megabytes * 1_000_000),
            ..Statistics::default()
        };
        evidence.statistics.insert(partition.oid, statistics);
    }
    evidence.observation.now = facts.conditions.now;
    evidence.observation.server.connections = 100;
    evidence.observation.server.locks_per_connection = 64;
    evidence.observation.inboxes.push(inbox);
    fixtures::brief(judge(&evidence).iter().map(|problem| problem.kind))
}

#[test]
fn a_filter_is_far_behind_if_it_lacks_two_past_partitions_with_rows_and_over_8_mb_of_indexes() {
    let facts = Facts::guarded().with(|facts| facts.change_guard(|state| state.filter = None));
    for (megabytes, expected) in [
        ([0, 0, 4, 5, 0], "filter"),
        ([3, 3, 0, 3, 0], "filter"),
        ([0, 0, 4, 4, 900], ""),
        ([0, 0, 0, 900, 900], ""),
    ] {
        assert_eq!(
            kinds_with_indexes(&facts, megabytes),
            expected,
            "{megabytes:?}"
        );
    }
}

#[test]
fn a_filter_that_is_far_behind_is_reported_unless_another_problem_explains_it() {
    let end_filter_at = |facts: &mut Facts, number| {
        facts.change_guard(|state| state.filter.as_mut().unwrap().until = fixtures::day(number));
    };
    cases! {
        given facts = Facts::guarded().with(|facts| end_filter_at(facts, 20));
        check kinds_with_indexes(&facts, [900; 5]);

        unchanged() => "filter";
        end_filter_at(&mut facts, 21) => "";
        facts.trigger("inboxd_guard").is_enabled = false => "guard";
        facts.conditions.now = at(24, 12) => "missing_partition";
    }
}

#[test]
fn an_inbox_is_failing_once_its_last_open_partition_has_ended_unless_an_undo_has_pinned_it() {
    let status = |facts: &Facts| {
        let mut evidence = Evidence::default();
        evidence.observation.now = facts.conditions.now;
        evidence.observation.inboxes.push(facts.inbox());
        Status::of(&judge(&evidence))
    };
    cases! {
        given facts = Facts::guarded().with(|facts| facts.conditions.now = at(25, 0));
        check status(&facts);

        unchanged() => Status::Failing;
        facts.conditions.now = at(24, 23) => Status::Warning;
        facts.table.partition_relations.extend((25..=27).map(fixtures::partition))
            => Status::Failing;
        facts.change_guard(|state| state.is_pinned = true) => Status::Warning;
    }
}

#[test]
fn applied_settings_that_keep_less_than_the_policy_are_a_warning_five_minutes_after_its_change() {
    let warns = |applied: &Settings, minutes| {
        let mut evidence = evidence_of(1, |inbox| {
            inbox.stored.policy.keep_while = Some("open".into());
            inbox.stored.policy.on_expiry = OnExpiry::Keep;
            inbox.stored.changed_at = Some(at(22, 12) - TimeDelta::minutes(minutes));
        });
        let id = evidence.observation.inboxes[0].stored.id;
        evidence.applied_settings.insert(id, applied.clone());
        judge(&evidence)
            .iter()
            .any(|problem| problem.kind == ProblemKind::PolicyMismatch)
    };
    cases! {
        given applied = Settings::default();
        check [warns(&applied, 4), warns(&applied, 5)];

        applied.retention = Some(6 * fixtures::DAY) => [false, true];
        applied.keep_while = Some(String::new()) => [false, true];
        applied.on_expiry = Some(OnExpiry::Drop) => [false, true];
        applied.retention = Some(7 * fixtures::DAY) => [false, false];
        applied.ahead = Some(1) => [false, false];
    }
}
