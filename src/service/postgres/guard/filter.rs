//! Builds the filter: a table with a 4-byte hash of each message of the closed (past) days.
//!
//! A filter is never updated. The next one is usually a copy, plus the days closed since then.

use serde::de::DeserializeOwned;

use super::Guard;
use crate::clock;
use crate::service::{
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

/// A filter built from scratch gets enough buckets to average at most this many messages in each.
const BUCKET_SIZE: i64 = 128;

/// Above this average per bucket, the filter is rebuilt without the dropped days, and not copied.
const FULL_BUCKET_SIZE: i64 = BUCKET_SIZE * 3 / 2;

/// With fewer buckets, the planner would not use the filter's index. inboxd needs that index's scan
/// counter to count duplicates.
const MIN_BUCKETS: i64 = 1_024;

impl Guard {
    /// Builds and installs the filter. No open transaction may still insert into a closed day.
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
        // Retention counts from this time. Use the later clock, so a slow one cannot shorten it.
        let now = catalog::server_state(session).await?.now.max(clock::now());
        self.state.use_filter(filter, now, oldest);
        statements.extend(self.save());
        self.scan(session, statements).await
    }

    /// Drops outdated filter tables. A table that is locked, as by a dump, is left for next time.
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

    /// Returns the filter's table for a `from` clause, or an empty subquery if there is no filter.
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

    /// Attaches a filter table to the partitioned table that groups all filters, creating that
    /// parent if needed. If a user's table has the parent's name, the filter stays unattached.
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

    fn has_filter_parent(&self) -> bool {
        self.parent.guard_relations().any(|found| {
            found.is_partitioned && found.is_marked() && found.typed_columns().eq(FILTER_COLUMNS)
        })
    }

    fn create_table(&self, name: &QualifiedName, options: Sql) -> Vec<Sql> {
        let column = |(name, kind)| {
            sql!(
                "{name} {kind} not null",
                name = Sql::fixed(name),
                kind = Sql::fixed(kind)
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

    /// Returns the current filter if it is intact and has room for the newly closed messages.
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

    /// Returns a query that counts the messages of closed days that the filter `base` lacks.
    fn count_messages(&self, base: Option<&Filter>) -> Sql {
        sql!(
            "select count(*) from {inbox} where inbox_day >= {from} and inbox_day < {until}",
            inbox = self.parent.name,
            from = first_day_after(base),
            until = self.state.closed_before,
        )
    }

    /// Raises the guard's sequence to the latest day with rows, before the guard trusts it again.
    /// Returns the number of the latest day after the first open day that has rows, or 0.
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

    async fn scan(&self, session: &mut Session, statements: Vec<Sql>) -> Result<()> {
        let script = Script::transaction(Role::owner(&self.parent.owner), statements);
        session
            .execute(&script.with_timeouts(LOCK_TIMEOUT, SCAN_TIMEOUT))
            .await
    }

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
