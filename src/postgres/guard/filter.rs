//! The filter: a table with four bytes for each message of the closed days.
//!
//! A filter never changes. Its successor is usually a copy with the days that were closed since.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::Guard;
use crate::{
    inbox::{Bound, Filter, MARKER, QualifiedName},
    postgres::{DbError, ErrorKind, Script, Session, Sql, ddl, privileges, sql, sql_file},
};

/// A filter that is built from scratch has between this and half as many messages in each bucket.
const BUCKET_SIZE: i64 = 128;

/// A fuller copy is not made. Building from scratch leaves out the messages of removed days.
const FULL_BUCKET_SIZE: i64 = BUCKET_SIZE * 3 / 2;

const BUILD_TIMEOUT: Duration = Duration::from_secs(15 * 60);

impl Guard {
    /// Builds and installs the filter for all messages before an instant. Nothing may add one.
    pub(super) async fn build_filter(
        mut self,
        session: &mut Session,
        until: DateTime<Utc>,
    ) -> Result<(), DbError> {
        let last = self.state.filter.clone();
        let number = self.free_filter_number(session).await?;
        let (base, from, buckets) = if self.can_copy_filter(session, until).await? {
            (last.number, last.until, last.buckets)
        } else {
            // The new filter is its own empty base.
            (
                number,
                Bound::Min,
                self.count_buckets(session, until).await?,
            )
        };
        let mut statements = self.create_filter(number);
        statements.push(sql!(
            sql_file!("templates/filter"),
            filter = self.filter(number),
            base = self.filter(base),
            inbox = self.table.name,
            seed = self.state.seed,
            last_bucket = buckets - 1,
            from,
            until,
        ));
        let attached = self
            .table
            .partitions
            .iter()
            .filter(|day| !day.is_detach_pending);
        let attachments = attached.map(|day| day.attachment.clone()).collect();
        let filter = Filter {
            number,
            buckets,
            until: Bound::At(until),
            attachments,
        };
        statements.extend(
            self.save(
                self.state
                    .clone()
                    .use_filter(filter, &self.table.partitions),
            ),
        );
        let script = Script::transaction(self.role(), statements);
        session
            .execute(&Script {
                statement_timeout: BUILD_TIMEOUT,
                ..script
            })
            .await
    }

    /// Drops the filters before the current one. One that a dump uses stays until the next time.
    pub(super) async fn drop_old_filters(&self, session: &mut Session) -> Result<(), DbError> {
        let current = self.filter(self.state.filter.number);
        for old in self.filters().into_iter().filter(|name| **name != current) {
            match session
                .execute(&Script::transaction(self.role(), ddl::drop_table(old)))
                .await
            {
                Err(error) if error.kind != ErrorKind::Busy => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn create_filter(&self, number: u32) -> Vec<Sql> {
        let filter = self.filter(number);
        let comment = format!("{MARKER}: the fingerprints of past messages");
        let create = vec![
            sql!(
                "create table {filter} (bucket bigint not null, fingerprints bytea not null)",
                filter
            ),
            sql!(
                "alter table {filter} alter fingerprints set storage plain",
                filter
            ),
            sql!("comment on table {filter} is {comment}", filter, comment),
        ];
        [
            create,
            privileges::restrict(&self.table, vec![&filter], Vec::new()),
        ]
        .concat()
    }

    /// The first number from the current one on whose name is free.
    pub(super) async fn free_filter_number(&self, session: &mut Session) -> Result<u32, DbError> {
        let mut number = self.state.filter.number;
        loop {
            let name = self.filter(number).quoted();
            let is_free = sql!(
                "select to_regclass({name}) is null and to_regtype({name}) is null",
                name
            );
            if session.fetch_value(&self.role(), is_free).await? {
                return Ok(number);
            }
            number += 1;
        }
    }

    fn filters(&self) -> Vec<&QualifiedName> {
        let relations = self.table.guard.iter().flat_map(|guard| &guard.relations);
        let ours =
            relations.filter(|table| table.is_marked() && table.owner == self.table.owner.name);
        ours.map(|table| &table.name)
            .filter(|name| **name != self.sequence())
            .collect()
    }

    /// Whether the last filter is whole, and has room for the messages since.
    async fn can_copy_filter(
        &self,
        session: &mut Session,
        until: DateTime<Utc>,
    ) -> Result<bool, DbError> {
        let last = &self.state.filter;
        let filter = self.filter(last.number);
        if !last.is_complete(&self.table.partitions) || !self.filters().contains(&&filter) {
            return Ok(false);
        }
        let query = sql!(
            "select to_json(
               count(*) = {buckets} and sum(octet_length(fingerprints)) / 4 + ({new}) <= {room}
             ) from {filter}",
            buckets = last.buckets,
            room = last.buckets * FULL_BUCKET_SIZE,
            new = self.count_messages(last.until, until),
            filter,
        );
        session.fetch_json(&self.role(), query, BUILD_TIMEOUT).await
    }

    async fn count_buckets(
        &self,
        session: &mut Session,
        until: DateTime<Utc>,
    ) -> Result<i64, DbError> {
        let query = sql!(
            "select to_json(({count}))",
            count = self.count_messages(Bound::Min, until)
        );
        let messages: i64 = session
            .fetch_json(&self.role(), query, BUILD_TIMEOUT)
            .await?;
        Ok((messages / BUCKET_SIZE + 1)
            .unsigned_abs()
            .next_power_of_two()
            .cast_signed())
    }

    fn count_messages(&self, from: Bound, until: DateTime<Utc>) -> Sql {
        sql!(
            "select count(*) from {inbox} where processed_at >= {from} and processed_at < {until}",
            inbox = self.table.name,
            from,
            until,
        )
    }
}
