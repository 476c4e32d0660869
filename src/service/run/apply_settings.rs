//! Stores the settings of the configuration file and the variables, before an inbox is maintained.
//!
//! A process does so once for each inbox, so that two processes with different settings do not keep
//! overwriting each other's policy. The stored policy can therefore come to differ from the
//! configuration. `inbox/safeguards.rs` makes sure that this removes nothing which either keeps.

use super::{Context, Observation};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Inbox, Scope},
    plan::{Action, Phase, Step},
    postgres::{Session, StepRecord, change_policy, store::runs::StepOutcome},
};

/// Whether this process has settings for the inbox that it has not applied yet.
pub(crate) fn is_pending(context: &Context, inbox: &Inbox) -> bool {
    has_settings(context, inbox)
        && !context
            .memory()
            .applied_settings
            .contains_key(&inbox.stored.id)
}

pub(crate) fn has_settings(context: &Context, inbox: &Inbox) -> bool {
    // A policy that cannot be read is left alone, and removes nothing.
    !inbox.parent.has_unreadable_policy() && !context.scope.settings_for(inbox.name()).is_empty()
}

/// Applies the pending settings, and returns a record of each change and of each failure.
///
/// # Errors
/// Fails only if the database cannot be reached. Any other failure is in the returned records, and
/// leaves the settings pending. A setting that is fixed for the inbox is only logged and ignored.
pub(super) async fn apply(
    session: &mut Session,
    context: &Context,
    observation: &Observation,
) -> Result<Vec<StepRecord>> {
    let mut records = Vec::new();
    for inbox in &observation.inboxes {
        if !is_pending(context, inbox) || context.stop.is_cancelled() {
            continue;
        }
        records.extend(apply_to_inbox(session, context, &observation.scope, inbox).await?);
    }
    Ok(records)
}

/// Returns the record of the change or of its failure. `None` if the policy had these settings.
async fn apply_to_inbox(
    session: &mut Session,
    context: &Context,
    scope: &Scope,
    inbox: &Inbox,
) -> Result<Option<StepRecord>> {
    let settings = scope.settings_for(inbox.name());
    if let Err(error) = change_policy::check_fixed_settings(inbox, &settings) {
        tracing::warn!("a configured setting is ignored: {error}");
    }

    match change_policy::change(session, inbox, &settings, &context.audit).await {
        Ok(description) => {
            if let Some(warning) = change_policy::former_roles_warning(inbox, &settings) {
                tracing::warn!("{warning}");
            }
            context
                .memory()
                .applied_settings
                .insert(inbox.stored.id, scope.wanted_for(inbox.name()));
            Ok(description.map(|reason| policy_step_record(inbox, &reason, StepOutcome::Done)))
        }
        Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
        Err(error) => {
            let reason = "the configured settings differ from the stored policy";
            let outcome = StepOutcome::Failed(error);
            Ok(Some(policy_step_record(inbox, reason, outcome)))
        }
    }
}

fn policy_step_record(inbox: &Inbox, reason: &str, outcome: StepOutcome) -> StepRecord {
    StepRecord {
        step: Step::new(inbox, Phase::Configure, Action::StorePolicy, reason),
        outcome,
        retry: None,
    }
}
