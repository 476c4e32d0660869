//! Tests of the planner over several runs. The tests of each rule are beside that rule.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};
use proptest::prelude::*;

use super::{forecast::simulate_run, *};
use crate::service::inbox::*;

const HOUR: Duration = Duration::from_secs(3600);

fn at(text: &str) -> DateTime<Utc> {
    text.parse().unwrap()
}

fn inbox(days: &[&str]) -> Inbox {
    let policy = Policy {
        retention: Some(72 * HOUR),
        ahead: 2,
        ..Policy::default()
    };
    Inbox::example("inbox", policy, days.iter().map(|day| day.parse().unwrap()))
}

/// Simulates a run, and returns its steps as text, such as `create 2026_12_30`.
fn run(inbox: &mut Inbox, now: DateTime<Utc>) -> Vec<String> {
    let steps = simulate_run(inbox, Conditions::at(now));
    steps
        .iter()
        .map(|step| step.to_string().replace("inboxd_partitions.inbox_", ""))
        .collect()
}

#[test]
fn an_empty_inbox_gets_today_and_the_days_ahead() {
    let steps = run(&mut inbox(&[]), at("2026-12-30T23:59:59Z"));
    assert_eq!(
        steps,
        [
            "create 2026_12_30",
            "create 2026_12_31",
            "create 2027_01_01"
        ]
    );
}

#[test]
fn uuidv7_partitions_reach_back_to_the_retention() {
    let mut inbox = Inbox {
        partition_by: PartitionBy::MessageId,
        ..inbox(&[])
    };
    let steps = run(&mut inbox, at("2026-12-22T12:00:00Z"));
    assert_eq!(steps.len(), 3 + 3);
    assert_eq!(steps[0], "create 2026_12_19");
}

#[test]
fn a_gap_between_local_days_is_bridged_up_to_midnight() {
    let mut inbox = inbox(&["2026-12-22"]);
    inbox.partitions[0].range = Range::new(at("2026-12-21T15:00:00Z"), at("2026-12-22T15:00:00Z"));
    let steps = run(&mut inbox, at("2026-12-22T12:00:00Z"));
    assert_eq!(
        steps,
        [
            "create 2026_12_22_1500",
            "create 2026_12_23",
            "create 2026_12_24"
        ]
    );
}

/// Applies `change` to an inbox with a partition due for removal, and returns its planned actions.
fn planned_actions(change: impl Fn(&mut Inbox, &mut Conditions)) -> String {
    let mut conditions = Conditions::at(at("2026-12-22T12:00:00Z"));
    let mut inbox = inbox(&["2026-12-10"]);
    inbox.partitions[0].expiry = Some(Expiry::new(23 * HOUR, conditions.now - HOUR));
    change(&mut inbox, &mut conditions);

    let steps: Vec<_> = plan(&inbox, conditions)
        .iter()
        .map(Step::to_string)
        .collect();
    let verbs: Vec<_> = steps
        .iter()
        .filter_map(|step| step.strip_suffix(" inboxd_partitions.inbox_2026_12_10"))
        .collect();
    verbs.join(", ")
}

fn hold(inbox: &mut Inbox) {
    let holds = [("2026-12-10".parse().unwrap(), String::new())].into();
    inbox.partitions[0].marker = Some(PartitionMarker {
        holds,
        ..PartitionMarker::default()
    });
}

type Change = fn(&mut Inbox, &mut Conditions);

const REASONS_TO_STAY: [(&str, Change); 6] = [
    ("a hold", |inbox, _| hold(inbox)),
    ("a pause", |_, conditions| conditions.is_paused = true),
    ("the delay", |inbox, _| inbox.partitions[0].expiry = None),
    ("an unknown retention", |inbox, _| {
        inbox.stored.policy.retention = None
    }),
    ("an open day", |inbox, _| {
        inbox.partitions[0].retained_from = None
    }),
    ("a longer retention", |inbox, _| {
        inbox.stored.policy.retention = Some(720 * HOUR)
    }),
];

#[test]
fn only_a_partition_of_ours_without_any_reason_to_stay_is_removed() {
    assert_eq!(planned_actions(|_, _| {}), "detach, drop");
    assert_eq!(
        planned_actions(|inbox, _| inbox.stored.policy.on_expiry = OnExpiry::Keep),
        "detach, keep the detached table"
    );
    assert_eq!(
        planned_actions(|_, conditions| conditions.clocks_agree = false),
        ""
    );
    assert_eq!(
        planned_actions(|inbox, _| inbox.partitions[0].marker = None),
        ""
    );
    assert_eq!(
        planned_actions(|inbox, _| inbox.partitions[0].stage = Stage::Detached(DetachedBy::Person)),
        ""
    );
    for (reason, change) in REASONS_TO_STAY {
        assert_eq!(planned_actions(change), "", "{reason}");
    }
}

#[test]
fn a_removal_that_has_begun_is_undone_by_any_reason_to_stay() {
    for (reason, change) in REASONS_TO_STAY {
        let halfway = planned_actions(|inbox, conditions| {
            inbox.partitions[0].stage = Stage::Detaching(DetachedBy::Run);
            change(inbox, conditions);
        });
        assert_eq!(halfway, "finalize the detach of, attach", "{reason}");
    }
}

