//! Makes inboxes ready for inserts. Repeating it is harmless.

use sqlx::{Connection, postgres::PgConnectOptions};
use tokio_util::sync::CancellationToken;

use super::run::{Report, Run};
use crate::{
    inbox::{PartitionBy, Policy},
    postgres::{self, DbError, guard},
};

/// Creates the control schema, the inboxes, their guards and their partitions. After `stop` no further inbox begins.
///
/// # Errors
/// If a statement fails, or if an existing table cannot be an inbox. An inbox is created whole or not at all.
pub(crate) async fn init(
    options: &PgConnectOptions,
    policies: &[Policy],
    stop: &CancellationToken,
) -> Result<Report, DbError> {
    let mut connection = postgres::connect(options).await?;
    postgres::acquire_run_lock(&mut connection, stop).await?;
    postgres::migrate(&mut connection).await?;
    for policy in policies.iter().take_while(|_| !stop.is_cancelled()) {
        let attempt = |error| DbError::new(format!("create {}", policy.table), &error);
        let mut transaction = connection.begin().await.map_err(attempt)?;
        postgres::create_inbox(&mut transaction, policy).await?;
        let is_new = policy.partition_by == PartitionBy::ProcessedAt
            && guard::install(&mut transaction, &policy.table).await?;
        transaction.commit().await.map_err(attempt)?;
        if is_new {
            guard::find_later_messages(&mut connection, &policy.table).await?;
        }
    }
    connection
        .close()
        .await
        .map_err(|error| DbError::new("disconnect", &error))?;
    Run::begin(options).await?.finish(policies, stop).await
}
