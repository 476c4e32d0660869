//! The plan as properties over invented inboxes, and the policy's edges as a table.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};
use proptest::prelude::*;

use super::*;
use crate::inbox::*;

const HOUR: Duration = Duration::from_secs(3600);

fn at(text: &str) -> DateTime<Utc> {
    text.parse().unwrap()
}

fn policy() -> Policy {
    Policy {
        retention: 72 * HOUR,
        ahead: 2,
        removal_delay: 24 * HOUR,
        ..Policy::new("inbox".parse().unwrap())
    }
}

fn partition(name: &str, range: Range) -> Partition {
    Partition::new(&"inbox".parse().unwrap(), name, range)
}

fn inbox(partitions: Vec<Partition>) -> InboxState {
    InboxState {
        table: "inbox".parse().unwrap(),
        parent: Some(Parent::default()),
        partitions,
        guard: GuardState::default(),
    }
}

/// Does to the state what a run does to the database, without the filter.
fn run(state: &mut InboxState, policy: &Policy, now: DateTime<Utc>) -> Vec<Step> {
    let steps = plan(state, policy, now, true);
    for known in &mut state.partitions {
        known.expiry = expiry(known, policy, now);
    }
    for step in &steps {
        let known = state
            .partitions
            .iter_mut()
            .find(|known| known.table == step.partition);
        match (step.action, known) {
            (Action::Create, None) => {
                let name = step.partition.trim_start_matches("public.");
                state.partitions.push(partition(name, step.range));
            }
            (Action::Attach, Some(known)) => known.place = Place::Attached,
            (Action::Finalize, Some(known)) => known.place = Place::Detached,
            (Action::Detach, Some(known)) => {
                known.removing = true;
                known.place = Place::Detached;
            }
            (Action::Drop | Action::Release, Some(_)) => {
                state
                    .partitions
                    .retain(|known| known.table != step.partition);
            }
            (Action::Filter | Action::Reopen, _) => {}
            (action, known) => panic!("{action} of {known:?}"),
        }
    }
    steps
}

fn actions(steps: &[Step]) -> Vec<String> {
    steps
        .iter()
        .filter(|step| step.action != Action::Filter)
        .map(|step| {
            format!(
                "{} {}",
                step.action,
                step.partition.trim_start_matches("public.inbox_")
            )
        })
        .collect()
}

#[test]
fn an_empty_inbox_gets_today_and_the_days_ahead() {
    let mut state = inbox(Vec::new());
    let steps = run(&mut state, &policy(), at("2026-12-30T23:59:59Z"));
    assert_eq!(
        actions(&steps),
        [
            "create 2026_12_30",
            "create 2026_12_31",
            "create 2027_01_01"
        ]
    );
    assert_eq!(
        actions(&run(&mut state, &policy(), at("2026-12-30T23:59:59Z"))),
        [""; 0]
    );
}

#[test]
fn uuidv7_partitions_reach_back_to_the_retention() {
    let policy = Policy {
        partition_by: PartitionBy::MessageId,
        ..policy()
    };
    let steps = run(&mut inbox(Vec::new()), &policy, at("2026-12-22T12:00:00Z"));
    assert_eq!(steps.len(), 3 + 3);
    assert_eq!(steps[0].partition, "public.inbox_2026_12_19");
}

#[test]
fn a_gap_between_local_days_is_bridged_up_to_midnight() {
    // Made by hand with timezone = 'Asia/Seoul'.
    let local = Range::new(at("2026-12-21T15:00:00Z"), at("2026-12-22T15:00:00Z"));
    let mut state = inbox(vec![partition("inbox_2026_12_22", local)]);
    let steps = run(&mut state, &policy(), at("2026-12-22T12:00:00Z"));
    let created = [
        "create 2026_12_22_1500",
        "create 2026_12_23",
        "create 2026_12_24",
    ];
    assert_eq!(actions(&steps), created);
    assert_eq!(
        steps[0].range,
        Range::new(at("2026-12-22T15:00:00Z"), at("2026-12-23T00:00:00Z"))
    );
}

