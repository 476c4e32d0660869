//! What separates a table in use from an inbox, and the steps that remain: pure but for [`examine`].

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde::Serialize;
use sqlx::{Connection, FromRow, PgConnection, types::Json};
use uuid::Uuid;

use crate::{
    clock,
    inbox::{Day, OnExpiry, PartitionBy, Policy, Range, TableName, quote},
    postgres::{self, Attempt, DbError, ErrorKind, MARKER, guard},
};

/// The old table takes rows up to this many days from now. Then inserts fail, unless the adoption is complete.
pub(super) const DAYS_UNTIL_DEADLINE: i64 = 7;

/// Building an index on a table of this many bytes takes about a second, and reading it takes less.
const BYTES_PER_SECOND: i64 = 50_000_000;

/// A table in use, and what separates it from an inbox.
#[derive(Debug, FromRow)]
pub(crate) struct Adoptable {
    owner: String,
    bytes: i64,
    guarded: bool,
    managed: bool,
    /// The name that the table gets as a partition.
    old_name: String,
    /// Its own partitions that are named as a run names those that it creates.
    names_like_ours: Vec<String>,
    /// What gives its comment, its privileges and its sequences to the new table.
    belongings: Vec<String>,
    invalid_indexes: Vec<String>,
    /// Each with its partition and its kind.
    missing_indexes: Json<Vec<(String, String)>>,
    has_optional_columns: bool,
    /// What makes inserts that leave out such a column succeed.
    missing_defaults: Vec<String>,
    covered_until: Option<DateTime<Utc>>,
    /// What must be changed by hand before, each with its remedy.
    pub(crate) obstacles: Vec<String>,
    /// When inserts begin to fail, unless the adoption is complete. `None` before it begins.
    pub(crate) deadline: Option<DateTime<Utc>>,
    validated: bool,
}

/// One step of an adoption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct AdoptionStep {
    /// What it does.
    pub(crate) title: String,
    /// What inserts notice of it, with its lock.
    pub(crate) effect: String,
    /// Its statements, in one transaction if they are several.
    pub(crate) statements: Vec<String>,
    #[serde(skip)]
    pub(super) kind: StepKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StepKind {
    /// Inserts notice nothing.
    Online,
    /// Inserts wait while it waits for its lock.
    Exclusive,
    /// Exclusive, and the guard is created in the same transaction.
    Exchange,
}

/// Reads what separates a table from an inbox.
///
/// # Errors
/// If there is no such table, or the server does not answer.
pub(crate) async fn examine(
    connection: &mut PgConnection,
    policy: &Policy,
) -> Result<Adoptable, DbError> {
    let attempt = || format!("examine {}", policy.table);
    let mut table: Adoptable = sqlx::query_as(include_str!("../../../sql/adoptable.sql"))
        .bind(policy.table.to_string())
        .fetch_optional(&mut *connection)
        .await
        .attempt(attempt)?
        .ok_or_else(|| {
            DbError::found(
                attempt(),
                "there is no such table",
                "`inboxd init` creates a new inbox",
            )
        })?;
    if policy.partition_by == PartitionBy::MessageId {
        table
            .obstacles
            .push("it can only be partitioned by processed_at: change partition_by".into());
    }
    if table.deadline.is_some() {
        return Ok(table); // The rest was checked before the adoption began.
    }
    let tomorrow_ends = Day::containing(clock::now()).plus(1).end();
    if table.covered_until.is_some_and(|end| end < tomorrow_ends) {
        table
            .obstacles
            .push("its partitions end soon: create those of today and tomorrow".into());
    }
    if table.obstacles.is_empty() && !table.guarded {
        table
            .obstacles
            .extend(try_first_row(connection, policy).await?);
    }
    Ok(table)
}

