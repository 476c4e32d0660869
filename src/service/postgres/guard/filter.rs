//! Builds the duplicate filter, which `inbox/filter.rs` describes.
//!
//! A filter is never updated. There is one operation: the next filter is a copy of the current one
//! without the segments whose partitions are gone, plus the next closed partitions. A rebuild
//! begins without a filter, and repeats that operation if the partitions are too large for one
//! step.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use serde::de::DeserializeOwned;

use super::{Guard, keep_day_function_public_sql, segment_sql};
use crate::service::{
    error::Result,
    inbox::{
        Day, Filter, FilterPlanner, GuardState, Inbox, MARKER, NextFilter, ObjectNames, Parent,
        PendingSegment, QualifiedName, Relation, Segment,
    },
    inspect::FILTER_COLUMNS,
    postgres::{
        Role, Script, Session, Sql, ToSql,
        catalog::statistics,
        ddl::{alter, grants, lock_limits, triggers},
        key_sql, scan_limit,
        script::LOCK_TIMEOUT,
        sql, sql_file,
    },
};

/// The pending messages are estimated from about this much of their partitions. That is a thousand
/// pages, so the total is right to within a few percent. Each page is a random read, and a sample
/// of 64 MB took 50 seconds on a saturated disk.
const SAMPLE_BYTES: u64 = 8_000_000;

/// Builds and installs the next filter, which may not cover all closed partitions yet. No open
/// transaction may still insert into a closed partition.
pub(crate) async fn build_next(session: &mut Session, inbox: &Inbox) -> Result<()> {
    // Load the guard now, because somebody may have attached a partition since the run looked.
    let mut guard = Guard::load(session, inbox.name()).await?;
    let scanner = Scanner::of(session, &guard.parent).await?;
    // There is no filter to copy at the start of a rebuild.
    let base = filter_to_copy(&guard).cloned();
    let from = base.as_ref().map(|base| base.until);

    let planner = read_planner(session, inbox, &guard).await?;
    let segments = planner.pending_segments(base.as_ref());
    let pending = measure(session, &scanner, &guard, from, segments).await?;
    let next = planner.next(base.as_ref(), &pending);
    let latest_day = match &base {
        Some(base) => base.latest_day,
        None => {
            // The guard trusts its sequence as soon as it has any filter, so correct that first.
            let raise = guard.raise_latest_day_sql();
            scanner.execute(session, vec![raise]).await?;
            latest_future_day(session, &scanner, &guard).await?
        }
    };

    let number = next_free_number(&guard);
    let table = guard.names.filter(number);
    let mut statements = create_and_fill_sql(&guard, number, base.as_ref(), &next, from);
    statements.push(triggers::create_on_filter_sql(&guard.names, &table));
    statements.extend(attach_sql(&guard, number));

    guard.state.use_filter(Filter {
        number,
        buckets: next.buckets,
        until: next.until,
        table_version: Some(guard.parent.table_version.clone()),
        latest_day,
        segments: next.segments,
        missing_buckets: base.map_or(0, |base| base.missing_buckets),
    });
    statements.extend(guard.save_sql());
    scanner.execute(session, statements).await?;

    // The filter is in use already, so a failure here must not make the step fail.
    if let Err(error) = count_missing_buckets(session, &scanner, &mut guard, &table).await {
        tracing::debug!(%error, %table, "could not read the new duplicate filter");
    }
    Ok(())
}

/// Returns the current filter, unless it is damaged or was restored.
fn filter_to_copy(guard: &Guard) -> Option<&Filter> {
    let current = guard.state.filter.as_ref()?;
    let parent = &guard.parent;
    let name = guard.names.filter(current.number);
    let table = parent.filters().find(|table| table.name == name)?;

    // Without its index, the copy would scan the whole table for each bucket.
    let is_damaged =
        table.index_count == 0 || table.marker().is_some_and(|marker| marker.is_damaged);
    (!is_damaged && !current.is_restored(&parent.table_version)).then_some(current)
}

/// Finds the partitions that exist now. `inbox` knows the detached ones, but it still lists those
/// that this run has dropped.
async fn read_planner(
    session: &mut Session,
    inbox: &Inbox,
    guard: &Guard,
) -> Result<FilterPlanner> {
    let observed: Vec<u32> = inbox
        .partitions
        .iter()
        .map(|partition| partition.oid)
        .collect();
    let query = sql!(
        "select array(select oid::bigint from pg_class where oid = any (array[{observed}]::oid[]))",
        observed
    );
    let existing: Vec<u32> = session.fetch_value(&Role::Login, query).await?;

    let parent = &guard.parent;
    let ranges = inbox
        .partitions
        .iter()
        .filter(|partition| existing.contains(&partition.oid))
        .map(|partition| partition.range)
        .chain(
            parent
                .partition_relations
                .iter()
                .filter_map(Relation::range),
        );
    Ok(FilterPlanner::new(
        ranges.collect(),
        parent.default_partition().is_some(),
        guard.state.closed_before,
        inbox.policy(),
        temp_file_limit_bytes(session).await?,
    ))
}

