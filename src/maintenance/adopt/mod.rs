//! Makes an inbox of a table that is in use. Consumers go on inserting meanwhile.
//!
//! What is done is read from the catalog, never remembered: an adoption that was interrupted can be run again or taken back.

mod steps;

use std::time::Duration;

use chrono::TimeDelta;
use sqlx::{AssertSqlSafe, Connection, PgConnection, postgres::PgConnectOptions};
use tokio_util::sync::CancellationToken;

use self::steps::{DAYS_UNTIL_DEADLINE, StepKind};
use super::run::{Report, run};
use crate::{
    clock,
    inbox::Policy,
    postgres::{self, Attempt, DbError, ErrorKind, guard},
};

pub(crate) use self::steps::{AdoptionStep, examine};

/// Inserts wait together with an exclusive lock, so each wait is short and repeated.
const LOCK_ATTEMPTS: u32 = 100;

/// Does the steps that are left, and then what a run does. `progress` sees each step when it begins.
///
/// # Errors
/// If there are obstacles, or at the first step that fails. The steps before it stay done; [`abandon`] takes them back.
pub(crate) async fn adopt(
    options: &PgConnectOptions,
    policy: &Policy,
    lock_timeout: Duration,
    progress: impl Fn(&AdoptionStep),
) -> Result<Report, DbError> {
    let mut connection = postgres::connect(options).await?;
    postgres::acquire_run_lock(&mut connection, &CancellationToken::new()).await?;
    // If this process ends, its statement ends soon and gives the locks back. Not every platform has this.
    let _ = sqlx::query("set client_connection_check_interval = '5s'")
        .execute(&mut connection)
        .await;
    let mut table = examine(&mut connection, policy).await?;
    while !table.is_adopted() {
        let now = postgres::now(&mut connection).await?;
        let mut steps = table.steps(policy, now, lock_timeout);
        if table.deadline.is_some_and(|deadline| deadline <= now) {
            // Inserts fail already. Begin again, so that they go on at once.
            steps = table.steps_back(policy, lock_timeout);
        } else if !table.obstacles.is_empty() {
            return Err(DbError::found(
                format!("adopt {}", policy.table),
                table.obstacles.join("; "),
                "Then run `inboxd adopt` again",
            ));
        }
        postgres::migrate(&mut connection).await?;
        if steps.len() > 1 {
            // The exchange. Partitions that were added while an index was built need one, too.
            steps.retain(|step| step.kind != StepKind::Exchange);
        }
        for step in &steps {
            progress(step);
            apply(&mut connection, policy, step, lock_timeout).await?;
        }
        table = examine(&mut connection, policy).await?;
    }
    connection.close().await.attempt(|| "disconnect".into())?;
    run(options, std::slice::from_ref(policy)).await
}

async fn apply(
    connection: &mut PgConnection,
    policy: &Policy,
    step: &AdoptionStep,
    lock_timeout: Duration,
) -> Result<(), DbError> {
    // Building an index and reading the old rows take as long as they take.
    sqlx::raw_sql("set statement_timeout = 0; set lock_timeout = 0")
        .execute(&mut *connection)
        .await
        .attempt(|| "lift the time limits".into())?;
    let mut attempt = 1;
    loop {
        match try_apply(connection, policy, step).await {
            Err(error) if error.kind() == ErrorKind::Busy && step.kind != StepKind::Online => {
                if attempt == LOCK_ATTEMPTS {
                    return Err(postgres::name_blockers(connection, &policy.table, error).await);
                }
                tokio::time::sleep(lock_timeout * 2).await;
                attempt += 1;
            }
            Err(error) if error.kind() == ErrorKind::Constraint => {
                let hint = match error.sqlstate.as_deref() {
                    Some("23505") => "This message was processed twice: delete one of its rows",
                    _ => "A row has no message_id, or a time in the future: delete or change it",
                };
                return Err(DbError {
                    hint: Some(format!("{hint}. Then run `inboxd adopt` again")),
                    ..error
                });
            }
            result => return result,
        }
    }
}

async fn try_apply(
    connection: &mut PgConnection,
    policy: &Policy,
    step: &AdoptionStep,
) -> Result<(), DbError> {
    let attempt = || step.title.clone();
    let mut statements = step.statements.join(";\n");
    if step.kind == StepKind::Online {
        return sqlx::raw_sql(AssertSqlSafe(statements))
            .execute(connection)
            .await
            .map(|_| ())
            .attempt(attempt);
    }
    // Sent together, so that no round trip prolongs the lock. The transaction that is left for us to commit is empty.
    statements.push_str(";\ncommit and chain");
    let mut transaction = connection.begin().await.attempt(attempt)?;
    if step.kind == StepKind::Exchange {
        guard::forget(&mut transaction, &policy.table).await?;
        guard::prepare(&mut transaction, &policy.table).await?;
        let week = TimeDelta::days(DAYS_UNTIL_DEADLINE);
        guard::search_until(&mut transaction, &policy.table, clock::now() + week).await?;
        // A run may have seen the partitions that the old table takes along.
        postgres::forget_partitions(&mut transaction, &policy.table).await?;
    }
    sqlx::raw_sql(AssertSqlSafe(statements))
        .execute(&mut *transaction)
        .await
        .attempt(attempt)?;
    transaction.commit().await.attempt(attempt)
}

/// How far the build of an index is, such as `building index: scanning table, 43 %`. `None` if none is being built.
pub(crate) async fn index_progress(
    connection: &mut PgConnection,
) -> Result<Option<String>, DbError> {
    let query = "
        select concat_ws(
            ', ', phase, 100 * greatest(blocks_done, tuples_done) / nullif(greatest(blocks_total, tuples_total), 0) || ' %',
            'session ' || nullif(current_locker_pid, 0)
        )
        from pg_stat_progress_create_index join pg_stat_activity using (pid) where application_name = 'inboxd'";
    sqlx::query_scalar(query)
        .fetch_optional(connection)
        .await
        .attempt(|| "look at the progress".into())
}

/// Takes back what an adoption did before its last step. The valid indexes stay.
///
/// # Errors
/// If a statement fails, or if the adoption is complete.
pub(crate) async fn abandon(
    options: &PgConnectOptions,
    policy: &Policy,
    lock_timeout: Duration,
) -> Result<(), DbError> {
    let mut connection = postgres::connect(options).await?;
    // The server may still be executing a statement of the process that was interrupted.
    postgres::acquire_run_lock(&mut connection, &CancellationToken::new()).await?;
    let table = examine(&mut connection, policy).await?;
    if table.is_adopted() {
        return Err(DbError::found(
            format!("abandon the adoption of {}", policy.table),
            "it is complete",
            "`inboxd unmanage` hands the table back",
        ));
    }
    for step in table.steps_back(policy, lock_timeout) {
        apply(&mut connection, policy, &step, lock_timeout).await?;
    }
    Ok(())
}
