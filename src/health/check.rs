//! One look at the database: everything is read, a test insert is tried, and the result is judged.

use std::time::{Duration, Instant};

use sqlx::{PgConnection, postgres::PgConnectOptions};

use crate::{
    clock,
    health::{
        snapshot::{Activity, Run, Snapshot, inbox, unknown_inbox},
        verdict::{Evidence, Problem, Status, judge, status},
    },
    inbox::Policy,
    maintenance::{self, Observed, Outcome, StepReport},
    plan::Action,
    postgres::{self, DbError, ErrorKind},
};

/// The longest time that test inserts may take together, apart from the last one.
const PROBE_TIME: Duration = Duration::from_secs(1);

const LAST_ACTIVITIES: i64 = 8;

/// More than are shown, because runs that failed are not.
const LAST_RUNS: i64 = 50;

/// Reads the state of all inboxes once, and judges it.
///
/// # Errors
/// If the control schema does not exist, or the server does not answer.
pub(crate) async fn look(
    connection: &mut PgConnection,
    policies: &[Policy],
) -> Result<Snapshot, DbError> {
    Ok(examine(connection, policies).await?.0)
}

/// The state of all inboxes now, as a service would show it. A database that cannot be read is part of the state.
pub(crate) async fn status_now(options: &PgConnectOptions, policies: &[Policy]) -> Snapshot {
    let result = async { look(&mut postgres::connect(options).await?, policies).await }.await;
    result.unwrap_or_else(|error| unreadable(None, policies, options, &error))
}

pub(crate) async fn examine(
    connection: &mut PgConnection,
    policies: &[Policy],
) -> Result<(Snapshot, Observed), DbError> {
    let observed = maintenance::observe(connection, policies).await?;
    let probes = probe(connection, policies, &observed).await;
    let paused = postgres::read_pause(connection).await?;
    let last_run = postgres::read_run(connection, None).await?;
    let activity = read_activity(connection).await?;
    let last_steps: Vec<StepReport> = last_run
        .as_ref()
        .and_then(|run| serde_json::from_value(run.steps.clone()).ok())
        .unwrap_or_default();
    let due = observed.plan(policies);
    let problems = judge(&Evidence {
        policies,
        observed: &observed,
        due: &due,
        probes: &probes,
        last_steps: &last_steps,
        last_error: last_run.as_ref().and_then(|run| run.error.as_ref()),
        paused: paused.as_ref(),
    });
    let inboxes = observed.inboxes.iter().zip(policies);
    let snapshot = Snapshot {
        status: status(&problems),
        observed_at: Some(observed.now),
        stale: false,
        inboxes: inboxes
            .map(|(state, policy)| inbox(state, policy, &due, &problems, observed.now))
            .collect(),
        problems,
        last_run: last_run.map(Run::from),
        next_run_at: None,
        paused,
        activity,
    };
    Ok((snapshot, observed))
}

/// Tries an insert into each inbox that has a partition for this moment. `None` if it succeeded or was not tried.
async fn probe(
    connection: &mut PgConnection,
    policies: &[Policy],
    observed: &Observed,
) -> Vec<Option<DbError>> {
    let start = Instant::now();
    let mut errors = Vec::new();
    for (state, policy) in observed.inboxes.iter().zip(policies) {
        // Without a key the row would be inserted again each time.
        let current = state
            .attached()
            .filter(|partition| !partition.defects.no_key)
            .filter_map(|partition| partition.range)
            .find(|range| range.contains(observed.now));
        // If many inboxes are locked, the first ones prove it.
        let result = match current.filter(|_| start.elapsed() < PROBE_TIME) {
            Some(range) => postgres::probe(connection, policy, range).await,
            None => Ok(()),
        };
        errors.push(match result {
            Err(error) if error.kind() == ErrorKind::Busy => {
                Some(postgres::name_blockers(connection, &policy.table, error).await)
            }
            result => result.err(),
        });
    }
    errors
}

/// What was done lately: `20 partitions created, 20 removed`, or the act of a person.
async fn read_activity(connection: &mut PgConnection) -> Result<Vec<Activity>, DbError> {
    let runs = postgres::read_runs(connection, None, LAST_RUNS).await?;
    let acts = postgres::read_acts(connection, LAST_ACTIVITIES).await?;
    let mut activity: Vec<Activity> = runs
        .into_iter()
        .filter_map(|run| {
            let steps: Vec<StepReport> = serde_json::from_value(run.steps).ok()?;
            let text = summary(&steps)?;
            Some(Activity {
                at: run.started_at,
                text,
            })
        })
        .collect();
    activity.extend(acts.into_iter().map(|act| {
        let reason = act
            .reason
            .map_or(String::new(), |reason| format!(": “{reason}”"));
        Activity {
            at: act.at,
            text: format!("{}: {}{reason}", act.actor, act.act),
        }
    }));
    activity.sort_by_key(|activity| std::cmp::Reverse(activity.at));
    activity.truncate(usize::try_from(LAST_ACTIVITIES).unwrap_or_default());
    Ok(activity)
}

/// A run in one line; `None` if it changed no partition. Failures are problems.
fn summary(steps: &[StepReport]) -> Option<String> {
    let done = |actions: &[Action]| {
        let is_done = |step: &&StepReport| {
            step.outcome == Outcome::Done && actions.contains(&step.step.action)
        };
        steps.iter().filter(is_done).count()
    };
    let counts = [
        (done(&[Action::Create]), "created"),
        (done(&[Action::Attach]), "attached again"),
        (done(&[Action::Drop, Action::Release]), "removed"),
    ];
    let parts: Vec<String> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    (!parts.is_empty()).then(|| format!("Partitions: {}", parts.join(", ")))
}

/// The last known state, with the reason why there is no newer one.
pub(crate) fn unreadable(
    last: Option<&Snapshot>,
    policies: &[Policy],
    options: &PgConnectOptions,
    error: &DbError,
) -> Snapshot {
    let place = postgres::describe(options);
    let (title, consequence) = if error.kind() == ErrorKind::Unreachable {
        let consequence = "Consumers probably cannot reach it either. Messages that are not acked stay at the broker.";
        ("The database cannot be reached", consequence)
    } else {
        ("The state of the inboxes cannot be read", "")
    };
    let detail = format!("{consequence}\n{place}: {}", error.reason())
        .trim()
        .to_owned();
    let mut problem = Problem::new("database", Status::Failing, title.into(), detail, None);
    problem.since = clock::now();
    let mut snapshot = last.cloned().unwrap_or_else(|| Snapshot {
        inboxes: policies.iter().map(unknown_inbox).collect(),
        ..Snapshot::default()
    });
    snapshot.stale = true;
    snapshot.status = Status::Failing;
    snapshot.problems = vec![problem];
    for inbox in &mut snapshot.inboxes {
        inbox.status = Status::Failing;
        inbox.new_per_minute = None;
        inbox.duplicates_per_minute = None;
    }
    snapshot
}