/// Tries the row that every partition of an inbox has. Returns what is in the way.
async fn try_first_row(
    connection: &mut PgConnection,
    policy: &Policy,
) -> Result<Option<String>, DbError> {
    let attempt = || format!("try a row in {}", policy.table);
    let mut transaction = connection.begin().await.attempt(attempt)?;
    let result = postgres::probe(
        &mut transaction,
        policy,
        Range {
            from: None,
            to: None,
        },
    )
    .await;
    transaction.rollback().await.attempt(attempt)?;
    match result {
        Err(error) if error.kind() == ErrorKind::Constraint => Ok(Some(format!(
            "it must accept a row with the topic 'inboxd': {}",
            error.reason()
        ))),
        result => result.map(|()| None),
    }
}

impl Adoptable {
    /// Whether it is an inbox already. One that was handed back is guarded, but has no partition of ours.
    pub(super) fn is_adopted(&self) -> bool {
        self.guarded && self.managed
    }

    /// The steps that are still to be done, in their order. None if it is an inbox already.
    ///
    /// 1. An index on `message_id` alone on every partition. On those that take rows it is unique: it is what refuses duplicates.
    /// 2. A constraint that keeps rows below a midnight a week ahead. It spares the last step a scan.
    /// 3. The exchange: the old table becomes the first partition of a new one, which has its name and its guard.
    ///
    /// Inserts wait for `lock_timeout` at a time.
    pub(crate) fn steps(
        &self,
        policy: &Policy,
        now: DateTime<Utc>,
        lock_timeout: Duration,
    ) -> Vec<AdoptionStep> {
        if self.is_adopted() {
            return Vec::new();
        }
        let table = &policy.table;
        let exclusive = |kind, title, statements| {
            AdoptionStep::exclusive(kind, title, table, lock_timeout, statements)
        };
        let mut steps = self.drop_interrupted_indexes();
        for (part, kind) in &self.missing_indexes.0 {
            let statement = format!("create {kind} concurrently on {part} (message_id)");
            steps.push(self.online(format!("find messages in {part} by an index"), statement));
        }
        let week = Day::containing(now).plus(DAYS_UNTIL_DEADLINE);
        let last = self
            .covered_until
            .map_or(week, |end| Day::containing(end).min(week));
        let deadline = self.deadline.unwrap_or(last.start());
        if self.deadline.is_none() {
            let constraint = format!(
                "add constraint inboxd_adopt check (message_id is not null and topic is not null \
                 and processed_at is not null and processed_at < '{}') not valid",
                deadline.to_rfc3339()
            );
            let changes = [self.missing_defaults.as_slice(), &[constraint]].concat();
            let title = format!(
                "refuse rows without a topic or a time, and from {} on all rows, until the adoption is complete",
                deadline.format("%F")
            );
            let mut statements = vec![format!("alter table {table} {}", changes.join(", "))];
            if self.guarded {
                // The guard creates these rows again where it needs them.
                statements.push(format!(
                    "delete from {table} where message_id = '{}' and processed_at >= '{}'",
                    Uuid::max(),
                    deadline.to_rfc3339()
                ));
            }
            steps.push(exclusive(StepKind::Exclusive, title, statements));
        }
        if !self.validated {
            if self.has_optional_columns {
                let name = table.to_string();
                let fill = include_str!("../../../sql/fill_missing.sql")
                    .replace("{table}", &name)
                    .replace("{name}", &name.replace('\'', "''"));
                steps.push(AdoptionStep {
                    effect: "those of the same messages wait for a moment".into(),
                    ..self.online("fill in missing times and topics".into(), fill)
                });
            }
            let statement = format!("alter table {table} validate constraint inboxd_adopt");
            steps.push(self.online("check the old rows".into(), statement));
        }
        let fate = match policy.on_expiry {
            OnExpiry::Drop => "dropped",
            OnExpiry::Keep => "detached",
        };
        let expiry = (deadline + policy.retention + policy.removal_delay).format("%F");
        let title = format!(
            "make {table} an inbox; the old table becomes its first partition, which is {fate} with all its rows on {expiry}"
        );
        steps.push(exclusive(
            StepKind::Exchange,
            title,
            self.exchange(policy, deadline),
        ));
        steps
    }

