//! `inboxd plan`: shows the steps that future maintenance runs will take. It changes nothing.

use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;
use tokio_util::sync::CancellationToken;
use utoipa::ToSchema;

use crate::service::{
    error::{Error, Result},
    inbox::{Day, Inbox, QualifiedName, Safeguards},
    inspect::UnusableTable,
    plan::{self, Action, MAX_FORECAST_DAYS, Phase, Step, removal_at},
    postgres::{Pause, Session, catalog, change_policy, ddl::keep_while},
    run::{Context, Observation, apply_settings},
};

/// The steps that upcoming maintenance runs will take.
#[derive(Serialize, ToSchema)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<PlannedStep>,
    /// The current maintenance pause, or `null`. The steps, and the days that they cover, begin at
    /// its end.
    pub(crate) paused: Option<Pause>,
    /// The time at which the plan begins.
    #[serde(skip)]
    pub(crate) from: DateTime<Utc>,
    /// The time and the partition of the first removal, if the steps include none.
    #[serde(skip)]
    pub(crate) next_removal: Option<(DateTime<Utc>, QualifiedName)>,
    #[serde(skip)]
    pub(crate) unusable_tables: Vec<UnusableTable>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PlannedStep {
    /// When a run will apply the step, by the database's clock. A removal can come later.
    pub(crate) at: DateTime<Utc>,
    #[serde(flatten)]
    pub(crate) step: Step,
    #[schema(value_type = Option<String>)]
    pub(crate) day: Option<Day>,
    /// The other tables that the step locks because of foreign keys.
    #[schema(value_type = Vec<String>)]
    pub(crate) locks: Vec<QualifiedName>,
    /// Whether a run would skip this removal now, because a row of the day matches `keep_while`.
    pub(crate) is_kept: bool,
}

impl PlannedStep {
    fn new(at: DateTime<Utc>, step: Step, inbox: &Inbox, kept: &[QualifiedName]) -> Self {
        // Foreign keys matter only to a step that works on a partition.
        let locks = match step.target() {
            Some(_) => inbox.parent.related_tables.clone(),
            None => Vec::new(),
        };
        Self {
            at,
            day: step.target().and_then(|target| target.range.day()),
            locks,
            is_kept: step.phase == Phase::Remove && kept.contains(step.table()),
            step,
        }
    }
}

/// How far a plan looks ahead.
#[derive(Clone, Copy)]
struct Horizon {
    days: u16,
    /// Whether it includes the removals that become due within these days, but run after them.
    has_later_removals: bool,
}

/// Returns the steps that are due now, and those of the runs in the next `days` days. Without
/// `days`, it looks far enough ahead for the removals that a change of the policy makes due.
pub(crate) async fn preview(context: &Context, days: Option<u16>) -> Result<Plan> {
    let mut session = context.database.connect().await?;
    let mut observation = context.observe(&mut session).await?;
    let days_for_removals = preview_settings(&mut session, &mut observation, context).await;
    let horizon = Horizon {
        days: days.unwrap_or(days_for_removals),
        has_later_removals: days.is_none(),
    };

    let kept = kept_partitions(&mut session, &observation).await?;
    // A long forecast is CPU-bound, and must not block the async threads that run maintenance.
    // Its thread has to stop when this future is dropped. Otherwise, HTTP clients that disconnect
    // could keep any number of threads busy.
    let abandoned = CancellationToken::new();
    let _cancel_on_drop = abandoned.clone().drop_guard();
    let forecast = move || forecast_all(observation, horizon, &kept, &abandoned);
    tokio::task::spawn_blocking(forecast)
        .await
        .map_err(Error::bug)
}

/// Applies the settings that the next run of this process would store, in memory only. A service
/// stores them only once. As in a run, a setting that is fixed for an inbox is logged and ignored.
///
/// Returns the number of days within which runs remove what has expired under a changed policy.
async fn preview_settings(
    session: &mut Session,
    observation: &mut Observation,
    context: &Context,
) -> u16 {
    let mut days = 0;
    for inbox in &mut observation.inboxes {
        if !apply_settings::is_pending(context, inbox) {
            continue;
        }
        let settings = observation.scope.settings_for(inbox.name());
        if let Err(error) = change_policy::check_fixed_settings(inbox, &settings) {
            tracing::warn!("a setting is ignored: {error}");
        }
        let roles = settings.roles().unwrap_or_default();
        if let Err(error) = catalog::require_roles(session, &roles).await {
            tracing::warn!(
                "the settings for {} cannot be stored: {error}",
                inbox.name()
            );
        }

        let before = Safeguards::of_policy(inbox.policy());
        *inbox = change_policy::preview(inbox, &settings, observation.now);
        if Safeguards::of_policy(inbox.policy()) != before {
            days = days.max(days_to_remove_expired(inbox, observation.now));
        }
    }
    // A new retention changes which partitions are due for removal.
    observation.advance_removed_until();
    days
}

