//! `inboxd serve --init`: runs `init` if the control schema is missing or that of an older version.
//!
//! Any other database is left alone, so a restart neither replaces a dropped inbox with an empty
//! one nor takes back an unmanaged one.

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::init::init,
    config::Config,
    inbox::{Replica, ReplicaKind},
    postgres::{Database, DbError, ErrorKind, Session, Store},
    run, server,
};

/// Sets up and serves. If the set-up fails, it is retried while the page shows the problem.
pub(super) async fn serve(
    config: Config,
    database: Database,
    replica: Replica,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let stop = &stop.child_token();
    let mut has_begun = false;
    let mut attempt = async || {
        let result = init_if_needed(&database, &replica, &mut has_begun, stop).await;
        result.inspect_err(|error| tracing::warn!(%error, "could not set up the database"))
    };
    // This comes before the service, whose first verdict would otherwise be an alarm.
    let mut result = attempt().await;
    let retries = async {
        for delay in ExponentialBuilder::new().without_max_times().build() {
            if result.is_ok() || stop.run_until_cancelled(sleep(delay)).await.is_none() {
                break;
            }
            result = attempt().await;
        }
    };
    let service = async {
        let _ends_the_retries = stop.drop_guard_ref();
        server::serve(config, database.clone(), replica.clone(), stop).await
    };
    tokio::join!(service, retries).0
}

/// `has_begun` outlasts an attempt that fails after it has created the control schema.
async fn init_if_needed(
    database: &Database,
    replica: &Replica,
    has_begun: &mut bool,
    stop: &CancellationToken,
) -> Result<(), DbError> {
    let Some(session) = stop.run_until_cancelled(database.connect()).await else {
        return Ok(());
    };
    let mut session = session?;
    match Store::open(&mut session).await {
        Err(error) if error.kind == ErrorKind::NotInitialized => *has_begun = true,
        store => drop(store?),
    }
    if *has_begun {
        set_up(session, database, replica, stop).await?;
    }
    Ok(())
}

/// Creates the inboxes and their next days, as `inboxd init` does.
pub(super) async fn set_up(
    session: Session,
    database: &Database,
    replica: &Replica,
    stop: &CancellationToken,
) -> Result<(), DbError> {
    let operator = Replica {
        kind: ReplicaKind::Operator,
        ..replica.clone()
    };
    init(session, &operator, stop).await?;
    run::run(database, &operator, stop).await?;
    Ok(())
}