    /// The steps that take an interrupted adoption back.
    pub(super) fn steps_back(&self, policy: &Policy, lock_timeout: Duration) -> Vec<AdoptionStep> {
        let table = &policy.table;
        let mut steps = self.drop_interrupted_indexes();
        if self.deadline.is_some() {
            let statement = format!("alter table {table} drop constraint inboxd_adopt");
            let title = "accept rows of all days again".into();
            steps.push(AdoptionStep::exclusive(
                StepKind::Exclusive,
                title,
                table,
                lock_timeout,
                vec![statement],
            ));
        }
        steps
    }

    fn drop_interrupted_indexes(&self) -> Vec<AdoptionStep> {
        let drop = |index| {
            let title = format!("drop {index}, whose build was interrupted");
            self.online(title, format!("drop index concurrently {index}"))
        };
        self.invalid_indexes.iter().map(drop).collect()
    }

    fn online(&self, title: String, statement: String) -> AdoptionStep {
        let seconds = self.bytes / BYTES_PER_SECOND + 1;
        AdoptionStep {
            title,
            effect: format!("none (share update exclusive lock), for up to {seconds} s"),
            statements: vec![statement],
            kind: StepKind::Online,
        }
    }

    fn exchange(&self, policy: &Policy, deadline: DateTime<Utc>) -> Vec<String> {
        let table = &policy.table;
        let old = table.sibling(&self.old_name);
        let (from, to) = Range {
            from: None,
            to: Some(deadline),
        }
        .literals(policy.partition_by);
        let mut statements = vec![
            // The scan for nulls is spared, too, since the constraint is valid.
            format!(
                "alter table {table} alter column message_id set not null, alter column topic set not null, \
                 alter column processed_at set not null"
            ),
            format!("alter table {table} rename to {}", quote(&self.old_name)),
            format!(
                "create table {table} (like {old} including defaults including constraints including generated \
                 including storage including comments) partition by range (processed_at)"
            ),
            format!("alter table {table} drop constraint inboxd_adopt"),
            format!("alter table {table} alter column processed_at set default clock_timestamp()"),
            format!("alter table {table} owner to {}", quote(&self.owner)),
            format!(
                "alter table {table} attach partition {old} for values from ({from}) to ({to})"
            ),
            format!("alter table {old} drop constraint inboxd_adopt"),
            format!("comment on table {old} is '{MARKER}'"),
        ];
        let first_of_ours = table.partition(Day::containing(deadline));
        for name in self
            .names_like_ours
            .iter()
            .filter(|name| **name >= first_of_ours)
        {
            let new_name = format!("{}{}", self.old_name, &name[table.table().len()..]);
            statements.push(format!(
                "alter table {} rename to {}",
                table.sibling(name),
                quote(&new_name)
            ));
        }
        if self.guarded {
            statements.push(format!("drop trigger inboxd_guard on {old}"));
        }
        statements.push(guard::trigger(table));
        statements.extend(self.belongings.iter().cloned());
        statements
    }
}

impl AdoptionStep {
    /// A step that needs the table for itself, for a moment.
    fn exclusive(
        kind: StepKind,
        title: String,
        table: &TableName,
        timeout: Duration,
        statements: Vec<String>,
    ) -> Self {
        let timeout = timeout.as_millis().max(1); // 0 would be no limit
        let statements = vec![
            // This waits for a vacuum or an index build, without blocking inserts.
            format!("lock table {table} in share update exclusive mode"),
            // Consumers would wait until the disk and the replicas have answered. Their own commits do that, too.
            "set local synchronous_commit = off".into(),
            // One statement, so that this limits how long inserts wait in all.
            format!("set local statement_timeout = {timeout}"),
            format!(
                "do $inboxd$ begin\n    lock table {table} in access exclusive mode;\n    {};\nend $inboxd$",
                statements.join(";\n    ")
            ),
        ];
        Self {
            title,
            effect: format!(
                "they wait for its access exclusive lock, up to {timeout} ms at a time"
            ),
            statements,
            kind,
        }
    }
}
