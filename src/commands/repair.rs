//! `inboxd repair`: installs the guard again, and has its filter built from all days.
//!
//! The new guard searches all days until it has that filter. So it is exact from the first moment,
//! and is never switched off.

use tokio_util::sync::CancellationToken;

use crate::{
    inbox::{Audit, QualifiedName, Replica},
    plan::{Action, Phase, Step},
    postgres::{Session, Store, advisory_locks, guard, store::events},
    run::{CommandError, apply::apply, control_schema, history, observe},
};

/// Repairs one inbox, or all. A run must follow, which builds the filters.
pub(crate) async fn repair(
    session: &mut Session,
    replica: &Replica,
    name: Option<&QualifiedName>,
    audit: &Audit,
) -> Result<(), CommandError> {
    let never = CancellationToken::new();
    advisory_locks::acquire_run_lock(session, &never).await?;
    control_schema::restore_control_schema(session, &never).await?;
    let observation = observe(session, replica).await?;
    // The exposure must be on record before its cause is gone.
    let exposures = history::track_exposures(&observation);
    let inboxes = if name.is_some() || observation.inboxes.is_empty() {
        vec![observation.choose(name)?]
    } else {
        observation.inboxes
    };
    Store::open(session).await?.write(exposures).await?;
    for inbox in inboxes {
        let name = inbox.name();
        if inbox.table.is_guarded() {
            let step = Step::new(&inbox, Phase::RepairGuard, Action::RepairGuard, "");
            let result = apply(session, &step, &inbox).await;
            result.map_err(|error| error.context(step))?;
            guard::request_filter(session, name).await?;
        }
        let event = events::command(audit, Some(name), &format!("repair {name}"));
        Store::open(session).await?.write(vec![event]).await?;
    }
    Ok(())
}
