//! The statements that change partitions, as text: a run executes them, and `inboxd plan --sql` prints them.
//!
//! None of them makes an insert wait longer than milliseconds. `create table … partition of`, `drop table` of an attached
//! partition and a plain `detach` would: they queue for an exclusive lock on the parent, and every insert queues behind them.

use std::{fmt, time::Duration};

use chrono::{DateTime, Utc};
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use uuid::Uuid;

use super::error::{Attempt, DbError};
use crate::{
    inbox::{InboxState, PartitionBy, Policy, Range, first_uuid},
    plan::{Action, Step},
};

/// The comment that makes a table ours.
pub(crate) const MARKER: &str = "Managed by inboxd";

/// A step's statements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Script {
    /// The statements, in their order, without semicolons.
    pub(crate) statements: Vec<String>,
    /// Whether they are one transaction. A concurrent detach refuses to run in one.
    pub(crate) transaction: bool,
    /// The longest time that a statement waits for a lock.
    pub(crate) lock_wait: Duration,
}

/// Longer than most business transactions. A statement that waits for this lock does not block inserts.
pub(crate) const LOCK_WAIT: Duration = Duration::from_secs(2);

/// For a lock that others queue behind: on a table that a foreign key of the inbox references, on a default partition, and on an
/// inbox that Citus has distributed.
const SHORT_LOCK_WAIT: Duration = Duration::from_millis(100);

/// The statements of a step. A [`Action::Reopen`] or [`Action::Filter`] is the guard's work and has none here.
pub(crate) fn script(step: &Step, state: &InboxState, policy: &Policy) -> Script {
    let (inbox, partition) = (&step.inbox, &step.partition);
    let is_distributed = state
        .parent
        .as_ref()
        .is_some_and(|parent| parent.distributed);
    let statements = match step.action {
        Action::Create => {
            let mut statements = create(step, state, policy);
            statements.extend(attach(step, policy));
            statements
        }
        Action::Attach => attach(step, policy),
        Action::Finalize => vec![format!(
            "alter table {inbox} detach partition {partition} finalize"
        )],
        Action::Detach => vec![
            // From now on the table may be dropped, also by a later run.
            format!(
                "update inboxd.partitions set removing = true where inbox = {} and name = {}",
                quote_text(&inbox.to_string()),
                quote_text(partition)
            ),
            // Citus refuses a concurrent detach of a distributed table.
            format!(
                "alter table {inbox} detach partition {partition}{}",
                if is_distributed { "" } else { " concurrently" }
            ),
        ],
        Action::Drop => vec![format!("drop table {partition}")],
        Action::Release => vec![format!("comment on table {partition} is null")],
        Action::Reopen | Action::Filter => Vec::new(),
    };
    let has_references = state
        .parent
        .as_ref()
        .is_some_and(|parent| !parent.references.is_empty());
    let has_default = state.attached().any(|partition| partition.range.is_none());
    Script {
        statements,
        transaction: matches!(step.action, Action::Create | Action::Attach),
        lock_wait: if has_references || has_default || is_distributed {
            SHORT_LOCK_WAIT
        } else {
            LOCK_WAIT
        },
    }
}

/// The statements of a step for a person. There are none if only a run can do it, because the guard changes with it.
pub(crate) fn script_by_hand(step: &Step, state: &InboxState, policy: &Policy) -> Script {
    let mut script = script(step, state, policy);
    if matches!(step.action, Action::Create | Action::Attach) && state.guard.hides(step.range) {
        script.statements.clear();
    }
    script
}

fn quote_text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The script as `psql` takes it.
impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "set lock_timeout = {};", self.lock_wait.as_millis())?;
        let (begin, commit) = if self.transaction {
            ("begin;\n", "commit;\n")
        } else {
            ("", "")
        };
        write!(f, "{begin}{};\n{commit}", self.statements.join(";\n"))
    }
}

