//! What runs and operators did lately, in one line each.

use std::cmp::Reverse;

use chrono::{DateTime, Utc};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{
    plan::Action,
    postgres::{DbError, Store, store::runs::RunRecord},
};

const SHOWN: u8 = 8;

/// More than are shown, because runs that changed nothing are left out.
const RUNS_TO_READ: u32 = 50;

/// Something that was done.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct Activity {
    pub(crate) at: DateTime<Utc>,
    /// Such as `Partitions: 20 created, 20 removed`.
    pub(crate) text: String,
}

/// The latest activity, newest first.
pub(super) async fn read(store: &mut Store<'_>) -> Result<Vec<Activity>, DbError> {
    let mut activity = Vec::new();
    for run in store.runs(None, RUNS_TO_READ).await? {
        activity.extend(describe(&run).into_iter().map(|text| Activity {
            at: run.started_at,
            text,
        }));
    }
    for event in store.events(SHOWN.into()).await? {
        let reason = event
            .reason
            .map(|reason| format!(": “{reason}”"))
            .unwrap_or_default();
        activity.push(Activity {
            at: event.at,
            text: format!("{}: {}{reason}", event.actor, event.description),
        });
    }
    activity.sort_by_key(|activity| Reverse(activity.at));
    activity.truncate(SHOWN.into());
    Ok(activity)
}

fn describe(run: &RunRecord) -> Vec<String> {
    let (mut lines, mut created, mut attached, mut removed) = (Vec::new(), 0, 0, 0);
    for step in run
        .steps
        .iter()
        .filter(|record| record.error().is_none())
        .map(|record| &record.step)
    {
        match step.action {
            Action::Create(_) => created += 1,
            Action::Attach(_) => attached += 1,
            Action::Drop(_) | Action::Keep(_) => removed += 1,
            Action::StorePolicy => {
                lines.push(format!("Policy of {}: {}", step.inbox.short(), step.reason))
            }
            _ => {}
        }
    }
    let counts = [
        (created, "created"),
        (attached, "attached again"),
        (removed, "removed"),
    ];
    let counts = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, verb)| format!("{count} {verb}"));
    let counts = counts.collect::<Vec<_>>().join(", ");
    lines.extend((!counts.is_empty()).then(|| format!("Partitions: {counts}")));
    lines
}
