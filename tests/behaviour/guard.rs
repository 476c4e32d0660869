//! The guard: a message is processed once, whatever happens around midnight.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};
use inboxd::{
    maintenance::init,
    partition::Policy,
    postgres::{connect, guard, read_inboxes},
};
use tokio_util::sync::CancellationToken;

use super::support::{Database, Server, database, eventually};

const OLD: &str = "00000000-0000-4000-8000-000000000001";
const NEW: &str = "00000000-0000-4000-8000-000000000002";
const LATE: &str = "00000000-0000-4000-8000-000000000003";

fn policy() -> [Policy; 1] {
    [Policy::new("inbox".parse().unwrap())]
}

/// An inbox that has a message of yesterday and one of today.
async fn inbox() -> Database {
    inbox_on(database().await).await
}

async fn inbox_on(database: Database) -> Database {
    init(&database.options, &policy(), &CancellationToken::new())
        .await
        .unwrap();
    let start = today(&database).await;
    let mut connection = connect(&database.options).await.unwrap();
    guard::reopen(
        &mut connection,
        &policy()[0].table,
        start - TimeDelta::days(1),
    )
    .await
    .unwrap();
    database
        .execute(&format!(
            "create table yesterday partition of inbox (primary key (message_id))
                for values from ('{}') to ('{start}');
             insert into inbox values ('{OLD}', 'test', '{start}'::timestamptz - interval '1 ms')",
            start - TimeDelta::days(1)
        ))
        .await;
    assert_eq!(insert(&database, NEW, "").await, Ok(1));
    database
}

async fn today(database: &Database) -> DateTime<Utc> {
    database
        .value("select date_trunc('day', clock_timestamp(), 'UTC')")
        .await
}

async fn close_past(database: &Database) {
    close_before(database, today(database).await).await;
}

async fn close_before(database: &Database, day: DateTime<Utc>) {
    let mut connection = connect(&database.options).await.unwrap();
    let state = read_inboxes(&mut connection, &policy())
        .await
        .unwrap()
        .remove(0);
    guard::close_past(&mut connection, &state, day)
        .await
        .unwrap();
}

/// The number of rows, or the SQLSTATE.
async fn insert(database: &Database, id: &str, end: &str) -> Result<u64, String> {
    let insert = format!("insert into inbox (message_id, topic) values ('{id}', 'test') {end}");
    let result = sqlx::query(sqlx::AssertSqlSafe(insert))
        .execute(&database.pool)
        .await;
    result.map(|done| done.rows_affected()).map_err(|error| {
        error
            .as_database_error()
            .unwrap()
            .code()
            .unwrap()
            .into_owned()
    })
}

#[tokio::test]
async fn a_duplicate_conflicts_as_on_a_table_with_a_primary_key_before_and_after_its_day_is_closed()
{
    let database = inbox().await;
    for _ in 0..3 {
        for id in [OLD, NEW] {
            assert_eq!(insert(&database, id, "").await, Err("23505".into()));
            assert_eq!(insert(&database, id, "on conflict do nothing").await, Ok(0));
        }
        assert_eq!(
            insert(&database, &uuid::Uuid::new_v4().to_string(), "").await,
            Ok(1)
        );
        close_past(&database).await;
    }
    assert_eq!(
        database
            .value::<i64>("select count(*) from inbox where topic = 'test'")
            .await,
        5
    );
    let filters = "select array_agg(reltuples > 0) from pg_class where relkind = 'r' and relname like 'inbox_filter%'";
    let have_statistics: Vec<bool> = database.value(filters).await;
    assert_eq!(
        have_statistics,
        [true, true],
        "older ones are dropped, and the planner knows the others"
    );
}

#[tokio::test]
async fn each_closed_day_is_known_whether_the_filter_was_copied_or_rebuilt() {
    let database = inbox().await;
    let today = today(&database).await;
    let mut buckets = Vec::new();
    for day in 0..6 {
        let (noon, end) = (
            today + TimeDelta::hours(24 * day + 12),
            today + TimeDelta::days(day + 1),
        );
        let messages = "insert into inbox select gen_random_uuid(), 'test'";
        database
            .execute(&format!(
                "{messages}, '{noon}' from generate_series(1, 100)"
            ))
            .await;
        close_before(&database, end).await;
        let again = "with again as (insert into inbox select message_id, 'again'";
        let processed_again = format!(
            "{again}, '{end}' from inbox on conflict do nothing returning 1) select count(*) from again"
        );
        assert_eq!(
            database.value::<i64>(&processed_again).await,
            0,
            "after day {day}"
        );
        buckets.push(
            database
                .value::<i64>("select buckets from inboxd.inboxes")
                .await,
        );
    }
    assert_eq!(
        buckets,
        [1, 2, 2, 4, 4, 4],
        "two are rebuilt, because a copy would be too full"
    );
}

#[tokio::test]
async fn inserts_that_cannot_be_deduplicated_are_refused_with_a_code() {
    let database = inbox().await;
    close_past(&database).await;
    let refused = [
        (
            "begin isolation level repeatable read; insert into inbox values (gen_random_uuid(), 'test')",
            "IX001",
        ),
        (
            "insert into inbox values (gen_random_uuid(), 'test', now() - interval '1 day')",
            "IX002",
        ),
        (
            "insert into inbox values ('00000000-0000-0000-0000-000000000000', 'test')",
            "23514",
        ),
    ];
    for (statement, code) in refused {
        let mut connection = database.connect().await;
        let error = sqlx::raw_sql(statement)
            .execute(&mut connection)
            .await
            .unwrap_err();
        assert_eq!(error.as_database_error().unwrap().code().unwrap(), code);
    }
}