async fn temp_file_limit_bytes(session: &mut Session) -> Result<Option<i64>> {
    // A negative value means no limit.
    let query = sql!("select pg_size_bytes(current_setting('temp_file_limit'))");
    let bytes: i64 = session.fetch_value(&Role::Login, query).await?;
    Ok((bytes >= 0).then_some(bytes))
}

/// Measures the segments that follow the day `from`, and estimates their messages. The estimate
/// comes from a sample, because the server's statistics are missing after a restore or an upgrade.
async fn measure(
    session: &mut Session,
    scanner: &Scanner,
    guard: &Guard,
    mut from: Option<Day>,
    segments: Vec<Segment>,
) -> Result<Vec<PendingSegment>> {
    let tables_of = |segment: &Segment| {
        let range = segment.range();
        let overlaps =
            move |partition: &&Relation| partition.range().is_some_and(|own| own.overlaps(range));
        guard
            .parent
            .attached()
            .filter(overlaps)
            .map(|partition| partition.oid)
    };
    let tables: BTreeSet<u32> = segments.iter().flat_map(tables_of).collect();
    let sizes = statistics::bytes_by_table(session, tables).await?;

    let mut pending = Vec::new();
    let mut counts = Vec::new();
    for &segment in &segments {
        let bytes: u64 = tables_of(&segment).filter_map(|oid| sizes.get(&oid)).sum();
        counts.push(sql!(
            "(select count(*) * {one_in}
              from {inbox} tablesample system (100.0 / {one_in}) repeatable (0) where {within})",
            one_in = (bytes * segments.len() as u64 / SAMPLE_BYTES + 1).cast_signed(),
            inbox = guard.parent.name,
            within = segment_sql::days_sql(from, segment.until),
        ));
        pending.push(PendingSegment { segment, bytes });
        from = Some(segment.until);
    }

    let query = sql!("select array[{counts}]", counts);
    let counts: Vec<i64> = scanner.fetch_value(session, query).await?;
    for (pending, messages) in pending.iter_mut().zip(counts) {
        pending.segment.messages = messages;
    }
    Ok(pending)
}

/// Counts the rows of the filter that has just been committed, and stores how many are missing.
///
/// The count also sets the hint bits of all rows at once. Otherwise the guard sets them one by one,
/// and the same pages are written again after each checkpoint. With 70 days and data checksums,
/// that was two thirds of all WAL.
async fn count_missing_buckets(
    session: &mut Session,
    scanner: &Scanner,
    guard: &mut Guard,
    table: &QualifiedName,
) -> Result<()> {
    let query = sql!("select count(fingerprints) from {table}", table);
    let rows: i64 = scanner.fetch_value(session, query).await?;

    let store_count = |state: &mut GuardState| {
        if let Some(filter) = &mut state.filter {
            filter.missing_buckets = filter.buckets - rows;
        }
    };
    guard.change(session, store_count).await
}

/// Fails if a rebuild would exceed `temp_file_limit`. Only a step with a single segment can do so.
/// If that is in doubt, this builds the largest segment and drops it again.
pub(crate) async fn try_rebuild(session: &mut Session, inbox: &Inbox) -> Result<()> {
    if temp_file_limit_bytes(session).await?.is_none() {
        return Ok(());
    }

    let guard = Guard::load(session, inbox.name()).await?;
    let scanner = Scanner::of(session, &guard.parent).await?;
    let planner = read_planner(session, inbox, &guard).await?;
    let segments = planner.pending_segments(None);
    let mut pending = measure(session, &scanner, &guard, None, segments).await?;
    pending.sort_by_key(|pending| Reverse(pending.segment.messages));
    let largest = pending[0].segment;
    if planner.has_temp_space_for(largest.messages) {
        return Ok(());
    }

    let number = next_free_number(&guard);
    let trial = planner.next(None, &pending);
    let from = largest.from.instant().map(Day::containing);
    let mut statements = create_and_fill_sql(&guard, number, None, &trial, from);
    statements.extend(lock_limits::drop_table_sql(&guard.names.filter(number)));
    scanner.execute(session, statements).await
}

