//! The duplicate filter of the table `inbox`: a check of its contents, and a way to fill it fast.

use chrono::NaiveDate;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection, PgConnection};

use super::{Database, consumer::code};

/// A query for the guard's state. Unlike a cast to `regproc`, it obeys the snapshot.
pub(crate) const STATE: &str = "
    select substring(description from '^Managed by inboxd: (.*)$')::jsonb as state
    from pg_catalog.pg_description join pg_catalog.pg_proc on oid = objoid
    where classoid = 'pg_proc'::regclass and proname = 'inbox_guard'";

/// Makes each build of a filter fail as on a full disk, until the event trigger `fail` is dropped.
pub(crate) const FAIL_BUILDS: &str = "
    create function fail() returns event_trigger language plpgsql as $$ begin
        if current_query() ~ 'fingerprints bytea' then raise disk_full; end if;
    end $$;
    create event trigger fail on ddl_command_start execute function fail()";

/// The errors of a check during which a maintenance run drops or locks a table.
const RACES: [&str; 3] = ["42P01", "40P01", "XX000"];

/// How far a filter reaches.
#[derive(Debug)]
pub(crate) struct Coverage {
    pub(crate) until: NaiveDate,
    /// Whether the oldest closed partition is covered, or no partition is closed. It is false for a
    /// sound filter only if later builds have failed or were interrupted.
    pub(crate) has_oldest_partition: bool,
}

/// Panics unless each stored key of the covered partitions is in its bucket, or that bucket has no
/// row. Returns `None` if there is no filter. `admin` must be a superuser.
pub(crate) async fn check_filter(admin: &Database) -> Option<Coverage> {
    let mut session = admin.pool.acquire().await.unwrap();
    let mut errors = Vec::new();
    for _ in 0..5 {
        match check_in_one_snapshot(&mut session).await {
            Ok(coverage) => return coverage,
            Err(error) if RACES.contains(&code(&error).as_str()) => errors.push(error),
            Err(error) => panic!("the filter cannot be checked: {error}"),
        }
    }
    panic!("the filter cannot be checked: {errors:?}");
}

async fn check_in_one_snapshot(session: &mut PgConnection) -> sqlx::Result<Option<Coverage>> {
    let mut transaction = session.begin().await?;
    // The lock precedes the snapshot, so an adoption or an undo cannot swap the table after it.
    // These reads stay out of the statistics, in which tests look for the scans of a run.
    let begin = "set transaction isolation level repeatable read;
        set local track_counts = off; set local max_parallel_workers_per_gather = 0;
        set local jit = off; lock table only inbox in access share mode";
    sqlx::raw_sql(begin).execute(&mut *transaction).await?;
    let state: Option<String> = sqlx::query_scalar(AssertSqlSafe(format!(
        "select state::text from ({STATE} and pg_function_is_visible(oid)) as guard
         where state->>'filter' is not null
           and exists (select from pg_class where oid = 'inbox'::regclass and relkind = 'p')"
    )))
    .persistent(false)
    .fetch_optional(&mut *transaction)
    .await?;
    let Some(state) = state else {
        transaction.rollback().await?;
        return Ok(None);
    };

    let state: Value = serde_json::from_str(&state).unwrap();
    let (missed, has_oldest_partition): (Option<String>, bool) =
        sqlx::query_as(AssertSqlSafe(comparison(&state)))
            .persistent(false)
            .fetch_one(&mut *transaction)
            .await?;
    transaction.rollback().await?;
    assert_eq!(missed, None, "keys are missing from the filter of {state}");
    Ok(Some(Coverage {
        until: state["filter"]["until"].as_str().unwrap().parse().unwrap(),
        has_oldest_partition,
    }))
}

/// A query for the days whose keys the filter lacks, and for [`Coverage::has_oldest_partition`].
fn comparison(state: &Value) -> String {
    let (seed, filter) = (&state["seed"], &state["filter"]);
    let (number, buckets) = (&filter["number"], &filter["buckets"]);
    let until = filter["until"].as_str().unwrap();
    let closed_before = state["closed_before"].as_str().unwrap();
    format!(
        r"with attached as (
            select oid,
              substring(pg_get_expr(relpartbound, oid) from $$TO \('([^']*)'$$)::date as ends
            from pg_class join pg_inherits on oid = inhrelid
            where inhparent = 'inbox'::regclass and not inhdetachpending
          ), missed as (
            select inbox_day, count(*) as keys
            from (
              select inbox_day, uuid_hash_extended(message_id, {seed}) as hash from inbox
              where inbox_day < '{until}' and tableoid = any (array(select oid from attached))
            ) as stored
            -- A subquery for each key uses the filter's index, whatever the statistics are.
            where position(substring(int8send(hash) for 4) in (
              select fingerprints from inbox_filter_{number} where bucket = hash & ({buckets} - 1)
            )) = 0
            group by inbox_day
          )
          select (select string_agg(keys || ' of ' || inbox_day, ', ') from missed),
            (select coalesce(min(ends) <= '{until}', true) from attached
             where ends <= '{closed_before}')"
    )
}

/// Wraps a superuser's statements so that they skip the guard, and no maintenance run notices it.
/// The result must run as one transaction, which hides the change from other sessions.
pub(crate) fn without_guard(statements: &str) -> String {
    let edit = |from: &str, to: &str| {
        format!(
            r"update pg_proc set prosrc = replace(prosrc, E'\n{from}\n', E'\n{to}\n')
              where proname = 'inbox_guard'"
        )
    };
    let (on, off) = ("begin", "begin return new;");
    format!("{}; {statements}; {}", edit(on, off), edit(off, on))
}

/// A statement that inserts new messages with the topic `bulk`.
pub(crate) fn insert_many(messages: u32) -> String {
    format!(
        "insert into inbox (message_id, topic)
         select md5(random()::text || number)::uuid, 'bulk'
         from generate_series(1, {messages}) as number"
    )
}
