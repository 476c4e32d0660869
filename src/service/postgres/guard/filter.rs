//! Builds the filter: a table with a 4-byte hash of each message of the closed (past) days.
//!
//! A filter is never updated. The next one is usually a copy, plus the days closed since then.

use serde::de::DeserializeOwned;

use super::Guard;
use crate::clock;
use crate::service::{
    error::Result,
    inbox::{Bound, Filter, MARKER, ObjectNames, Parent, QualifiedName, Relation},
    inspect::FILTER_COLUMNS,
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

/// A build spills at most a key and a hash of each row, so its temporary files stay well below this
/// multiple of the size of the days.
const MAX_SPILL_FACTOR: i64 = 4;

/// Builds and installs the filter. No open transaction may still insert into a closed day.
/// `oldest` is the start of the inbox's oldest partition.
pub(crate) async fn build(session: &mut Session, mut guard: Guard, oldest: Bound) -> Result<()> {
    let base = filter_to_copy(session, &guard).await?;
    let buckets = match &base {
        Some(base) => base.buckets,
        None => choose_bucket_count(session, &guard).await?,
    };
    let latest_day = match &guard.state.filter {
        Some(current) => current.latest_day,
        None => {
            // The guard trusts its sequence again once it has a filter, so correct that first.
            execute_scan(session, &guard.parent, vec![guard.raise_latest_day_sql()]).await?;
            latest_future_day(session, &guard).await?
        }
    };
    let filter = Filter {
        number: next_free_number(&guard),
        buckets,
        until: guard.state.closed_before,
        attachments: guard.parent.attached().map(Relation::attachment).collect(),
        latest_day,
    };

    let table = guard.names.filter(filter.number);
    let mut statements = create_and_fill_sql(&guard, &filter, base.as_ref());
    statements.push(triggers::create_on_filter_sql(&guard.names, &table));
    statements.extend(attach_sql(&guard, filter.number));

    // Retention counts from this time. Use the later clock, so a slow one cannot shorten it.
    let server = catalog::server_state(session).await?;
    let now = server.now.max(clock::now());
    guard.state.use_filter(filter, now, oldest);
    statements.extend(guard.save_sql());
    execute_scan(session, &guard.parent, statements).await?;

    set_hint_bits(session, &guard.parent, &table).await;
    Ok(())
}

/// Reads a filter that has just been committed, which sets the hint bits of all its rows at once.
/// Otherwise the guard sets them one by one, and the same pages are written again after each
/// checkpoint. With 70 days and data checksums, that was two thirds of all WAL.
async fn set_hint_bits(session: &mut Session, inbox: &Parent, filter: &QualifiedName) {
    let query = sql!("select count(fingerprints) from {filter}", filter);
    // The filter is in use already, so a failure must not make the step build it again.
    if let Err(error) = scan_value::<i64>(session, inbox, query).await {
        tracing::debug!(%error, %filter, "could not read the new filter");
    }
}

/// Fails if a filter cannot be built from all days within `temp_file_limit`. If that is in doubt,
/// it builds one and drops it again, because only the server knows how much its plan spills.
pub(crate) async fn try_full_build(session: &mut Session, guard: &Guard) -> Result<()> {
    if !may_exceed_temp_file_limit(session, &guard.parent).await? {
        return Ok(());
    }

    let buckets = choose_bucket_count(session, guard).await?;
    let filter = Filter {
        number: next_free_number(guard),
        buckets,
        until: guard.state.closed_before,
        // The guard never uses this filter, so it needs no attachments and no latest day.
        ..Filter::default()
    };
    let no_base = None;
    let mut statements = create_and_fill_sql(guard, &filter, no_base);
    statements.extend(lock_limits::drop_table_sql(
        &guard.names.filter(filter.number),
    ));
    execute_scan(session, &guard.parent, statements).await
}

/// Whether `temp_file_limit` is set, and so low that a build from all days could reach it.
async fn may_exceed_temp_file_limit(session: &mut Session, inbox: &Parent) -> Result<bool> {
    // The setting is in kilobytes, and -1 means no limit.
    let query = sql!(
        "select setting::bigint >= 0 and setting::bigint * 1024 < {MAX_SPILL_FACTOR} * (
           select sum(pg_relation_size(relid)) from pg_partition_tree({inbox}::oid::regclass)
         )
         from pg_settings where name = 'temp_file_limit'",
        MAX_SPILL_FACTOR,
        inbox = inbox.oid,
    );
    session.fetch_value(&Role::Login, query).await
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
    session.execute_as(&guard.parent.owner, statements).await
}

