//! The control schema `inboxd`, with a module for each table that has its rows and statements.
//! [`Store`] sends those statements.
//!
//! Its rows are untrusted: a name read from them is compared with the catalog, never used in DDL.

pub(crate) mod doubled;
pub(crate) mod events;
pub(crate) mod inboxes;
pub(crate) mod marks;
pub(crate) mod partitions;
pub(crate) mod pause;
pub(crate) mod problems;
pub(crate) mod runs;
pub(crate) mod schema;
pub(crate) mod webhooks;

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use chrono::{DateTime, Utc};
use serde::de::DeserializeOwned;
use serde_json::Value;
use uuid::Uuid;

use self::{inboxes::Postponement, marks::Marks, schema::ControlSchema};
use super::{
    Event, OpenProblem, Part, Pause, Role, RunRecord, Script, Session, Sql, StepRecord, sql,
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Identifier, Inbox, Parent, PartitionRow, QualifiedName, Wraparound},
    inspect::Remembered,
};

/// Access to a complete control schema. Statements run as its owner if possible.
pub(crate) struct Store<'a> {
    session: &'a mut Session,
    role: Role,
    schema_owner: Identifier,
    /// The last migration that the schema has had, or 0 if its comment is lost.
    version: i64,
}

/// Opens the control schema, and executes statements in one transaction.
pub(crate) async fn write(session: &mut Session, statements: Vec<Sql>) -> Result<()> {
    Store::open(session).await?.write(statements).await
}

/// Like [`Store::remembered`], but nothing is remembered while the control schema is missing.
pub(crate) async fn remembered_if_present(session: &mut Session) -> Result<Remembered> {
    match Store::open_if_present(session).await? {
        Some(mut store) => store.remembered().await,
        None => Ok(Remembered::default()),
    }
}

/// Wraps a statement that only keeps a record, so that a full disk does not fail its transaction.
/// That transaction may be how an operator frees the disk.
pub(crate) fn unless_disk_is_full_sql(record: Sql) -> Sql {
    sql!(
        "do $body$ begin
           {record};
         exception when disk_full then
           raise warning 'inboxd has skipped a record in its own tables: %', sqlerrm;
         end $body$",
        record
    )
}

fn not_initialized(message: &str) -> Error {
    Error::new(ErrorKind::NotInitialized, message).with_hint(
        "Run `inboxd init` on this database. To convert an existing table into an inbox, begin \
         with `inboxd adopt --inbox TABLE --dry-run`",
    )
}

impl<'a> Store<'a> {
    /// Checks the control schema. Fails if it is missing, incomplete, or of an unusable version.
    pub(crate) async fn open(session: &'a mut Session) -> Result<Self> {
        let Some(schema) = ControlSchema::read(session).await? else {
            return Err(not_initialized("the schema inboxd does not exist"));
        };
        if !schema.is_complete() {
            return Err(not_initialized("the schema inboxd is incomplete"));
        }
        Ok(Self {
            session,
            role: Role::owner_or_login(&schema.owner),
            schema_owner: schema.owner.name,
            version: schema.version.unwrap_or_default(),
        })
    }