/// Drops a filter table, unless the guard uses it. Fails at once if it is locked, as by a dump.
pub(crate) async fn drop_old(
    session: &mut Session,
    guard: &Guard,
    table: &QualifiedName,
) -> Result<()> {
    let is_old = guard
        .parent
        .old_filters(&guard.state)
        .any(|old| old.name == *table);
    if !is_old {
        return Ok(());
    }

    let mut statements = Vec::new();
    if has_filter_parent(&guard.parent) {
        // Dropping a partition also locks its parent, and would wait for that lock.
        statements.push(sql!(
            "lock table only {parent} in access exclusive mode nowait",
            parent = guard.names.filter_parent()
        ));
    }
    statements.extend(lock_limits::drop_table_sql(table));
    statements.push(keep_day_function_public_sql(&guard.names));
    session.execute_as(&guard.parent.owner, statements).await
}

/// Returns the filter's table for a `from` clause, or an empty subquery if there is no filter.
pub(super) fn source_sql(names: &ObjectNames, filter: Option<&Filter>) -> Sql {
    match filter {
        Some(filter) => names.filter(filter.number).to_sql(),
        None => sql!("(select 0 as bucket, null::pg_catalog.bytea as fingerprints limit 0)"),
    }
}

/// Creates a filter table with the kept segments of `base`, and the messages since the day `from`.
fn create_and_fill_sql(
    guard: &Guard,
    number: u32,
    base: Option<&Filter>,
    next: &NextFilter,
    from: Option<Day>,
) -> Vec<Sql> {
    let filter = guard.names.filter(number);
    let stored_key = key_sql::fields(&guard.key, "stored");

    // A filter has no dead rows and is dropped after a day, so a vacuum gains nothing.
    let options = sql!("with (autovacuum_vacuum_insert_threshold = -1)");
    let mut statements = create_table_sql(&guard.parent, &filter, options);
    statements.push(sql!(
        "alter table {filter} alter fingerprints set storage plain,
         alter number set default {number}",
        filter,
        number,
    ));
    statements.push(sql!(
        sql_file!("guard/filter"),
        filter,
        inbox = guard.parent.name,
        hash = key_sql::hash(&guard.key, &stored_key, guard.state.seed),
        is_added = segment_sql::days_sql(from, next.until),
        added_fingerprints = segment_sql::added_fingerprints(next, from),
        last_bucket = next.buckets - 1,
        kept_segments = kept_sql(&guard.names, base, next),
        new_segments = segment_sql::new_segments(next, from),
        new_bucket = segment_sql::new_bucket(next),
        is_throttled = next.is_throttled,
    ));
    statements
}

/// Returns the query for what a new bucket keeps of `base`. It has no row if the bucket is missing.
fn kept_sql(names: &ObjectNames, base: Option<&Filter>, next: &NextFilter) -> Sql {
    let Some(base) = base else {
        // A rebuild keeps nothing, which is one row without columns.
        return sql!("select");
    };
    let read_bucket = |bucket: Sql| {
        sql!(
            "select {kept_segments} from (
               select fingerprints, array[{ends}] as ends
               from {base} as base where base.bucket = {bucket} offset 0
             ) as known",
            kept_segments = segment_sql::kept_segments(next),
            ends = segment_sql::segment_ends(base.segments.len()),
            base = names.filter(base.number),
            bucket,
        )
    };

    let last_bucket_of_base = base.buckets - 1;
    if next.buckets >= base.buckets {
        // After a split, each bucket begins with all of the bucket that it was split from.
        return read_bucket(sql!(
            "new.bucket & {last_bucket_of_base}",
            last_bucket_of_base
        ));
    }
    sql!(
        sql_file!("guard/merge_buckets"),
        read_source = read_bucket(sql!("source")),
        last_bucket_of_base,
        buckets = next.buckets,
        sources = base.buckets / next.buckets,
        merged_segments = segment_sql::merged_segments(next),
        distinct_segments = segment_sql::distinct_segments(next),
    )
}

/// Attaches a filter table to the partitioned table that groups all filters, creating that parent
/// if needed. If a user's table has the parent's name, the filter stays unattached.
fn attach_sql(guard: &Guard, number: u32) -> Vec<Sql> {
    let inbox = &guard.parent;
    let filter_parent = guard.names.filter_parent();
    let is_name_taken = inbox.guard_relation(&filter_parent).is_some();
    if is_name_taken && !has_filter_parent(inbox) {
        return Vec::new();
    }

    let mut statements = Vec::new();
    if !is_name_taken {
        let options = sql!("partition by list (number)");
        statements.extend(create_table_sql(inbox, &filter_parent, options));
    }
    statements.push(sql!(
        "alter table {filter_parent} attach partition {filter} for values in ({number})",
        filter_parent,
        filter = guard.names.filter(number),
        number,
    ));
    statements
}