/// Returns the filter's table for a `from` clause, or an empty subquery if there is no filter.
pub(super) fn source_sql(names: &ObjectNames, filter: Option<&Filter>) -> Sql {
    match filter {
        Some(filter) => names.filter(filter.number).to_sql(),
        None => sql!("(select 0 as bucket, null::pg_catalog.bytea as fingerprints limit 0)"),
    }
}

/// Creates the table of the filter `new`, with the hashes of `base` and of the days closed since.
fn create_and_fill_sql(guard: &Guard, new: &Filter, base: Option<&Filter>) -> Vec<Sql> {
    let filter = guard.names.filter(new.number);
    let stored_key = key_sql::fields(&guard.key, "stored");

    // A filter has no dead rows and is dropped after a day, so a vacuum gains nothing.
    let options = sql!("with (autovacuum_vacuum_insert_threshold = -1)");
    let mut statements = create_table_sql(&guard.parent, &filter, options);
    statements.push(sql!(
        "alter table {filter} alter fingerprints set storage plain,
         alter number set default {number}",
        filter,
        number = new.number,
    ));
    statements.push(sql!(
        sql_file!("guard/filter"),
        filter,
        base = source_sql(&guard.names, base),
        inbox = guard.parent.name,
        hash = key_sql::hash(&guard.key, &stored_key, guard.state.seed),
        last_bucket = new.buckets - 1,
        from = first_uncovered_day_sql(base),
        until = new.until,
    ));
    statements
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

/// Returns the current filter if it is intact and has room for the newly closed messages.
async fn filter_to_copy(session: &mut Session, guard: &Guard) -> Result<Option<Filter>> {
    let Some(current) = &guard.state.filter else {
        return Ok(None);
    };
    let parent = &guard.parent;
    let filter = guard.names.filter(current.number);
    let has_table = parent.filters().any(|table| table.name == filter);
    let misses_rows = parent.partitions.iter().any(|day| current.misses(day));
    if !has_table || misses_rows {
        return Ok(None);
    }

    // An overfull bucket has no row. Each message has a fingerprint of 4 bytes.
    let query = sql!(
        "select count(*) = {buckets} and sum(octet_length(fingerprints)) / 4 + ({new}) <= {room}
         from {filter}",
        buckets = current.buckets,
        room = current.buckets * FULL_BUCKET_SIZE,
        new = count_messages_sql(guard, Some(current)),
        filter,
    );
    let has_room: bool = scan_value(session, parent, query).await?;
    Ok(has_room.then(|| current.clone()))
}

/// Returns the number of buckets for a filter that is built from scratch. It is a power of two.
async fn choose_bucket_count(session: &mut Session, guard: &Guard) -> Result<i64> {
    let no_base = None;
    let query = count_messages_sql(guard, no_base);
    let messages: i64 = scan_value(session, &guard.parent, query).await?;

    let mut buckets = MIN_BUCKETS;
    while buckets * BUCKET_SIZE <= messages {
        buckets *= 2;
    }
    Ok(buckets)
}

/// Returns a query that counts the messages of closed days that the filter `base` lacks.
fn count_messages_sql(guard: &Guard, base: Option<&Filter>) -> Sql {
    sql!(
        "select count(*) from {inbox} where inbox_day >= {from} and inbox_day < {until}",
        inbox = guard.parent.name,
        from = first_uncovered_day_sql(base),
        until = guard.state.closed_before,
    )
}

/// Returns the number of the latest day after the first open day that has rows, or 0.
async fn latest_future_day(session: &mut Session, guard: &Guard) -> Result<i64> {
    let query = sql!(
        "select coalesce(max(inbox_day) - date 'epoch', 0)
         from {inbox} where inbox_day >= {closed_before} + 1",
        inbox = guard.parent.name,
        closed_before = guard.state.closed_before,
    );
    scan_value(session, &guard.parent, query).await
}

/// Executes statements that read whole days, in one transaction.
async fn execute_scan(session: &mut Session, inbox: &Parent, statements: Vec<Sql>) -> Result<()> {
    let script = Script::transaction(Role::owner(&inbox.owner), statements)
        .with_timeouts(LOCK_TIMEOUT, SCAN_TIMEOUT);
    session.execute(&script).await
}

/// Returns the single value of a query that reads whole days.
async fn scan_value<T: DeserializeOwned>(
    session: &mut Session,
    inbox: &Parent,
    query: Sql,
) -> Result<T> {
    let role = Role::owner(&inbox.owner);
    let as_json = sql!("select to_json(({query}))", query);
    session.fetch_json(&role, as_json, SCAN_TIMEOUT).await
}

/// The first day that a filter does not cover. Without a filter, no day is covered.
fn first_uncovered_day_sql(filter: Option<&Filter>) -> Sql {
    match filter {
        Some(filter) => filter.until.to_sql(),
        None => sql!("'-infinity'"),
    }
}
