//! The replay lookup. It must skip stored messages without moving their rows, and must never skip a
//! new one.

mod model;

use std::ops::Range;

use inboxd::consumer::Isolation;
use sqlx::Executor;

use super::*;
use crate::support::{
    broker::LOOKUP,
    scenario::{Scenario, commit},
};

const NOT_USED: &str = "the replay lookup is not used";

fn inbox_with_lookup() -> Inbox {
    Inbox::new("inbox").unwrap().with_replay_lookup()
}

fn batch(ids: Range<u32>) -> Vec<Message> {
    ids.map(|id| message(&id.to_string())).collect()
}

/// Processes a batch, and returns the number of new messages.
async fn try_count_new(inbox: &Inbox, pool: &PgPool, batch: &[Message]) -> Result<usize, Error> {
    let results = inbox.process_batch(pool, batch, async |_, _| anyhow::Ok(()));
    let is_new = |result: Result<_, _>| Ok(usize::from(result? != Outcome::Duplicate));
    results.await.into_iter().map(is_new).sum()
}

async fn count_new(inbox: &Inbox, pool: &PgPool, batch: &[Message]) -> usize {
    try_count_new(inbox, pool, batch).await.unwrap()
}

/// Sends ten messages until the next batch is looked up.
async fn begin_replay(inbox: &Inbox, pool: &PgPool) {
    count_new(inbox, pool, &batch(900..910)).await;
    assert_eq!(count_new(inbox, pool, &batch(900..910)).await, 0);
}

async fn rows_of_today(scenario: &Scenario) -> i64 {
    let query = "select count(*) from inbox where inbox_day = (now() at time zone 'UTC')::date";
    scenario.admin.value(query).await
}

async fn adopted(table: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.app.execute(table).await;
    adopt(&scenario).await;
    scenario
}

async fn adopt(scenario: &Scenario) {
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--watch=0s",
            "--retention=3d",
        ])
        .await;
}

/// Runs a statement for each partition. `%s` stands for its name.
async fn on_each_partition(scenario: &Scenario, statement: &str) {
    let block = format!(
        "do $$ declare name regclass; begin
           for name in select inhrelid from pg_inherits where inhparent = 'inbox'::regclass loop
             execute format($sql${statement}$sql$, name);
           end loop;
         end $$"
    );
    scenario.app.execute(&block).await;
}

#[tokio::test]
async fn a_replay_moves_only_the_first_batch_of_each_day_and_locks_only_the_days_that_it_needs() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init"]).await;
    let (inbox, pool) = (inbox_with_lookup(), &scenario.app.pool);
    for first in [0, 100, 200] {
        assert_eq!(
            count_new(&inbox, pool, &batch(first..first + 100)).await,
            100
        );
        scenario.live_days(1).await;
    }

    for first in (100..300).step_by(20) {
        assert_eq!(count_new(&inbox, pool, &batch(first..first + 20)).await, 0);
    }
    assert_eq!(rows_of_today(&scenario).await, 40);

    let oldest = "inboxd_partitions.inbox_2027_03_01";
    let lock = scenario.open_transaction(&format!("lock {oldest}")).await;
    assert_eq!(count_new(&inbox, pool, &batch(150..250)).await, 0);
    commit(lock).await;
    let mixed = [batch(290..300), batch(400..405), batch(404..405)].concat();
    assert_eq!(count_new(&inbox, pool, &mixed).await, 5);
}

#[tokio::test]
async fn new_messages_and_small_batches_between_the_replayed_ones_move_no_further_row() {
    let scenario = Scenario::inbox().await;
    let (inbox, pool) = (inbox_with_lookup(), &scenario.app.pool);
    count_new(&inbox, pool, &batch(0..100)).await;
    scenario.live_days(1).await;

    for first in (0..100).step_by(20) {
        let new = batch(first + 100..first + 120);
        assert_eq!(count_new(&inbox, pool, &batch(first..first + 17)).await, 0);
        assert_eq!(count_new(&inbox, pool, &new).await, 20);
        assert_eq!(
            count_new(&inbox, pool, &batch(first + 17..first + 20)).await,
            0
        );
    }
    assert_eq!(rows_of_today(&scenario).await, 100 + 17);
}