/// Whether the partitioned table that groups the filters exists, and is ours.
fn has_filter_parent(inbox: &Parent) -> bool {
    inbox.guard_relations().any(|table| {
        table.is_partitioned && table.is_marked() && table.typed_columns().eq(FILTER_COLUMNS)
    })
}

/// Creates a table with a filter's columns, which is as well protected as the inbox.
fn create_table_sql(inbox: &Parent, name: &QualifiedName, options: Sql) -> Vec<Sql> {
    let mut columns = Vec::new();
    for (column, data_type) in FILTER_COLUMNS {
        columns.push(sql!(
            "{column} {data_type} not null",
            column = Sql::fixed(column),
            data_type = Sql::fixed(data_type),
        ));
    }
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
    if inbox.has_row_security {
        statements.push(alter::enable_row_security_sql(name));
    }
    statements.extend(grants::restrict_sql(inbox, vec![name]));
    statements
}

/// Returns the first number after the current filter's that no table has in its name.
fn next_free_number(guard: &Guard) -> u32 {
    let current = guard.state.filter.as_ref();
    let mut number = current.map_or(1, |filter| filter.number + 1);
    loop {
        let name = guard.names.filter(number);
        if guard.parent.guard_relation(&name).is_none() {
            return number;
        }
        number += 1;
    }
}

/// Returns the number of the latest day after the first open day that has rows, or 0.
async fn latest_future_day(session: &mut Session, scanner: &Scanner, guard: &Guard) -> Result<i64> {
    let query = sql!(
        "select coalesce(max(inbox_day) - date 'epoch', 0)
         from {inbox} where inbox_day >= {closed_before} + 1",
        inbox = guard.parent.name,
        closed_before = guard.state.closed_before,
    );
    scanner.fetch_value(session, query).await
}

/// Runs statements that read whole partitions, as the inbox's owner and with a time limit that
/// suits it.
struct Scanner {
    role: Role,
    limit: Duration,
}

impl Scanner {
    async fn of(session: &mut Session, inbox: &Parent) -> Result<Self> {
        Ok(Self {
            role: Role::owner(&inbox.owner),
            limit: scan_limit::of_table(session, inbox).await?,
        })
    }

    /// Executes the statements in one transaction.
    async fn execute(&self, session: &mut Session, statements: Vec<Sql>) -> Result<()> {
        let script = Script::transaction(self.role.clone(), statements)
            .with_timeouts(LOCK_TIMEOUT, self.limit);
        session.execute(&script).await
    }

    /// Returns the single value of a query.
    async fn fetch_value<T: DeserializeOwned>(
        &self,
        session: &mut Session,
        query: Sql,
    ) -> Result<T> {
        let as_json = sql!("select to_json(({query}))", query);
        session.fetch_json(&self.role, as_json, self.limit).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{
        fixtures::{Facts, day},
        inbox::Bound,
    };

    fn without_comments_and_spaces(sql: &str) -> String {
        sql.lines()
            .filter_map(|line| line.split("--").next())
            .flat_map(str::split_whitespace)
            .collect()
    }

    #[test]
    fn a_nightly_build_sends_the_statement_of_the_example() {
        let inbox = Facts::guarded().inbox();
        let guard = Guard::new(&inbox, inbox.guard.clone().unwrap());
        let segment = |until| Segment {
            from: Bound::Min,
            until: day(until),
            messages: 0,
            copies: 0,
        };
        let base = Filter {
            buckets: 1_024,
            segments: vec![segment(18), segment(19)],
            ..inbox.filter().unwrap().clone()
        };
        let next = NextFilter {
            kept: vec![1],
            segments: vec![segment(19), segment(20)],
            until: day(20),
            buckets: 1_024,
            is_throttled: true,
        };

        let statements = create_and_fill_sql(&guard, 2, Some(&base), &next, Some(day(19)));
        let actual = Sql::join(statements, ";\n").to_string();
        let example = without_comments_and_spaces(include_str!("filter_example.sql"));
        assert!(example.starts_with("insertinto"));
        assert!(
            without_comments_and_spaces(&actual).contains(&example),
            "{actual}"
        );
    }
}