#[test]
fn a_clock_that_leaps_does_not_use_up_the_delay() {
    let mut inbox = inbox(&[]);
    for days in [0, 400, 800, 0] {
        let steps = run(
            &mut inbox,
            at("2026-12-22T12:00:00Z") + TimeDelta::days(days),
        );
        assert!(
            steps.iter().all(|step| step.starts_with("create")),
            "{steps:?}"
        );
    }
    assert_eq!(inbox.partitions[0].expiry, None);
}

/// An inbox with a guard, after its first run at noon of 2026-12-22.
fn guarded() -> Inbox {
    let mut inbox = inbox(&["2026-12-22"]);
    inbox.guard = Some(GuardState::new(0, "2026-12-22".parse().unwrap()));
    inbox.set_retention_starts();
    run(&mut inbox, at("2026-12-22T12:00:00Z"));
    inbox
}

const OPEN: &str = "open the upcoming partitions of public.inbox";
const FILTER: &str = "build the duplicate filter of public.inbox";

#[test]
fn a_partition_is_opened_after_it_is_created_and_closed_a_minute_after_midnight() {
    let mut inbox = guarded();
    assert_eq!(
        run(&mut inbox, at("2026-12-23T00:00:30Z")),
        ["create 2026_12_25", OPEN]
    );
    assert_eq!(run(&mut inbox, at("2026-12-23T00:01:00Z")), [FILTER]);
}

#[test]
fn a_damaged_guard_is_repaired_and_not_changed_in_any_other_way() {
    let mut inbox = guarded();
    inbox.defects.push(Defect::Guard(GuardDefect::Filter));
    assert_eq!(
        run(&mut inbox, at("2026-12-23T12:00:00Z")),
        [
            "create 2026_12_25",
            "repair the guard trigger of public.inbox"
        ]
    );
}

#[test]
fn a_pause_allows_only_the_filter_that_a_repair_has_asked_for() {
    for (is_filter_requested, expected) in [(false, &[][..]), (true, &[FILTER])] {
        let mut inbox = guarded();
        inbox.guard = inbox.guard.map(|guard| GuardState {
            is_filter_requested,
            filter: None,
            ..guard
        });
        let paused = Conditions {
            is_paused: true,
            ..Conditions::at(at("2026-12-23T12:00:00Z"))
        };
        let steps: Vec<_> = plan(&inbox, paused).iter().map(Step::to_string).collect();
        assert_eq!(steps, expected);
    }
}

proptest! {
    #[test]
    fn a_guarded_partition_stays_for_the_retention_after_its_last_possible_insert(
        hours in prop::collection::vec(prop_oneof![0i64..30, 100i64..400], 1..40),
    ) {
        let mut inbox = guarded();
        let mut now = at("2026-12-22T12:30:00Z");
        let mut last_inserts = std::collections::BTreeMap::new();
        for hours in hours {
            for _ in 0..hours {
                now += TimeDelta::hours(1);
                prop_assert!(inbox.accepts_messages(now));
                // The simulation may date a partition's closing up to two hours early, so allow for
                // that.
                last_inserts.insert(inbox.insert_time(now), now - TimeDelta::hours(2));
            }
            run(&mut inbox, now);
            prop_assert_eq!(inbox.insert_time(now), Day::containing(now).start());
            for (day, last_insert) in &last_inserts {
                let is_kept = inbox.attached().any(|kept| kept.range.contains(*day));
                prop_assert!(is_kept || *last_insert + (72 + 24) * HOUR <= now);
            }
        }
    }

    #[test]
    fn inserts_always_find_one_partition_and_nothing_leaves_early(
        foreign in prop::collection::vec((-60i64..60, 1i64..40), 0..4),
        hours in prop::collection::vec(0i64..40, 1..40),
    ) {
        let mut now = at("2026-12-28T10:30:00Z");
        let mut inbox = inbox(&[]);
        for (index, (start, length)) in foreign.into_iter().enumerate() {
            let from = now + TimeDelta::hours(start);
            let range = Range::new(from, from + TimeDelta::hours(length));
            if !inbox.partitions.iter().any(|known| known.range.overlaps(range)) {
                let name = inbox.name().with_suffix(&index.to_string());
                inbox.partitions.push(Partition { marker: None, ..Partition::new(name, range) });
            }
        }
        inbox.partitions.sort_by_key(|partition| partition.range);
        for hours in hours {
            now += TimeDelta::hours(hours);
            let mut gone = inbox.partitions.clone();
            run(&mut inbox, now);
            prop_assert!(inbox.runway_end(now) >= Some(Day::containing(now).plus(2).end()));
            prop_assert!(inbox.partitions.is_sorted_by(|a, b| a.range.to <= b.range.from));
            gone.retain(|old| inbox.attached().all(|partition| partition.name != old.name));
            for partition in gone {
                prop_assert!(partition.marker.is_some());
                prop_assert!(partition.range.ends_by(now - (72 + 24) * HOUR));
            }
            prop_assert_eq!(run(&mut inbox, now), [""; 0], "a second run does nothing");
        }
    }
}
