//! `inboxd run` and `/v1/runs`: what a maintenance run does, and what a past one has done.

use std::fmt;

use super::{pause, wording::Description};
use crate::service::{
    error::{Error, Result},
    inbox::QualifiedName,
    plan::Action,
    postgres::{
        Pause, RunRecord, StepRecord, Store,
        store::{
            self,
            runs::{StepOutcome, unfinished_removals},
        },
    },
    run::Context,
};

pub(crate) const RUN: Description = Description {
    summary: "Perform a single maintenance run",
    effect: "The run creates missing partitions, makes repairs, and removes the partitions whose \
        removal is due.",
};

const LISTED_RUNS: u32 = 50;

/// A run, with the present pause if the run has met it. That explains why it has done nothing.
pub(crate) struct RunReport {
    pub(crate) run: RunRecord,
    pause: Option<Pause>,
}

impl RunReport {
    /// Says how the run has ended, and what has become of each partition that it has detached.
    pub(crate) fn summary(&self) -> String {
        let run = &self.run;
        let mut lines = vec![format!("Maintenance run {} {}", run.id, self.ending())];
        for record in &run.steps {
            match (&record.step.action, &record.outcome) {
                (Action::Drop(target), StepOutcome::Done) => {
                    lines.push(format!("Dropped {}.", target.partition));
                }
                (Action::Keep(target), StepOutcome::Done) => {
                    let table = &target.partition;
                    lines.push(format!("Detached {table}, which stays as a table."));
                }
                _ => {}
            }
        }
        for step in unfinished_removals(&run.steps) {
            let table = step.table();
            lines.push(format!("Detached {table}, but did not finish its removal."));
        }
        lines.join("\n")
    }

    fn ending(&self) -> String {
        let run = &self.run;
        if let Some(error) = &run.error {
            format!("failed: {error}")
        } else if run.finished_at.is_none() {
            "has not finished.".into()
        } else if !run.steps.is_empty() {
            format!("has finished, with {}.", run.outcome_text())
        } else if let Some(pause) = &self.pause {
            let notice = pause::notice(pause.until);
            format!("has finished without any steps. {notice}")
        } else {
            "has finished without any steps.".into()
        }
    }
}

/// The summary, followed by each step that is not done.
impl fmt::Display for RunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;
        for record in &self.run.steps {
            if !matches!(record.outcome, StepOutcome::Done) {
                write!(f, "\n{}", describe_step(record))?;
            }
        }
        Ok(())
    }
}

/// Returns the latest runs that had something to do. Older runs appear only as history events.
pub(crate) async fn latest(context: &Context) -> Result<Vec<RunRecord>> {
    let mut session = context.database.connect().await?;
    Store::open(&mut session)
        .await?
        .latest_runs_with_work(LISTED_RUNS)
        .await
}

pub(crate) async fn find(context: &Context, id: i64) -> Result<RunReport> {
    let mut session = context.database.connect().await?;
    let mut store = Store::open(&mut session).await?;
    let Some(run) = store.find_run(id).await? else {
        let text = format!("There is no maintenance run with the id {id}");
        return Err(Error::not_found(text));
    };
    let pause = store.pause_during_run(id).await?;
    Ok(RunReport { run, pause })
}

/// Records in the history who has started a run of the service, and why.
pub(crate) async fn record_start(context: &Context, id: i64) -> Result<()> {
    let mut session = context.database.connect().await?;
    // The event names no inbox, because it concerns the whole database.
    let event = context.event_sql(None, format!("start maintenance run {id}"));
    store::write(&mut session, vec![event]).await
}

/// Says what a run has done about a step.
pub(crate) fn describe_step(record: &StepRecord) -> String {
    let step = &record.step;
    match &record.outcome {
        StepOutcome::Done => format!("{step}: {}", step.reason),
        StepOutcome::Failed(error) => format!("{step}: FAILED: {error}"),
        StepOutcome::Postponed => {
            format!("{step}: postponed, because the removal could cancel a query on a standby")
        }
        StepOutcome::Kept(_) => describe_kept(step.table()),
    }
}

pub(crate) fn describe_kept(partition: &QualifiedName) -> String {
    format!("{partition} has expired, but is kept because a row matches the keep_while condition")
}
