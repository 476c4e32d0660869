//! The filter: a table with four bytes for each message of the closed days.
//!
//! A filter never changes. Its successor is usually a copy with the days that were closed since.

use serde::de::DeserializeOwned;

use super::Guard;
use crate::{
    clock,
    error::{ErrorKind, Result},
    inbox::{Bound, Filter, MARKER, QualifiedName},
    inspect::{FILTER_COLUMNS, Relation},
    postgres::{
        Role, Script, Session, Sql, ToSql, catalog,
        ddl::{alter, grants, lock_limits, triggers},
        key_sql,
        script::{LOCK_TIMEOUT, SCAN_TIMEOUT},
        sql, sql_file,
    },
};

/// A filter that is built from scratch has between this and half as many messages in each bucket.
const BUCKET_SIZE: i64 = 128;

/// A fuller copy is not made. Building from scratch leaves out the messages of removed days.
const FULL_BUCKET_SIZE: i64 = BUCKET_SIZE * 3 / 2;

/// With fewer, the planner would not use the index, whose scans are our count of duplicates.
const MIN_BUCKETS: i64 = 1_024;

impl Guard {
    /// Builds and installs the filter for the closed days. No transaction may still add to them.
    pub(crate) async fn build_filter(mut self, session: &mut Session, oldest: Bound) -> Result<()> {
        let base = self.filter_to_copy(session).await?;
        let attached = self.parent.attached();
        let filter = Filter {
            attachments: attached.map(Relation::attachment).collect(),
            number: self.free_filter_number(),
            until: self.state.closed_before,
            buckets: match &base {
                Some(base) => base.buckets,
                None => self.count_buckets(session).await?,
            },
            latest_day: match &self.state.filter {
                Some(last) => last.latest_day,
                None => self.recount_latest_day(session).await?,
            },
        };
        let mut statements = self.create_filter(&filter, base.as_ref());
        let table = self.names.filter(filter.number);
        statements.push(triggers::create_on_filter(&self.names, &table));
        statements.extend(self.attach_filter(filter.number));
        // Retention counts from this time, so a clock that is behind must not decide it.
        let now = catalog::server_state(session).await?.now.max(clock::now());
        self.state.use_filter(filter, now, oldest);
        statements.extend(self.save());
        self.scan(session, statements).await
    }