/// Executes a script.
///
/// # Errors
/// At the first statement that fails; what a transaction did before it is rolled back.
pub(crate) async fn execute(connection: &mut PgConnection, script: &Script) -> Result<(), DbError> {
    sqlx::query("select set_config('lock_timeout', $1, false)")
        .bind(script.lock_wait.as_millis().to_string())
        .execute(&mut *connection)
        .await
        .attempt(|| "limit the wait for locks".into())?;
    if !script.transaction {
        return execute_each(connection, &script.statements).await;
    }
    let mut transaction = connection.begin().await.attempt(|| "begin".into())?;
    execute_each(&mut transaction, &script.statements).await?;
    transaction.commit().await.attempt(|| "commit".into())
}

async fn execute_each(connection: &mut PgConnection, statements: &[String]) -> Result<(), DbError> {
    for statement in statements {
        sqlx::raw_sql(AssertSqlSafe(statement.clone()))
            .execute(&mut *connection)
            .await
            .attempt(|| statement.clone())?;
    }
    Ok(())
}

/// The row that every partition holds. The guard turns each duplicate into a conflict with it: see `sql/guard.sql`.
fn first_row(policy: &Policy, from: DateTime<Utc>) -> Uuid {
    match policy.partition_by {
        PartitionBy::ProcessedAt => Uuid::max(),
        PartitionBy::MessageId => first_uuid(from),
    }
}

/// A test insert of the row that the current partition already contains. It changes nothing if it succeeds.
///
/// # Errors
/// If inserts fail or wait for a lock. If the row breaks a rule of the table, that proves nothing: see [`ErrorKind::Constraint`].
///
/// [`ErrorKind::Constraint`]: super::ErrorKind::Constraint
pub(crate) async fn probe(
    connection: &mut PgConnection,
    policy: &Policy,
    partition: Range,
) -> Result<(), DbError> {
    let inbox = &policy.table;
    let statement = format!(
        "insert into {inbox} (message_id, topic) values ($1, 'inboxd') on conflict do nothing"
    );
    sqlx::query(AssertSqlSafe(statement))
        .bind(first_row(policy, partition.from.unwrap_or_default()))
        .execute(connection)
        .await
        .attempt(|| format!("insert into {inbox}"))?;
    Ok(())
}

/// A table like the inbox, with the key and the row that make it deduplicate.
fn create(step: &Step, state: &InboxState, policy: &Policy) -> Vec<String> {
    let (inbox, partition) = (&step.inbox, &step.partition);
    let owner = state
        .parent
        .as_ref()
        .map(|parent| parent.owner.as_str())
        .unwrap_or_default();
    let from = step.range.from.unwrap_or_default();
    let first_row = first_row(policy, from);
    vec![
        // The table lives for days and is dropped whole: a vacuum after inserts gains nothing, and one that cuts the file's end
        // makes inserts wait.
        format!(
            "create table {partition} (like {inbox} including defaults including constraints including generated \
             including storage) with (autovacuum_vacuum_insert_threshold = -1, vacuum_truncate = false)"
        ),
        format!(
            "alter table {partition} owner to {}",
            crate::inbox::quote(owner)
        ),
        format!("alter table {partition} add primary key (message_id)"),
        format!(
            "insert into {partition} (message_id, topic, processed_at) values ('{first_row}', 'inboxd', '{}')",
            from.to_rfc3339()
        ),
        format!("comment on table {partition} is '{MARKER}'"),
    ]
}

/// Attaches a table. A check constraint that matches the bounds spares the scan under the lock.
fn attach(step: &Step, policy: &Policy) -> Vec<String> {
    let (inbox, partition) = (&step.inbox, &step.partition);
    let (from, to) = step.range.literals(policy.partition_by);
    vec![
        format!(
            "alter table {partition} add constraint inboxd_bounds check ({})",
            within(step.range, policy)
        ),
        format!(
            "alter table {inbox} attach partition {partition} for values from ({from}) to ({to})"
        ),
        format!("alter table {partition} drop constraint inboxd_bounds"),
    ]
}

fn within(range: Range, policy: &Policy) -> String {
    let column = policy.partition_by.column();
    let (from, to) = range.literals(policy.partition_by);
    let mut conditions = vec![format!("{column} is not null")];
    conditions.extend(range.from.map(|_| format!("{column} >= {from}")));
    conditions.extend(range.to.map(|_| format!("{column} < {to}")));
    conditions.join(" and ")
}