#[test]
fn only_what_expired_for_the_delay_and_is_ours_is_removed() {
    let range = Range::new(at("2026-12-10T00:00:00Z"), at("2026-12-11T00:00:00Z"));
    let now = at("2026-12-22T12:00:00Z");
    let ready = Partition {
        expiry: Some(Expiry {
            lasted: TimeDelta::hours(23),
            seen: now - TimeDelta::hours(1),
        }),
        ..partition("inbox_2026_12_10", range)
    };
    let removed = |change: fn(&mut Partition), clocks_agree| {
        let mut changed = ready.clone();
        change(&mut changed);
        let steps = plan(&inbox(vec![changed]), &policy(), now, clocks_agree);
        steps
            .iter()
            .any(|step| matches!(step.action, Action::Detach | Action::Drop))
    };
    assert!(removed(|_| {}, true));
    assert!(!removed(|_| {}, false), "the clocks differ");
    assert!(
        !removed(|partition| partition.managed = false, true),
        "somebody else's"
    );
    assert!(
        !removed(|partition| partition.hold = Some("audit".into()), true),
        "on hold"
    );
    assert!(
        !removed(|partition| partition.expiry = None, true),
        "found expired for the first time"
    );
    let retained = |partition: &mut Partition| {
        partition.range = Some(Range::new(
            at("2026-12-10T00:00:00Z"),
            at("2027-12-11T00:00:00Z"),
        ))
    };
    assert!(!removed(retained, true), "a part of its range is retained");
}

#[test]
fn a_clock_that_leaps_does_not_use_up_the_delay() {
    let mut state = inbox(Vec::new());
    let now = at("2026-12-22T12:00:00Z");
    for days in [0, 400, 800, 0] {
        run(&mut state, &policy(), now + TimeDelta::days(days));
    }
    let today = state
        .partitions
        .iter()
        .find(|partition| partition.name == "inbox_2026_12_22");
    assert_eq!(today.unwrap().expiry, None);
}

proptest! {
    #[test]
    fn inserts_always_find_one_partition_and_nothing_leaves_early(
        foreign in prop::collection::vec((-60i64..60, 1i64..40), 0..4),
        hours in prop::collection::vec(0i64..40, 1..40),
    ) {
        let policy = policy();
        let mut now = at("2026-12-28T10:30:00Z");
        let mut state = inbox(Vec::new());
        for (index, (start, length)) in foreign.into_iter().enumerate() {
            let from = now + TimeDelta::hours(start);
            let range = Range::new(from, from + TimeDelta::hours(length));
            let overlaps = state.partitions.iter().filter_map(|known| known.range).any(|known| known.from < range.to && range.from < known.to);
            if !overlaps {
                state.partitions.push(Partition { managed: false, ..partition(&format!("by_hand_{index}"), range) });
            }
        }
        for hours in hours {
            now += TimeDelta::hours(hours);
            let before = state.clone();
            let steps = run(&mut state, &policy, now);
            let end = Day::containing(now).plus(2).end();
            prop_assert!(state.covered_until(now) >= Some(end));
            let mut ranges: Vec<Range> = state.partitions.iter().filter_map(|known| known.range).collect();
            ranges.sort_by_key(|range| range.from);
            prop_assert!(ranges.windows(2).all(|pair| pair[0].to <= pair[1].from), "overlap: {ranges:?}");
            for step in steps.iter().filter(|step| step.action == Action::Drop) {
                let gone = before.partitions.iter().find(|known| known.table == step.partition).unwrap();
                prop_assert!(gone.managed);
                prop_assert!(gone.range.unwrap().ends_by(now - policy.retention - policy.removal_delay));
            }
            prop_assert_eq!(actions(&plan(&state, &policy, now, true)), Vec::<String>::new(), "a second run does nothing");
        }
    }
}