    /// Drops the filters before the current one. One that a dump uses stays until the next time.
    pub(crate) async fn drop_old_filters(&self, session: &mut Session) -> Result<()> {
        let current = self.state.filter.as_ref();
        let current = current.map(|filter| self.names.filter(filter.number));
        let names = self.parent.filters().map(|filter| &filter.name);
        for old in names.filter(|name| Some(*name) != current.as_ref()) {
            let lock_parent = self.has_filter_parent().then(|| {
                let parent = self.names.filter_parent();
                sql!(
                    "lock table only {parent} in access exclusive mode nowait",
                    parent
                )
            });
            let drop = lock_parent.into_iter().chain(lock_limits::drop_table(old));
            match session.execute_as(&self.parent.owner, drop.collect()).await {
                Err(error) if error.kind != ErrorKind::Busy => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// The table of a filter, or a query without rows.
    pub(crate) fn filter_source(&self, filter: Option<&Filter>) -> Sql {
        match filter {
            Some(filter) => self.names.filter(filter.number).to_sql(),
            None => sql!("(select 0 as bucket, null::pg_catalog.bytea as fingerprints limit 0)"),
        }
    }

    fn create_filter(&self, new: &Filter, base: Option<&Filter>) -> Vec<Sql> {
        let filter = self.names.filter(new.number);
        // A filter has no dead rows and is dropped in two days, so a vacuum gains nothing.
        let options = sql!("with (autovacuum_vacuum_insert_threshold = -1)");
        let fill = vec![
            sql!(
                "alter table {filter} alter fingerprints set storage plain,
                 alter number set default {number}",
                filter,
                number = new.number,
            ),
            sql!(
                sql_file!("guard/filter"),
                filter,
                base = self.filter_source(base),
                inbox = self.parent.name,
                hash = key_sql::hash(
                    &self.key,
                    &key_sql::fields(&self.key, "stored"),
                    self.state.seed
                ),
                last_bucket = new.buckets - 1,
                from = first_day_after(base),
                until = new.until,
            ),
        ];
        [self.create_table(&filter, options), fill].concat()
    }

    /// Makes a filter a partition of their parent, which is created with the first one. If the
    /// user has a table of that name, the filter stays on its own.
    fn attach_filter(&self, number: u32) -> Vec<Sql> {
        let parent = self.names.filter_parent();
        let mut statements = Vec::new();
        if self.parent.guard_relation(&parent).is_none() {
            statements = self.create_table(&parent, sql!("partition by list (number)"));
        } else if !self.has_filter_parent() {
            return statements;
        }
        statements.push(sql!(
            "alter table {parent} attach partition {filter} for values in ({number})",
            parent,
            filter = self.names.filter(number),
            number,
        ));
        statements
    }

    /// Whether the parent of the filters exists, and is as we have made it.
    fn has_filter_parent(&self) -> bool {
        self.parent.guard_relations().any(|found| {
            found.is_partitioned && found.is_marked() && found.typed_columns().eq(FILTER_COLUMNS)
        })
    }

    /// A filter, or the parent of the filters.
    fn create_table(&self, name: &QualifiedName, options: Sql) -> Vec<Sql> {
        let column = |(name, kind)| {
            sql!(
                "{name} {kind} not null",
                name = sql!(name),
                kind = sql!(kind)
            )
        };
        let columns = Vec::from(FILTER_COLUMNS.map(column));
        let comment = format!("{MARKER}: the fingerprints of past messages");
        let mut statements = vec![
            sql!(
                "create table {name} ({columns}) {options}",
                name,
                columns,
                options
            ),
            sql!("comment on table {name} is {comment}", name, comment),
        ];
        let is_protected = self.parent.has_row_security;
        statements.extend(is_protected.then(|| alter::row_security(name, true)));
        statements.extend(grants::restrict(&self.parent, vec![name]));
        statements
    }

    fn free_filter_number(&self) -> u32 {
        let table = |number: &u32| self.parent.guard_relation(&self.names.filter(*number));
        let last = self.state.filter.as_ref().map_or(0, |filter| filter.number);
        (last + 1..).find(|n| table(n).is_none()).unwrap_or(0)
    }

    /// The last filter, if it is whole and has room for the messages since.
    async fn filter_to_copy(&self, session: &mut Session) -> Result<Option<Filter>> {
        let Some(last) = &self.state.filter else {
            return Ok(None);
        };
        let filter = self.names.filter(last.number);
        if self.parent.partitions.iter().any(|day| last.misses(day))
            || self.parent.filters().all(|found| found.name != filter)
        {
            return Ok(None);
        }
        let query = sql!(
            "select count(*) = {buckets} and sum(octet_length(fingerprints)) / 4 + ({new}) <= {room}
             from {filter}",
            buckets = last.buckets,
            room = last.buckets * FULL_BUCKET_SIZE,
            new = self.count_messages(Some(last)),
            filter,
        );
        let has_room: bool = self.scan_value(session, query).await?;
        Ok(has_room.then(|| last.clone()))
    }

    async fn count_buckets(&self, session: &mut Session) -> Result<i64> {
        let messages: i64 = self.scan_value(session, self.count_messages(None)).await?;
        let buckets = (messages / BUCKET_SIZE + 1).max(MIN_BUCKETS);
        Ok(buckets.unsigned_abs().next_power_of_two().cast_signed())
    }

    /// Counts the closed messages that `base` does not have.
    fn count_messages(&self, base: Option<&Filter>) -> Sql {
        sql!(
            "select count(*) from {inbox} where inbox_day >= {from} and inbox_day < {until}",
            inbox = self.parent.name,
            from = first_day_after(base),
            until = self.state.closed_before,
        )
    }

    /// The end of a reset: the sequence covers all rows before the guard relies on it again.
    /// Returns the latest day after the first open one that has rows, or 0.
    async fn recount_latest_day(&self, session: &mut Session) -> Result<i64> {
        self.scan(session, vec![self.raise_latest_day()]).await?;
        let query = sql!(
            "select coalesce(max(inbox_day) - date 'epoch', 0)
             from {inbox} where inbox_day >= {closed_before} + 1",
            inbox = self.parent.name,
            closed_before = self.state.closed_before,
        );
        self.scan_value(session, query).await
    }

    /// Executes statements that read whole days.
    async fn scan(&self, session: &mut Session, statements: Vec<Sql>) -> Result<()> {
        let script = Script::transaction(Role::owner(&self.parent.owner), statements);
        session
            .execute(&script.with_timeouts(LOCK_TIMEOUT, SCAN_TIMEOUT))
            .await
    }

    /// Returns the one value of a query that reads whole days.
    async fn scan_value<T: DeserializeOwned>(
        &self,
        session: &mut Session,
        query: Sql,
    ) -> Result<T> {
        let (role, query) = (
            Role::owner(&self.parent.owner),
            sql!("select to_json(({query}))", query),
        );
        session.fetch_json(&role, query, SCAN_TIMEOUT).await
    }
}

fn first_day_after(filter: Option<&Filter>) -> Sql {
    filter.map_or(sql!("'-infinity'"), |filter| filter.until.to_sql())
}