#[tokio::test]
async fn no_lookup_is_sent_without_the_option_for_one_message_or_in_a_transaction_of_the_caller() {
    let database = database().await;
    let plain = create_tables(&database).await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = Database::on_port(proxy.port, database.name()).pool;
    proxy.expect(LOOKUP);

    begin_replay(&plain, &pool).await;
    count_new(&plain, &pool, &batch(900..910)).await;
    let inbox = inbox_with_lookup();
    count_new(&inbox, &pool, &batch(900..910)).await;
    count_new(&inbox, &pool, &batch(900..901)).await;
    let mut transaction = pool.begin().await.unwrap();
    inbox
        .claim_batch(&mut transaction, &batch(900..910))
        .await
        .unwrap();
    transaction.rollback().await.unwrap();
    assert!(!proxy.has_seen_expected());

    count_new(&inbox, &pool, &batch(900..910)).await;
    assert!(proxy.has_seen_expected());
}

#[tokio::test]
async fn a_locked_old_partition_costs_one_lock_timeout_although_duplicates_keep_arriving() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(3).await;
    let inbox = inbox_with_lookup().with_lock_timeout(Duration::from_millis(100));
    let pool = &scenario.app.pool;
    begin_replay(&inbox, pool).await;

    let _lock = scenario
        .open_transaction("lock inboxd_partitions.inbox_2027_03_01")
        .await;
    let error = try_count_new(&inbox, pool, &batch(900..910))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Locked, "{error}");
    for _ in 0..3 {
        assert_eq!(count_new(&inbox, pool, &batch(900..910)).await, 0);
    }
}

