//! `inboxd plan`: shows the steps that future maintenance runs will take. It changes nothing.

use chrono::{DateTime, Utc};
use serde::Serialize;

use crate::{
    error::{Error, ErrorKind, Result},
    inbox::{Day, QualifiedName},
    inspect::UnusableTable,
    plan::{self, Step},
    run::{Context, Observation},
};

#[derive(Debug, Serialize)]
pub(crate) struct PlannedStep {
    /// When a run will apply the step, by the database's clock.
    pub(crate) at: DateTime<Utc>,
    #[serde(flatten)]
    pub(crate) step: Step,
    pub(crate) day: Option<Day>,
    /// The other tables that the step locks because of foreign keys.
    pub(crate) locks: Vec<QualifiedName>,
}

pub(crate) async fn preview(context: &Context, days: u16) -> Result<Vec<PlannedStep>> {
    let observation = context
        .observe(&mut context.database.connect().await?)
        .await?;
    for UnusableTable { name, defect } in &observation.unusable_tables {
        tracing::warn!("nothing is planned for {name}: {defect}");
    }
    // A long forecast is CPU-bound, and must not block the async threads that run maintenance.
    let forecast = tokio::task::spawn_blocking(move || forecast_all(&observation, days)).await;
    forecast.map_err(|panic| Error::new(ErrorKind::Refused, panic.to_string()))
}

fn forecast_all(observation: &Observation, days: u16) -> Vec<PlannedStep> {
    let mut planned = Vec::new();
    for inbox in &observation.inboxes {
        let conditions = observation.conditions_without_pause();
        for (at, step) in plan::forecast(inbox.clone(), conditions, days) {
            let related = step.target().map(|_| inbox.parent.related_tables.clone());
            planned.push(PlannedStep {
                at,
                day: step.target().and_then(|target| target.range.day()),
                locks: related.unwrap_or_default(),
                step,
            });
        }
    }
    planned.sort_by_key(|planned| (planned.at, planned.step.phase));
    planned
}