#[tokio::test]
async fn a_message_is_found_in_a_later_day_into_which_a_wrong_clock_put_it() {
    let database = inbox().await;
    close_past(&database).await;
    database
        .execute(&format!(
            "insert into inbox values ('{LATE}', 'test', now() + interval '3 days')"
        ))
        .await;
    assert_eq!(
        insert(&database, LATE, "on conflict do nothing").await,
        Ok(0)
    );
}

#[tokio::test]
async fn duplicates_restore_the_row_that_they_conflict_with_and_do_not_wait_for_each_other() {
    let database = inbox().await;
    close_past(&database).await;
    database
        .execute("delete from inbox where message_id = 'ffffffff-ffff-ffff-ffff-ffffffffffff'")
        .await;
    assert_eq!(
        insert(&database, OLD, "on conflict do nothing").await,
        Ok(0)
    );
    assert_eq!(insert(&database, OLD, "").await, Err("23505".into()));

    let mut open = database.connect().await;
    let duplicate = "begin; set lock_timeout = '1s'; insert into inbox values ('{}', 'test') on conflict do nothing";
    sqlx::raw_sql(sqlx::AssertSqlSafe(duplicate.replace("{}", OLD)))
        .execute(&mut open)
        .await
        .unwrap();
    let mut second = database.connect().await;
    sqlx::raw_sql(sqlx::AssertSqlSafe(duplicate.replace("{}", NEW)))
        .execute(&mut second)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_role_that_may_only_insert_is_guarded_also_through_a_view_and_row_security() {
    let database = inbox().await;
    close_past(&database).await;
    database
        .execute(
            "create role only_insert; grant insert on inbox to only_insert;
             create view messages as table inbox; grant insert on messages to only_insert;
             alter table inbox enable row level security; create policy own on inbox for insert with check (true)",
        )
        .await;
    for table in ["inbox", "messages"] {
        let statement = format!(
            "set role only_insert; insert into {table} values ('{OLD}', 'test') on conflict do nothing"
        );
        let mut connection = database.connect().await;
        let done = sqlx::raw_sql(sqlx::AssertSqlSafe(statement))
            .execute(&mut connection)
            .await
            .unwrap();
        assert_eq!(done.rows_affected(), 0, "{table}");
    }
    database
        .execute("drop owned by only_insert; drop role only_insert")
        .await;
}

#[tokio::test]
async fn a_day_is_closed_only_after_prepared_transactions_have_ended() {
    let server = Server::start(&[("max_prepared_transactions", "2")]);
    let database = inbox_on(server.database().await).await;
    let mut writer = database.connect().await;
    sqlx::raw_sql(sqlx::AssertSqlSafe(format!(
        "begin; insert into inbox values ('{LATE}', 'test', now() - interval '1 day'); prepare transaction 'late'"
    )))
    .execute(&mut writer)
    .await
    .unwrap();
    let mut closing = std::pin::pin!(close_past(&database));
    let early = tokio::time::timeout(Duration::from_millis(500), &mut closing).await;
    assert!(early.is_err(), "it did not wait");
    sqlx::raw_sql("commit prepared 'late'")
        .execute(&mut writer)
        .await
        .unwrap();
    closing.await;
    assert_eq!(
        insert(&database, LATE, "on conflict do nothing").await,
        Ok(0)
    );
}

#[tokio::test]
async fn a_duplicate_that_waits_while_a_new_filter_is_built_is_found() {
    let database = inbox().await;
    let run = async |connection: &mut sqlx::PgConnection, sql: &str| {
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql.to_owned()))
            .execute(connection)
            .await
            .unwrap();
    };
    let wait_for = async |what: &str, condition: &str| {
        let query = format!("select true where {condition}");
        eventually(what, async || {
            sqlx::query(sqlx::AssertSqlSafe(query.clone()))
                .fetch_optional(&database.pool)
                .await
                .unwrap()
        })
        .await;
    };
    let (mut writer, mut first) = (database.connect().await, database.connect().await);
    run(
        &mut writer,
        "begin; insert into inbox (message_id, topic) values (gen_random_uuid(), 'test')",
    )
    .await;
    let duplicates = async {
        wait_for(
            "the closing, which waits for the writer",
            "(select awaited <> '{}' from inboxd.inboxes)",
        )
        .await;
        run(
            &mut first,
            &format!("begin; insert into inbox values ('{OLD}', 'test') on conflict do nothing"),
        )
        .await;
        let second = insert(&database, OLD, "on conflict do nothing");
        let end = async {
            let waits = "exists (select from pg_stat_activity where wait_event = 'advisory' and datname = current_database())";
            wait_for("the second duplicate, which waits for the first", waits).await;
            run(&mut writer, "commit").await;
            wait_for(
                "the new filter",
                "(select first_unfiltered = date_trunc('day', now(), 'UTC') from inboxd.inboxes)",
            )
            .await;
            run(&mut first, "commit").await;
        };
        tokio::join!(second, end).0
    };
    let ((), second) = tokio::join!(close_past(&database), duplicates);
    assert_eq!(second, Ok(0));
}