    /// Like [`Self::open`], but `None` if the schema is missing, as before the first `init`.
    pub(crate) async fn open_if_present(session: &'a mut Session) -> Result<Option<Self>> {
        match Self::open(session).await {
            Ok(store) => Ok(Some(store)),
            Err(error) if error.kind == ErrorKind::NotInitialized => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates or completes the control schema, and shares it with the roles of these inboxes. A
    /// new schema belongs to the first inbox's owner.
    pub(crate) async fn install(session: &mut Session, inboxes: &[&Parent]) -> Result<()> {
        if let Some(existing) = ControlSchema::read(session).await? {
            if !existing.is_complete() {
                schema::migrate(session, &existing.owner).await?;
            }
        } else if let Some(first) = inboxes.first() {
            schema::migrate(session, &first.owner).await?;
        }
        Store::open(session).await?.share_with(inboxes).await
    }

    /// The owner of the control schema, if this session can act as it.
    pub(crate) fn owner(&self) -> Option<Identifier> {
        match &self.role {
            Role::Owner(owner) => Some(owner.clone()),
            Role::Login => None,
        }
    }

    /// Grants the roles of these inboxes what they need in the control schema, if this session can.
    pub(crate) async fn share_with(&mut self, inboxes: &[&Parent]) -> Result<()> {
        match self.owner() {
            Some(owner) => self.write(schema::share_sql(&owner, inboxes)).await,
            None => Ok(()),
        }
    }

    /// Runs the migrations that are due, if this session can act as the schema's owner. The
    /// schema is usable without them.
    pub(crate) async fn upgrade(&mut self) -> Result<()> {
        match self.owner() {
            Some(_) => self.write(schema::migrations_sql(self.version)).await,
            None => Ok(()),
        }
    }

    /// Converts the rows of an earlier version. Unlike [`Self::upgrade`], this is allowed during a
    /// pause, and to every role that may write them.
    ///
    /// A failure is only logged. At worst, a backoff then begins again.
    pub(crate) async fn convert_rows(&mut self) {
        if let Err(error) = self.write(schema::conversion_sql(self.version)).await {
            tracing::warn!(%error, "could not convert the rows of the schema inboxd");
        }
    }

    /// Returns events, newest first. A filter by inbox also keeps the database-wide events.
    pub(crate) async fn events(
        &mut self,
        inbox: Option<&QualifiedName>,
        before: Option<i64>,
        limit: u32,
    ) -> Result<Vec<Event>> {
        self.read(events::select_sql(inbox, before, limit)).await
    }

    /// Returns the latest events of all inboxes, newest first.
    pub(crate) async fn latest_events(&mut self, limit: u32) -> Result<Vec<Event>> {
        let any_inbox = None;
        let before_id = None;
        self.read(events::select_sql(any_inbox, before_id, limit))
            .await
    }

    /// Returns, for each inbox, the last time that it was known to refuse all duplicates.
    pub(crate) async fn unique_times(&mut self) -> Result<Vec<(Uuid, DateTime<Utc>)>> {
        self.read_value(inboxes::select_unique_times_sql()).await
    }

    /// Returns since when removals have been waiting for a standby, by the id of their inbox.
    pub(crate) async fn postponements(&mut self) -> Result<HashMap<Uuid, Postponement>> {
        self.read_value(inboxes::select_postponements_sql()).await
    }

    /// Returns the partitions that runs have seen, by the id of their inbox.
    pub(crate) async fn partitions(&mut self) -> Result<HashMap<Uuid, Vec<PartitionRow>>> {
        let rows: Vec<partitions::Row> = self.read(partitions::select_sql()).await?;
        let mut by_inbox: HashMap<Uuid, Vec<PartitionRow>> = HashMap::new();
        for row in rows {
            by_inbox.entry(row.inbox).or_default().push(row.partition);
        }
        Ok(by_inbox)
    }

    /// Returns all that runs have saved about the inboxes and their partitions.
    pub(crate) async fn remembered(&mut self) -> Result<Remembered> {
        let rows: Vec<inboxes::Row> = self.read(inboxes::select_sql()).await?;
        let records = rows.into_iter().filter_map(inboxes::Row::into_record);
        let partitions = self.partitions().await?;
        let counts: Vec<doubled::Row> = self.read(doubled::select_sql()).await?;
        Ok(Remembered {
            records: records.collect(),
            partitions,
            doubled: counts.into_iter().map(|it| (it.id, it.doubled)).collect(),
        })
    }

    /// Returns the pause that is in effect. `None` if there is none, or if it has expired.
    pub(crate) async fn pause(&mut self) -> Result<Option<Pause>> {
        self.read_optional(pause::select_sql()).await
    }

    /// Returns the pause that is in effect, unless it began after the end of this run.
    pub(crate) async fn pause_during_run(&mut self, id: i64) -> Result<Option<Pause>> {
        let follows_pause: bool = self.read_value(runs::follows_pause_sql(id)).await?;
        Ok(self.pause().await?.filter(|_| follows_pause))
    }

    /// Returns when the latest pause has ended, or will end. `None` if none is on record.
    pub(crate) async fn end_of_last_pause(&mut self) -> Result<Option<DateTime<Utc>>> {
        let end: Option<pause::End> = self.read_optional(pause::select_end_sql()).await?;
        Ok(end.map(|end| end.at))
    }

    pub(crate) async fn open_problems(&mut self) -> Result<Vec<OpenProblem>> {
        self.read(problems::select_sql()).await
    }

    pub(crate) async fn marks(&mut self, inbox: &Inbox) -> Result<Marks> {
        let marks = self.read_optional(marks::select_sql(inbox)).await?;
        Ok(marks.unwrap_or_default())
    }

    /// Records the start of a run, and returns its id.
    pub(crate) async fn begin_run(&mut self) -> Result<i64> {
        self.read_value(runs::begin_sql()).await
    }

    /// Records the end of a run, and returns its complete record.
    pub(crate) async fn finish_run(
        &mut self,
        id: i64,
        steps: &[StepRecord],
        error: Option<&Error>,
    ) -> Result<RunRecord> {
        let update = runs::finish_sql(id, steps, error);
        self.session.fetch_one(&self.role, update).await
    }

    pub(crate) async fn find_run(&mut self, id: i64) -> Result<Option<RunRecord>> {
        self.read_optional(runs::select_by_id_sql(id)).await
    }

    pub(crate) async fn last_finished_run(&mut self) -> Result<Option<RunRecord>> {
        self.read_optional(runs::select_last_finished_sql()).await
    }

    /// The latest runs, newest first, without those that had nothing to do.
    pub(crate) async fn latest_runs_with_work(&mut self, limit: u32) -> Result<Vec<RunRecord>> {
        self.read(runs::select_with_work_sql(limit)).await
    }

    /// The server's rate of transactions, or `None` if no run is old enough to measure it.
    pub(crate) async fn wraparound(&mut self) -> Result<Option<Wraparound>> {
        self.read_optional(runs::select_wraparound_sql()).await
    }

    /// Whether any event in the history names this inbox.
    pub(crate) async fn has_events_of(&mut self, inbox: &QualifiedName) -> Result<bool> {
        self.read_value(events::select_exists_sql(inbox)).await
    }

    /// The health status that was last posted to a webhook.
    pub(crate) async fn posted_status(&mut self, id: i32) -> Result<Option<String>> {
        self.read_value(webhooks::select_status_sql(id)).await
    }

    /// Deletes the name of an inbox's only consumer, and returns whether it had one.
    pub(crate) async fn delete_consumer(&mut self, inbox: &QualifiedName) -> Result<bool> {
        let name: Option<String> = self.read_value(inboxes::delete_consumer_sql(inbox)).await?;
        Ok(name.is_some())
    }

    /// Executes statements in one transaction.
    pub(crate) async fn write(&mut self, statements: Vec<Sql>) -> Result<()> {
        if statements.is_empty() {
            return Ok(());
        }
        let script = Script::transaction(self.role.clone(), statements);
        self.session.execute(&script).await
    }

    /// Vacuums the tables that have rows but no visibility map. From PostgreSQL 19 on, reading a
    /// full page creates that map, so on a full disk a run could not read its own records.
    pub(crate) async fn create_visibility_maps(&mut self) -> Result<()> {
        let query = schema::select_without_visibility_map_sql();
        let tables: Vec<QualifiedName> = self.read_value(query).await?;
        if tables.is_empty() {
            return Ok(());
        }
        let vacuum = sql!("vacuum (skip_locked, truncate off) {tables}", tables);
        let script = Script::new(self.role.clone(), vec![Part::Standalone(vacuum)]);
        self.session.execute(&script).await
    }

    /// Tests whether a commit with the default `synchronous_commit` finishes within `limit`. Fails
    /// only if the database is unreachable.
    pub(crate) async fn can_commit(&mut self, limit: Duration) -> Result<bool> {
        // The row lock gives the commit WAL to flush, and blocks nobody. `statement_timeout` ends
        // the wait of a commit only inside a `do` block, and then with a warning, not an error.
        let write = sql!(
            "do $body$ begin
               set local synchronous_commit to default;
               perform from inboxd.runs order by id desc limit 1 for key share skip locked;
               commit;
             end $body$"
        );
        let script = Script::new(self.role.clone(), vec![Part::Standalone(write)])
            .with_timeouts(limit, limit);

        let start = Instant::now();
        match self.session.execute(&script).await {
            Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
            // Only the time counts: a commit that timed out reports success, and a quick error is
            // no evidence that commits are stuck.
            Ok(()) | Err(_) => Ok(start.elapsed() < limit),
        }
    }

    /// Returns a query's rows. Malformed rows are skipped, so that they cannot stop maintenance.
    async fn read<T: DeserializeOwned>(&mut self, query: Sql) -> Result<Vec<T>> {
        let query = sql!(
            "select array(select to_json(row) from ({query}) as row)",
            query
        );
        let rows: Vec<Value> = self.read_value(query).await?;
        Ok(rows
            .into_iter()
            .filter_map(|row| serde_json::from_value(row).ok())
            .collect())
    }

    async fn read_optional<T: DeserializeOwned>(&mut self, query: Sql) -> Result<Option<T>> {
        let mut rows = self.read(query).await?;
        Ok(rows.pop())
    }

    /// Returns the only value of a query. Unlike [`Self::read`], it fails if that is malformed.
    async fn read_value<T: DeserializeOwned>(&mut self, query: Sql) -> Result<T> {
        match self.session.fetch_value(&self.role, query).await {
            Err(error) if error.is_permission_denied() && self.owner().is_none() => {
                let hint = format!(
                    "Connect as the role {}, or as a member of it. To run the service as the \
                     current role, see \"Handing an inbox to another role\" in docs/connecting.md",
                    self.schema_owner
                );
                let cause = "this role may not read inboxd's own tables";
                Err(error.context(cause).with_hint(hint))
            }
            result => result,
        }
    }
}
