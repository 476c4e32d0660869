//! What people do to an inbox by hand must not make it process a message twice.

use inboxd::{
    maintenance::{init, run},
    partition::Policy,
    postgres::{connect, guard, read_inboxes},
};
use sqlx::AssertSqlSafe;
use tokio_util::sync::CancellationToken;

use super::support::{Database, database, eventually};

const ID: &str = "00000000-0000-4000-8000-000000000001";

fn policy(table: &str) -> Policy {
    Policy::new(table.parse().unwrap())
}

async fn init_all(database: &Database, tables: &[&str]) {
    let policies: Vec<Policy> = tables.iter().map(|table| policy(table)).collect();
    init(&database.options, &policies, &CancellationToken::new())
        .await
        .unwrap();
}

async fn insert(database: &Database, table: &str) -> u64 {
    let insert = format!(
        "insert into {table} (message_id, topic) values ('{ID}', 'test') on conflict do nothing"
    );
    sqlx::query(AssertSqlSafe(insert))
        .execute(&database.pool)
        .await
        .unwrap()
        .rows_affected()
}

/// An inbox with a partition for yesterday that is closed and in the filter. Returns its name.
async fn inbox_with_yesterday(database: &Database) -> String {
    init_all(database, &["inbox"]).await;
    database
        .execute(
            "do $$ declare today timestamptz := date_trunc('day', now(), 'UTC'); begin
                execute format('create table yesterday partition of inbox (primary key (message_id)) for values from (%L) to (%L)',
                    today - interval '1 day', today);
             end $$",
        )
        .await;
    // The first run notices the partition, the next one filters it.
    for _ in 0..2 {
        run(&database.options, &[policy("inbox")]).await.unwrap();
    }
    "yesterday".into()
}

async fn add_while_detached(database: &Database, yesterday: &str) {
    database
        .execute(&format!(
            "do $$ declare today timestamptz := date_trunc('day', now(), 'UTC'); begin
                alter table inbox detach partition {yesterday};
                insert into {yesterday} values ('{ID}', 'test', today - interval '1 hour');
                execute format('alter table inbox attach partition {yesterday} for values from (%L) to (%L)',
                    today - interval '1 day', today);
             end $$"
        ))
        .await;
}

#[tokio::test]
async fn a_message_that_was_added_to_a_detached_day_is_found_after_a_run() {
    let database = database().await;
    let yesterday = inbox_with_yesterday(&database).await;
    add_while_detached(&database, &yesterday).await;
    run(&database.options, &[policy("inbox")]).await.unwrap();
    assert_eq!(insert(&database, "inbox").await, 0);
}

#[tokio::test]
async fn a_message_that_was_added_to_a_detached_day_during_a_run_is_found() {
    let database = database().await;
    let yesterday = inbox_with_yesterday(&database).await;
    let mut connection = connect(&database.options).await.unwrap();
    let state = read_inboxes(&mut connection, &[policy("inbox")])
        .await
        .unwrap()
        .remove(0);
    add_while_detached(&database, &yesterday).await;
    let today = database
        .value("select date_trunc('day', now(), 'UTC')")
        .await;
    guard::close_past(&mut connection, &state, today)
        .await
        .unwrap();
    assert_eq!(insert(&database, "inbox").await, 0);
}

#[tokio::test]
async fn a_message_that_an_existing_table_has_for_tomorrow_is_found() {
    let database = database().await;
    database
        .execute(&format!(
            "create table inbox (message_id uuid not null, topic varchar(255) not null,
                processed_at timestamptz not null default now()) partition by range (processed_at);
             do $$ declare today timestamptz := date_trunc('day', now(), 'UTC'); begin
                for day in 0 .. 2 loop
                    execute format('create table day_%s partition of inbox (primary key (message_id)) for values from (%L) to (%L)',
                        day, today + day * interval '1 day', today + (day + 1) * interval '1 day');
                end loop;
             end $$;
             insert into inbox values ('{ID}', 'test', now() + interval '1 day')"
        ))
        .await;
    init_all(&database, &["inbox"]).await;
    assert_eq!(insert(&database, "inbox").await, 0);
}

