//! The rules by which a run applies a step that is due, or leaves it for later. They are listed on
//! [`decide`]. `plan/rules.rs` decides which steps are due.

use chrono::{DateTime, Utc};

use super::{backoff, standbys};
use crate::service::{
    inbox::{Inbox, QualifiedName},
    plan::{Action, Phase, Step},
    postgres::{StepRecord, steps, store::runs::StepOutcome},
};

/// What has started a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartedBy {
    /// The service has found urgent work outside its schedule.
    Service,
    Schedule,
    Operator,
    /// A command that changes no policy, such as `inboxd repair`. The run stores no settings.
    Repair,
}

impl StartedBy {
    pub(super) fn is_manual(self) -> bool {
        matches!(self, Self::Operator | Self::Repair)
    }

    /// Whether the run may spend time on waiting for the standbys.
    pub(super) fn may_wait(self) -> bool {
        matches!(self, Self::Schedule | Self::Operator)
    }
}

/// What a run knows when it comes to a step.
pub(super) struct Situation<'a> {
    pub(super) started_by: StartedBy,
    /// The only partitions that the run may remove. `None` if it may remove all that are due.
    pub(super) remove_only: Option<&'a [QualifiedName]>,
    pub(super) now: DateTime<Utc>,
    /// The step's inbox, and all inboxes of the run.
    pub(super) inbox: &'a Inbox,
    pub(super) inboxes: &'a [Inbox],
    /// This run's records so far, which include failures that it has carried over.
    pub(super) steps_so_far: &'a [StepRecord],
    /// The failed steps with which this run itself has blocked consumers.
    pub(super) blocking_failures: &'a [StepRecord],
    pub(super) steps_of_last_run: &'a [StepRecord],
    pub(super) standbys: standbys::Decision,
    /// Whether this pass has left a removal until the standbys have been checked.
    pub(super) has_left_removal: bool,
    /// Whether this pass has built a filter, which may need further steps.
    pub(super) has_built_filter: bool,
    /// Whether the inbox has had a gap, and the run could not store that a count is due.
    pub(super) is_count_unstored: bool,
}

#[derive(Debug)]
pub(super) enum Decision<'a> {
    Apply,
    /// The step can take long, so the run applies it only once it has a long slot.
    ApplyInLongTurn,
    Skip(Reason<'a>),
}

/// Why a step is not applied now. The variants are in the order of the rules on [`decide`].
#[derive(Debug)]
pub(super) enum Reason<'a> {
    ChangeHasFailed,
    LeftToScheduledRun,
    NotConfirmed,
    JustFrozen,
    JustAttached,
    StandbysNotChecked,
    StandbyIsBusy,
    FilterComesFirst,
    CountNotStored,
    /// Holds the step's last failure.
    InBackoff(&'a StepRecord),
    /// Holds the failure that has blocked the consumers.
    BlockingBudgetSpent(&'a StepRecord),
}

/// Decides whether a step is applied now. The first rule that matches keeps it back.
///
/// 1. Another step of the same change has failed in this run, such as the detach before a drop.
/// 2. A freeze or the removal of a partition waits for the schedule or for an operator. If the
///    operator has listed the partitions to remove, any other waits for a later run.
/// 3. A run never freezes a table twice, although PostgreSQL 14 reports a vacuum only after a
///    delay. Nor does it remove a table that it has created or attached.
/// 4. A removal waits until the standbys are idle, or is postponed: see `standbys.rs`. New
///    partitions that `order.rs` has put behind the removal also wait for that decision.
/// 5. A count or a freeze waits for the next pass if this one has built a filter, because the next
///    step of that filter is more urgent.
/// 6. No step but a removal may end a deduplication gap before its count is stored as due.
/// 7. A step whose failure was costly waits for the end of its backoff, except in a manual run.
/// 8. Once a failed wait for a lock has blocked the consumers of an inbox, no step that could block
///    them again is applied in this run. The service also waits for the end of that backoff,
///    unless the step [`overtakes`] the failed one.
///    Deduplication comes first, so a step that restores it gives way only to another such step.
pub(super) fn decide<'a>(step: &Step, situation: &Situation<'a>) -> Decision<'a> {
    if let Some(reason) = reason_to_skip(step, situation) {
        return Decision::Skip(reason);
    }

    // A removal can scan its partition for `keep_while`.
    let properties = steps::properties(&step.action, situation.inbox);
    if step.phase == Phase::Remove || properties.reads_whole_partitions {
        Decision::ApplyInLongTurn
    } else {
        Decision::Apply
    }
}