#[tokio::test]
async fn a_read_only_server_confirms_no_duplicate() {
    let database = database().await;
    let inbox = create_tables(&database).await.with_replay_lookup();
    begin_replay(&inbox, &database.pool).await;

    let read_only = [("default_transaction_read_only", "on")];
    let pool = PgPool::connect_lazy_with(database.options.clone().options(read_only));
    let error = try_count_new(&inbox, &pool, &batch(900..910))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

const TABLE_OF_TWO_SERVICES: &str =
    "create table inbox (message_id text primary key, consumer text not null default 'billing')";

const ROWS_OF_ANOTHER_SERVICE: &str =
    "insert into inbox (message_id, consumer) select generate_series(0, 9), 'shipping'";

const WIDEN_KEY: &str =
    "alter table inbox drop constraint inbox_pkey, add primary key (consumer, message_id)";

fn batch_of_billing(ids: Range<u32>) -> Vec<Message> {
    let for_billing = |message: Message| message.with("consumer", "billing");
    batch(ids).into_iter().map(for_billing).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_key_that_is_widened_between_an_undo_and_a_new_adoption_skips_nothing() {
    let scenario = adopted(TABLE_OF_TWO_SERVICES).await;
    let (inbox, pool) = (inbox_with_lookup(), &scenario.app.pool);
    begin_replay(&inbox, pool).await;
    begin_replay(&inbox, pool).await;

    scenario.ok(&["adopt", "--inbox=inbox", "--undo"]).await;
    scenario.app.execute(WIDEN_KEY).await;
    scenario.app.execute(ROWS_OF_ANOTHER_SERVICE).await;
    adopt(&scenario).await;
    // The replay continues, and finds out on which day the rows are now.
    assert_eq!(
        count_new(&inbox, pool, &batch_of_billing(900..910)).await,
        0
    );
    assert_eq!(count_new(&inbox, pool, &batch_of_billing(0..10)).await, 10);
}

#[tokio::test]
async fn a_new_column_that_takes_the_name_of_a_key_column_during_a_replay_skips_nothing() {
    let table = "create table inbox (
        consumer text, message_id text, primary key (consumer, message_id))";
    let scenario = adopted(table).await;
    scenario.app.execute(ROWS_OF_ANOTHER_SERVICE).await;
    let (inbox, pool) = (inbox_with_lookup(), &scenario.app.pool);
    for expected in [10, 0, 0] {
        let new = count_new(&inbox, pool, &batch_of_billing(900..910)).await;
        assert_eq!(new, expected);
    }

    let migration = "alter table inbox rename consumer to service;
        alter table inbox add consumer text default 'billing'";
    scenario.app.execute(migration).await;
    let new = batch_of_billing(0..10);
    let results = inbox
        .process_batch(pool, &new, async |_, _| anyhow::Ok(()))
        .await;
    assert!(results.iter().all(Result::is_err), "{results:?}");
}

#[tokio::test]
async fn a_narrower_unique_index_on_one_partition_is_not_taken_for_the_key() {
    let scenario = adopted(&format!("{TABLE_OF_TWO_SERVICES}; {WIDEN_KEY}")).await;
    scenario.app.execute(ROWS_OF_ANOTHER_SERVICE).await;
    let index = "create unique index on inboxd_partitions.inbox_2027_03_05 (message_id)";
    scenario.app.execute(index).await;
    let (log, _capturing) = capture_log();

    let (inbox, pool) = (inbox_with_lookup(), &scenario.app.pool);
    begin_replay(&inbox, pool).await;
    assert_eq!(count_new(&inbox, pool, &batch_of_billing(0..10)).await, 10);
    assert_eq!(logged(&log, "exactly one unique key").len(), 1);
}

#[tokio::test]
async fn an_ordinary_table_is_not_looked_up_whatever_columns_and_children_it_has() {
    let child = "create table child () inherits (inbox);
        insert into child (message_id) select generate_series(0, 9)";
    let wider_key = format!("{WIDEN_KEY}; {ROWS_OF_ANOTHER_SERVICE}");
    for change in [child, &wider_key] {
        let database = database().await;
        let day = "alter table inbox add inbox_day date not null default current_date";
        database
            .execute(&format!("{TABLE_OF_TWO_SERVICES}; {day}"))
            .await;
        let (log, _capturing) = capture_log();

        let (inbox, pool) = (inbox_with_lookup(), &database.pool);
        begin_replay(&inbox, pool).await;
        begin_replay(&inbox, pool).await;
        database.execute(change).await;
        assert_eq!(
            count_new(&inbox, pool, &batch_of_billing(0..10)).await,
            10,
            "{change}"
        );
        assert_eq!(logged(&log, "no guard trigger").len(), 1);
    }
}

#[tokio::test]
async fn a_trigger_that_rewrites_the_key_ends_the_lookup_even_if_it_is_added_during_a_replay() {
    let function = "create function rewrite() returns trigger language plpgsql as $$ begin
        if new.message_id::int < 900 then new.message_id := new.message_id::int + 100; end if;
        return new; end $$";
    let trigger =
        "create trigger a_rewrite before insert on %s for each row execute function rewrite()";
    for is_on_partitions in [false, true] {
        let scenario = adopted(TABLE_OF_TWO_SERVICES).await;
        scenario.app.execute(ROWS_OF_ANOTHER_SERVICE).await;
        let (inbox, pool) = (inbox_with_lookup(), &scenario.app.pool);
        begin_replay(&inbox, pool).await;
        begin_replay(&inbox, pool).await;

        scenario.app.execute(function).await;
        if is_on_partitions {
            on_each_partition(&scenario, trigger).await;
        } else {
            scenario.app.execute(&trigger.replace("%s", "inbox")).await;
        }
        // The first batch meets the lookup that was prepared, and the second one a new one.
        for ids in [0..5, 5..10] {
            assert_eq!(count_new(&inbox, pool, &batch(ids)).await, 5);
            begin_replay(&inbox, pool).await;
        }
    }
}

#[tokio::test]
async fn a_row_that_is_deleted_after_the_snapshot_is_not_skipped() {
    let scenario = Scenario::inbox().await;
    let inbox = inbox_with_lookup().with_isolation(Isolation::RepeatableRead);
    let pool = &scenario.app.pool;
    count_new(&inbox, pool, &batch(0..10)).await;
    begin_replay(&inbox, pool).await;

    // The consumer takes its snapshot, and then waits for this lock.
    let mut deleter = scenario.open_transaction("lock inbox").await;
    let delete = async {
        scenario
            .wait_for("select from pg_locks where not granted")
            .await;
        deleter.execute("delete from inbox; commit").await.unwrap();
    };
    let forgotten = batch(0..10);
    let (new, ()) = tokio::join!(count_new(&inbox, pool, &forgotten), delete);
    assert_eq!(new, 10);
}

#[tokio::test]
async fn where_a_condition_does_not_hold_the_insert_decides_and_the_reason_is_logged_once() {
    let scenario = adopted("create table inbox (message_id numeric primary key)").await;
    let roles = "create role writer login; grant insert, select (message_id) on inbox to writer;
        create role serial login in role app;
        alter role serial set default_transaction_isolation = serializable";
    scenario.admin.execute(roles).await;
    count_new(&inbox_with_lookup(), &scenario.app.pool, &batch(0..30)).await;

    for (role, reason) in [
        ("app", "is not a UUID, text"),
        ("writer", "SELECT privilege"),
        ("serial", "not READ COMMITTED"),
    ] {
        scenario.live_days(1).await;
        let (log, _capturing) = capture_log();
        let (inbox, pool) = (inbox_with_lookup(), scenario.admin.as_role(role).pool);
        for first in [0, 10, 20] {
            assert_eq!(count_new(&inbox, &pool, &batch(first..first + 10)).await, 0);
        }
        assert_eq!(rows_of_today(&scenario).await, 30, "{role}");
        let warnings = logged(&log, NOT_USED);
        assert!(
            warnings.len() == 1 && warnings[0].contains(reason),
            "{warnings:?}"
        );
    }
}