#[tokio::test]
async fn a_renamed_inbox_searches_its_own_days_and_not_those_of_its_successor() {
    let database = database().await;
    inbox_with_yesterday(&database).await;
    assert_eq!(insert(&database, "inbox").await, 1);
    database
        .execute(
            "alter table inbox rename to orders;
             do $$ declare name text; begin
                for name in select relname from pg_class where relname like 'inbox_2%' and relkind = 'r' loop
                    execute format('alter table %I rename to %I', name, replace(name, 'inbox', 'orders'));
                end loop;
             end $$",
        )
        .await;
    init_all(&database, &["orders", "inbox"]).await;
    assert_eq!(insert(&database, "inbox").await, 1);
    assert_eq!(insert(&database, "orders").await, 0);
    let guards =
        "select count(distinct tgfoid) from pg_trigger where tgname = 'inboxd_guard' and tgrelid = 'orders'::regclass
        and tgfoid = 'orders_guard'::regproc";
    assert_eq!(database.value::<i64>(guards).await, 1);
    // Otherwise each insert would search all days to come.
    let searches_on =
        "select pg_sequence_last_value('orders_latest') > extract(epoch from now()) / 86400";
    assert!(!database.value::<bool>(searches_on).await);
}

#[tokio::test]
async fn a_cleanup_job_cannot_delete_the_row_that_duplicates_conflict_with_under_them() {
    let database = database().await;
    inbox_with_yesterday(&database).await;
    assert_eq!(insert(&database, "inbox").await, 1);
    let mut job = database.connect().await;
    let delete =
        "begin; delete from inbox where message_id = 'ffffffff-ffff-ffff-ffff-ffffffffffff'";
    sqlx::raw_sql(delete).execute(&mut job).await.unwrap();
    let commit = async {
        eventually("a duplicate that waits for the job", async || {
            let waiting =
                "select true from pg_stat_activity where wait_event_type = 'Lock' and datname = current_database()";
            sqlx::query(waiting).fetch_optional(&database.pool).await.unwrap()
        })
        .await;
        sqlx::raw_sql("commit").execute(&mut job).await.unwrap();
    };
    // The message has to be found by the guard, and not by the key of today's partition.
    database
        .execute("update inboxd.inboxes set filtered = '{}'")
        .await;
    run(&database.options, &[policy("inbox")]).await.unwrap();
    let (inserted, ()) = tokio::join!(insert(&database, "inbox"), commit);
    assert_eq!(inserted, 0);
}

#[tokio::test]
async fn a_table_with_the_name_of_a_filter_is_left_alone() {
    let database = database().await;
    database
        .execute("create table inbox_filter_0 as select 1 as precious")
        .await;
    inbox_with_yesterday(&database).await;
    assert_eq!(
        database
            .value::<i64>("select count(precious) from inbox_filter_0")
            .await,
        1
    );
    assert_eq!(insert(&database, "inbox").await, 1);
    assert_eq!(insert(&database, "inbox").await, 0);
}

#[tokio::test]
async fn two_inboxes_process_the_same_message_at_the_same_time() {
    let database = database().await;
    init_all(&database, &["billing", "mail"]).await;
    let mut billing = database.connect().await;
    let open = format!("begin; insert into billing values ('{ID}', 'test')");
    sqlx::raw_sql(AssertSqlSafe(open))
        .execute(&mut billing)
        .await
        .unwrap();
    let mut mail = database.connect().await;
    let other = format!("set lock_timeout = '1s'; insert into mail values ('{ID}', 'test')");
    sqlx::raw_sql(AssertSqlSafe(other))
        .execute(&mut mail)
        .await
        .unwrap();
}