fn reason_to_skip<'a>(step: &Step, situation: &Situation<'a>) -> Option<Reason<'a>> {
    if find_failure(situation.steps_so_far, step).is_some() {
        return Some(Reason::ChangeHasFailed);
    }
    if step.phase.waits_for_schedule() && situation.started_by == StartedBy::Service {
        return Some(Reason::LeftToScheduledRun);
    }
    let removes_partition = matches!(step.action, Action::Detach(_)) || step.action.ends_removal();
    let is_unlisted = |listed: &[QualifiedName]| !listed.contains(step.table());
    if removes_partition && situation.remove_only.is_some_and(is_unlisted) {
        return Some(Reason::NotConfirmed);
    }
    let is_same = |record: &StepRecord| record.step.belongs_with(step);
    if step.phase == Phase::Freeze && situation.steps_so_far.iter().any(is_same) {
        return Some(Reason::JustFrozen);
    }
    if step.phase.removes()
        && let Some(reason) = reason_not_to_remove(step, situation)
    {
        return Some(reason);
    }
    if step.phase < Phase::Remove && situation.has_left_removal {
        return Some(Reason::StandbysNotChecked);
    }
    if step.phase > Phase::RemoveFilter && situation.has_built_filter {
        return Some(Reason::FilterComesFirst);
    }
    if !step.phase.removes() && situation.is_count_unstored {
        return Some(Reason::CountNotStored);
    }

    let earlier_steps = if situation.started_by.is_manual() {
        &[]
    } else {
        situation.steps_of_last_run
    };
    if let Some(failure) = backoff::failure_in_backoff(step, earlier_steps, situation.now) {
        return Some(Reason::InBackoff(failure));
    }
    failure_that_spent_budget(step, earlier_steps, situation).map(Reason::BlockingBudgetSpent)
}

fn reason_not_to_remove<'a>(removal: &Step, situation: &Situation) -> Option<Reason<'a>> {
    let has_attached_it = |record: &StepRecord| {
        matches!(record.step.action, Action::Create(_) | Action::Attach(_))
            && matches!(record.outcome, StepOutcome::Done)
            && record.step.table() == removal.table()
    };
    if situation.steps_so_far.iter().any(has_attached_it) {
        return Some(Reason::JustAttached);
    }

    match situation.standbys {
        standbys::Decision::Remove | standbys::Decision::Force => None,
        standbys::Decision::Postpone => Some(Reason::StandbyIsBusy),
        standbys::Decision::Wait if situation.started_by.may_wait() => {
            Some(Reason::StandbysNotChecked)
        }
        standbys::Decision::Wait => Some(Reason::LeftToScheduledRun),
    }
}

/// Finds a failed wait that has blocked the consumers that `step` could block, in this run or
/// within its backoff.
fn failure_that_spent_budget<'a>(
    step: &Step,
    earlier_steps: &'a [StepRecord],
    situation: &Situation<'a>,
) -> Option<&'a StepRecord> {
    if !steps::can_block_consumers(&step.action, situation.inbox) {
        return None;
    }

    let recent = earlier_steps.iter().filter(|record| {
        record.has_blocked_consumers()
            && backoff::is_in_backoff(record, situation.now)
            && !overtakes(step, &record.step)
    });
    let failures = situation.blocking_failures.iter().chain(recent);
    failures
        .filter(|failure| restores_deduplication(&failure.step) || !restores_deduplication(step))
        .find(|failure| blocks_same_consumers(&failure.step, situation))
}

/// Whether a removal ignores the backoff of another inbox's step. The service retries an urgent
/// step as soon as it may, so those backoffs could cover every scheduled run.
fn overtakes(step: &Step, failed: &Step) -> bool {
    step.phase.waits_for_schedule() && failed.phase.is_urgent() && failed.inbox != step.inbox
}

fn restores_deduplication(step: &Step) -> bool {
    matches!(step.action, Action::RepairGuard | Action::RestoreKey(_))
}

/// Whether a step belongs to the situation's inbox, or locks a table that its foreign keys lead to.
/// Otherwise a hundred inboxes would each block the writers of that table in turn.
fn blocks_same_consumers(other_step: &Step, situation: &Situation) -> bool {
    let ours = &situation.inbox.parent;
    let shares_table = |other: &Inbox| {
        let mut tables = other.parent.related_tables.iter();
        *other.name() == other_step.inbox && tables.any(|table| ours.related_tables.contains(table))
    };
    other_step.inbox == ours.name
        || (other_step.phase.locks_related_tables() && situation.inboxes.iter().any(shares_table))
}