fn days_to_remove_expired(inbox: &Inbox, now: DateTime<Utc>) -> u16 {
    let rules = inbox.removal_rules();
    let last_removal = inbox
        .partitions
        .iter()
        .filter(|partition| rules.has_expired(partition, now))
        .filter_map(|partition| removal_at(partition, rules, now))
        .fold(now, Ord::max);
    (0..MAX_FORECAST_DAYS)
        .find(|days| last_removal <= now + TimeDelta::days((*days).into()))
        .unwrap_or(MAX_FORECAST_DAYS)
}

/// The expired partitions that `keep_while` keeps at present.
async fn kept_partitions(
    session: &mut Session,
    observation: &Observation,
) -> Result<Vec<QualifiedName>> {
    let mut kept = Vec::new();
    for inbox in &observation.inboxes {
        // Only the stored condition can be evaluated, and it says nothing about a new one.
        let stored = inbox.parent.stored_policy();
        let stored = stored.and_then(|stored| stored.policy.keep_while);
        if inbox.policy().keep_while.is_some() && inbox.policy().keep_while != stored {
            tracing::warn!(
                "the new keep_while condition of {} is neither checked nor evaluated until it is \
                 stored",
                inbox.name()
            );
            continue;
        }
        for partition in inbox.attached() {
            let is_expired = inbox
                .removal_rules()
                .has_expired(partition, observation.now);
            if is_expired && keep_while::keeps(session, inbox, &partition.name).await? {
                kept.push(partition.name.clone());
            }
        }
    }
    Ok(kept)
}

/// Forecasts the steps of all inboxes, in the order in which runs would apply them. `kept` has the
/// partitions that `keep_while` keeps at present.
fn forecast_all(
    observation: Observation,
    horizon: Horizon,
    kept: &[QualifiedName],
    abandoned: &CancellationToken,
) -> Plan {
    let conditions = observation.conditions_after_pause();
    let last_day = Day::containing(conditions.now).plus(horizon.days.into());
    let (mut steps, mut next_removals) = (Vec::new(), Vec::new());
    for inbox in &observation.inboxes {
        let timetable = observation.timetable(inbox);
        let runs = plan::forecast(inbox.clone(), conditions, horizon.days);
        let due_steps = runs.take_while(|_| !abandoned.is_cancelled()).flatten();
        let dated = due_steps.filter_map(|(due, step)| {
            let at = match step.phase {
                Phase::Freeze => return None,
                // It is always listed, because `inboxd run` would not wait for the schedule.
                Phase::Remove if due == conditions.now => timetable.scheduled_run(due)?,
                Phase::Remove => timetable
                    .removal_date_of(step.target()?)
                    .filter(|at| horizon.has_later_removals || *at < last_day.end())?,
                // The simulated runs are hourly, but these steps become due with a new day.
                _ => conditions.now.max(Day::containing(due).start()),
            };
            Some((at, step))
        });
        for (at, step) in dated.chain(timetable.freezes(last_day)) {
            let planned = PlannedStep::new(at, step, inbox, kept);
            // Of the steps that would remove a kept partition, only the first is shown.
            if !planned.is_kept || matches!(planned.step.action, Action::Detach(_)) {
                steps.push(planned);
            }
        }
        for partition in inbox.attached().filter(|it| !kept.contains(&it.name)) {
            let date = timetable.removal_date(partition);
            next_removals.extend(date.map(|at| (at, partition.name.clone())));
        }
    }
    steps.sort_by_key(|planned| (planned.at, planned.step.phase));

    let is_removal = |it: &PlannedStep| it.step.phase == Phase::Remove && !it.is_kept;
    let has_removal = steps.iter().any(is_removal);
    Plan {
        steps,
        paused: observation.pause,
        from: conditions.now,
        next_removal: next_removals.into_iter().min().filter(|_| !has_removal),
        unusable_tables: observation.unusable_tables,
    }
}