/// Finds a failed step of the same change, such as the detach before a drop.
pub(super) fn find_failure<'a>(records: &'a [StepRecord], step: &Step) -> Option<&'a StepRecord> {
    records
        .iter()
        .find(|record| record.error().is_some() && record.step.belongs_with(step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{
        error::{Error, ErrorKind},
        fixtures::*,
        plan::Target,
        postgres::store::runs::Retry,
    };

    /// The owned parts of a [`Situation`], and the step to decide on.
    struct Case {
        step: Step,
        started_by: StartedBy,
        remove_only: Option<Vec<QualifiedName>>,
        now: DateTime<Utc>,
        inboxes: Vec<Inbox>,
        steps_so_far: Vec<StepRecord>,
        blocking_failures: Vec<StepRecord>,
        steps_of_last_run: Vec<StepRecord>,
        standbys: standbys::Decision,
        has_left_removal: bool,
        has_built_filter: bool,
        is_count_unstored: bool,
    }

    impl Case {
        /// A scheduled run comes to this step of an inbox that has a foreign key to `orders`.
        fn new(step: Step) -> Self {
            let mut inbox = Facts::guarded().inbox();
            inbox.parent.related_tables = vec![name("orders")];
            let mut other = inbox.clone();
            other.parent.name = name("other");
            Self {
                step,
                started_by: StartedBy::Schedule,
                remove_only: None,
                now: at(22, 12),
                inboxes: vec![inbox, other],
                steps_so_far: Vec::new(),
                blocking_failures: Vec::new(),
                steps_of_last_run: Vec::new(),
                standbys: standbys::Decision::Remove,
                has_left_removal: false,
                has_built_filter: false,
                is_count_unstored: false,
            }
        }

        /// The name of the decision, or of its reason.
        fn decision(&self) -> String {
            let situation = Situation {
                started_by: self.started_by,
                remove_only: self.remove_only.as_deref(),
                now: self.now,
                inbox: &self.inboxes[0],
                inboxes: &self.inboxes,
                steps_so_far: &self.steps_so_far,
                blocking_failures: &self.blocking_failures,
                steps_of_last_run: &self.steps_of_last_run,
                standbys: self.standbys,
                has_left_removal: self.has_left_removal,
                has_built_filter: self.has_built_filter,
                is_count_unstored: self.is_count_unstored,
            };
            let text = match decide(&self.step, &situation) {
                Decision::Skip(reason) => format!("{reason:?}"),
                decision => format!("{decision:?}"),
            };
            text.split('(').next().unwrap().to_owned()
        }
    }

    fn step(phase: Phase, action: Action) -> Step {
        Step::new(&Facts::guarded().inbox(), phase, action, "")
    }

    fn target(number: u32) -> Target {
        Target {
            partition: partition_name(number),
            range: day(number).into(),
        }
    }

    fn create(number: u32) -> Step {
        step(Phase::Provide, Action::Create(target(number)))
    }

    fn detach(number: u32) -> Step {
        step(Phase::Remove, Action::Detach(target(number)))
    }

    fn done(step: Step) -> StepRecord {
        StepRecord {
            step,
            outcome: StepOutcome::Done,
            retry: None,
        }
    }

    /// A failure whose backoff ends at 13:00.
    fn failed(step: Step, has_blocked_consumers: bool) -> StepRecord {
        let error = Error {
            has_blocked_consumers,
            ..Error::new(ErrorKind::Busy, "lock timeout")
        };
        StepRecord {
            step,
            outcome: StepOutcome::Failed(error),
            retry: Some(Retry {
                failures: 1,
                at: at(22, 13),
            }),
        }
    }

    #[test]
    fn a_removal_needs_the_schedule_and_idle_standbys_and_spares_a_new_partition() {
        use standbys::Decision::{Force, Postpone, Wait};
        cases! {
            given case = Case::new(detach(18));
            check case.decision();

            unchanged() => "ApplyInLongTurn";
            case.steps_so_far.push(failed(detach(18), false)) => "ChangeHasFailed";
            case.steps_so_far.push(failed(detach(19), false)) => "ApplyInLongTurn";
            case.started_by = StartedBy::Service => "LeftToScheduledRun";
            case.steps_so_far.push(done(create(18))) => "JustAttached";
            case.steps_so_far.push(done(create(25))) => "ApplyInLongTurn";
            case.standbys = Wait => "StandbysNotChecked";
            (case.standbys, case.started_by) = (Wait, StartedBy::Repair) => "LeftToScheduledRun";
            case.standbys = Postpone => "StandbyIsBusy";
            case.standbys = Force => "ApplyInLongTurn";
            case.is_count_unstored = true => "ApplyInLongTurn";
        }
    }

    #[test]
    fn a_run_with_a_list_of_partitions_removes_no_other_and_takes_all_other_steps() {
        let removal = |action| step(Phase::Remove, action);
        cases! {
            given case = Case {
                remove_only: Some(vec![partition_name(18)]),
                ..Case::new(detach(18))
            };
            check case.decision();

            unchanged() => "ApplyInLongTurn";
            case.remove_only = Some(Vec::new()) => "NotConfirmed";
            case.step = detach(19) => "NotConfirmed";
            case.step = removal(Action::Drop(target(19))) => "NotConfirmed";
            case.step = removal(Action::Keep(target(19))) => "NotConfirmed";
            // A pending detach would block that of the listed partition.
            case.step = removal(Action::Finalize(target(19))) => "ApplyInLongTurn";
            case.step = create(25) => "Apply";
        }
    }

    #[test]
    fn a_new_partition_waits_for_neither_schedule_nor_standby_nor_filter() {
        cases! {
            given case = Case::new(create(25));
            check case.decision();

            case.started_by = StartedBy::Service => "Apply";
            case.standbys = standbys::Decision::Postpone => "Apply";
            case.has_built_filter = true => "Apply";
            case.is_count_unstored = true => "CountNotStored";
        }
    }

    #[test]
    fn a_count_waits_for_the_filter_and_for_its_own_backoff() {
        let count = || step(Phase::Count, Action::CountDoubled);
        cases! {
            given case = Case {
                steps_of_last_run: vec![failed(count(), false)],
                ..Case::new(count())
            };
            check case.decision();

            unchanged() => "InBackoff";
            case.has_built_filter = true => "FilterComesFirst";
            case.now = at(22, 13) => "ApplyInLongTurn";
            case.started_by = StartedBy::Operator => "ApplyInLongTurn";
        }
    }

    #[test]
    fn a_run_blocks_the_same_consumers_only_once() {
        cases! {
            given case = Case {
                blocking_failures: vec![failed(create(25), true)],
                ..Case::new(create(26))
            };
            check case.decision();

            unchanged() => "BlockingBudgetSpent";
            case.step = detach(18) => "BlockingBudgetSpent";
            case.started_by = StartedBy::Operator => "BlockingBudgetSpent";
            case.now = at(22, 14) => "BlockingBudgetSpent";
            case.blocking_failures[0].step.inbox = name("other") => "BlockingBudgetSpent";

            case.step = step(Phase::Analyze, Action::Analyze(target(22))) => "Apply";
            case.inboxes[0].parent.related_tables.clear() => "Apply";
            {
                case.blocking_failures[0].step.inbox = name("other");
                case.inboxes[1].parent.related_tables = vec![name("customers")];
            } => "Apply";
        }
    }

    #[test]
    fn the_service_backs_off_from_all_blocking_steps_and_an_operator_does_not() {
        cases! {
            given case = Case {
                steps_of_last_run: vec![failed(create(25), true)],
                ..Case::new(create(26))
            };
            check case.decision();

            unchanged() => "BlockingBudgetSpent";
            case.steps_of_last_run = vec![failed(create(25), false)] => "Apply";
            case.now = at(22, 13) => "Apply";
            case.started_by = StartedBy::Operator => "Apply";
            case.started_by = StartedBy::Repair => "Apply";
        }
    }

    #[test]
    fn an_inbox_that_keeps_failing_does_not_stop_the_removals_of_another() {
        let of_other = Step {
            inbox: name("other"),
            ..create(25)
        };
        cases! {
            given case = Case {
                steps_of_last_run: vec![failed(of_other.clone(), true)],
                ..Case::new(detach(18))
            };
            check case.decision();

            unchanged() => "ApplyInLongTurn";
            case.steps_of_last_run = vec![failed(create(25), true)] => "BlockingBudgetSpent";
            // Otherwise two failing removals could leave no time for a third inbox's partitions.
            case.steps_of_last_run[0].step.phase = Phase::Remove => "BlockingBudgetSpent";
            case.step = create(25) => "BlockingBudgetSpent";
            (case.step, case.has_left_removal) = (create(25), true) => "StandbysNotChecked";
        }
    }

    #[test]
    fn a_run_freezes_each_partition_once() {
        let freeze = |number| step(Phase::Freeze, Action::Freeze(target(number)));
        cases! {
            given case = Case::new(freeze(21));
            check case.decision();

            case.steps_so_far.push(done(freeze(21))) => "JustFrozen";
            case.steps_so_far.push(done(freeze(23))) => "ApplyInLongTurn";
        }
    }
}
