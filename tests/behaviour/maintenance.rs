//! Runs against real catalogs: what they create, what they remove, and what never happens.

use std::time::Duration;

use inboxd::{
    maintenance::{Outcome, Report, StepReport, acts, init, observe, run},
    partition::{Action, Day, OnExpiry, PartitionBy, Policy, TableName},
    postgres::connect,
};
use sqlx::{AssertSqlSafe, Connection};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::support::{Database, database, eventually};

const INSERT: &str = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'test')";

const ACT: acts::Act<'static> = acts::Act {
    actor: "test",
    reason: "known",
};

pub(super) fn policy() -> Policy {
    Policy::new("inbox".parse().unwrap())
}

/// A database with an inbox, as `inboxd init` leaves it.
pub(super) async fn inbox(policy: &Policy) -> Database {
    let database = database().await;
    let report = init(
        &database.options,
        std::slice::from_ref(policy),
        &CancellationToken::new(),
    )
    .await
    .unwrap();
    assert_all_done(&report);
    database
}

pub(super) async fn run_once(database: &Database, policy: &Policy) -> Report {
    run(&database.options, std::slice::from_ref(policy))
        .await
        .unwrap()
}

#[track_caller]
fn assert_all_done(report: &Report) {
    let failed: Vec<_> = report
        .steps
        .iter()
        .filter(|step| step.outcome != Outcome::Done)
        .collect();
    assert!(failed.is_empty(), "{failed:?}");
}

/// Checks that a run did nothing to partitions. It may have opened or closed past days for the guard.
#[track_caller]
fn assert_idle(report: &Report) {
    let is_guards = |step: &StepReport| matches!(step.step.action, Action::Filter | Action::Reopen);
    assert!(report.steps.iter().all(is_guards), "{:?}", report.steps);
}

pub(super) fn done(report: &Report, action: Action) -> Vec<&str> {
    let of_this_kind = report
        .steps
        .iter()
        .filter(|step| step.step.action == action);
    of_this_kind
        .filter(|step| step.outcome == Outcome::Done)
        .map(|step| step.step.partition.as_str())
        .collect()
}

/// Adds the partition of a past day, which every run for two days has found expired. Returns its name.
pub(super) async fn add_expired(database: &Database, days_ago: i64) -> String {
    let day: Day = database
        .value::<String>(&format!(
            "select (now() at time zone 'UTC')::date - {days_ago} || ''"
        ))
        .await
        .parse()
        .unwrap();
    let name = format!("inbox_{}", day.underscored());
    let (from, to) = (day.start(), day.end());
    database
        .execute(&format!(
            "create table {name} partition of inbox (primary key (message_id)) for values from ('{from}') to ('{to}');
             comment on table {name} is 'Managed by inboxd';
             update inboxd.inboxes set filtered = filtered || (
                select format('%s:%s', inhrelid, xmin) from pg_inherits where inhrelid = '{name}'::regclass);
             set local session_replication_role = replica; -- the day may be closed
             insert into {name} values (gen_random_uuid(), 'old', '{from}');
             insert into inboxd.partitions (inbox, name, lower_bound, upper_bound, expired_for, expired_seen)
             values ('public.inbox', 'public.{name}', '{from}', '{to}', '2 days', now())"
        ))
        .await;
    format!("public.{name}")
}

fn day_of(partition: &str) -> Day {
    let day = partition
        .trim_start_matches("public.inbox_")
        .replace('_', "-");
    day.parse().unwrap()
}

async fn exists(database: &Database, table: &str) -> bool {
    database
        .value(&format!("select to_regclass('{table}') is not null"))
        .await
}

#[tokio::test]
async fn init_makes_an_inbox_ready_for_inserts_and_repeating_it_changes_nothing() {
    for partition_by in [PartitionBy::ProcessedAt, PartitionBy::MessageId] {
        let policy = Policy {
            partition_by,
            ..policy()
        };
        let database = inbox(&policy).await;
        let again = init(&database.options, &[policy], &CancellationToken::new())
            .await
            .unwrap();
        assert_idle(&again);
        let id = match partition_by {
            PartitionBy::ProcessedAt => "gen_random_uuid()",
            PartitionBy::MessageId => {
                "overlay(gen_random_uuid()::text placing lpad(to_hex((extract(epoch from now()) * 1000)::bigint >> 16), 8, '0') from 1 for 8)::uuid"
            }
        };
        database
            .execute(&format!(
                "insert into inbox (message_id, topic) values ({id}, 'test')"
            ))
            .await;
    }
}

#[tokio::test]
async fn eight_instances_that_start_at_once_create_every_day_once() {
    let database = database().await;
    let policies = [policy()];
    let never = CancellationToken::new();
    let inits = (0..8).map(|_| init(&database.options, &policies, &never));
    let reports = futures_util::future::try_join_all(inits).await.unwrap();
    reports.iter().for_each(assert_all_done);
    let created: usize = reports
        .iter()
        .map(|report| done(report, Action::Create).len())
        .sum();
    assert_eq!(created, 8, "today and seven days ahead");
}

/// Inserts until it is stopped, and counts how often an insert had to wait for one of our sessions.
async fn count_blocked_inserts(database: &Database, stop: &CancellationToken) -> i64 {
    let mut blocked = 0;
    while !stop.is_cancelled() {
        let insert = sqlx::query(INSERT).execute(&database.pool);
        let waiting = database.value::<i64>(
            "select count(*) from pg_stat_activity waiting, unnest(pg_blocking_pids(waiting.pid)) blocker
             join pg_stat_activity blocking on blocking.pid = blocker
             where waiting.query like 'insert into inbox%' and blocking.application_name = 'inboxd'
                and waiting.datname = current_database()",
        );
        let (insert, waiting) = tokio::join!(insert, waiting);
        insert.unwrap();
        blocked += waiting;
    }
    blocked
}

#[tokio::test]
async fn no_insert_waits_for_a_run_beside_an_open_transaction() {
    let database = inbox(&policy()).await;
    let expired = add_expired(&database, 20).await;
    let mut business = database.connect().await;
    let mut transaction = business.begin().await.unwrap();
    sqlx::query(INSERT)
        .execute(&mut *transaction)
        .await
        .unwrap();
    let longer = Policy {
        ahead: 9,
        ..policy()
    };

    let stop = CancellationToken::new();
    let runs = async {
        let report = run_once(&database, &longer).await;
        stop.cancel();
        report
    };
    let (report, blocked) = tokio::join!(runs, count_blocked_inserts(&database, &stop));
    assert_eq!(blocked, 0);
    assert_eq!(
        done(&report, Action::Create).len(),
        2,
        "creation does not wait for the transaction"
    );
    // The detach does, and the run says for whom.
    let detach = report
        .steps
        .iter()
        .find(|step| step.step.action == Action::Detach)
        .unwrap();
    let Outcome::Failed(error) = &detach.outcome else {
        panic!("{detach:?}")
    };
    assert!(
        error.to_string().contains("has a transaction open since"),
        "{error}"
    );

    transaction.rollback().await.unwrap();
    let report = run_once(&database, &longer).await;
    assert_all_done(&report);
    assert_eq!(done(&report, Action::Drop), [expired.as_str()]);
    assert!(!exists(&database, &expired).await);
}

#[tokio::test]
async fn an_item_that_cannot_be_removed_does_not_hold_up_the_others() {
    let database = inbox(&policy()).await;
    let (first, second) = (
        add_expired(&database, 21).await,
        add_expired(&database, 20).await,
    );
    database
        .execute(&format!("create view report as table {first}"))
        .await;
    let report = run_once(&database, &policy()).await;
    assert_eq!(done(&report, Action::Drop), [second.as_str()]);
    let failed = report
        .steps
        .iter()
        .find(|step| step.outcome != Outcome::Done)
        .unwrap();
    let Outcome::Failed(error) = &failed.outcome else {
        panic!()
    };
    assert!(
        error.to_string().contains("view public.report depends on"),
        "{error}"
    );

    database.execute("drop view report").await;
    assert_eq!(
        done(&run_once(&database, &policy()).await, Action::Drop),
        [first.as_str()]
    );
}

#[tokio::test]
async fn a_detach_that_was_killed_is_finished_by_the_next_run() {
    let database = inbox(&policy()).await;
    let expired = add_expired(&database, 20).await;
    let mut business = database.connect().await;
    let mut transaction = business.begin().await.unwrap();
    sqlx::query("select count(*) from inbox")
        .execute(&mut *transaction)
        .await
        .unwrap();
    let kill = eventually("a detach that waits", async || {
        let statement = "select pg_terminate_backend(pid) from pg_stat_activity
            where query like '%concurrently' and wait_event_type = 'Lock' and datname = current_database()";
        sqlx::query(statement)
            .fetch_optional(&database.pool)
            .await
            .unwrap()
    });
    let policies = [policy()];
    let (killed, _) = tokio::join!(run(&database.options, &policies), kill);
    assert!(killed.is_err(), "{killed:?}");
    transaction.rollback().await.unwrap();

    let report = run_once(&database, &policy()).await;
    assert_eq!(done(&report, Action::Finalize), [expired.as_str()]);
    assert!(!exists(&database, &expired).await);
}

#[tokio::test]
async fn a_partition_that_somebody_detached_is_attached_again_with_its_messages() {
    let database = inbox(&policy()).await;
    let id = Uuid::new_v4();
    let insert = format!("insert into inbox (message_id, topic) values ('{id}', 'test')");
    database.execute(&insert).await;
    let today: String = database
        .value(&format!(
            "select tableoid::regclass::text from inbox where message_id = '{id}'"
        ))
        .await;
    database
        .execute(&format!("alter table inbox detach partition {today}"))
        .await;
    let report = run_once(&database, &policy()).await;
    assert_eq!(done(&report, Action::Attach), [format!("public.{today}")]);
    let error = sqlx::query(AssertSqlSafe(insert))
        .execute(&database.pool)
        .await
        .unwrap_err();
    assert_eq!(error.as_database_error().unwrap().code().unwrap(), "23505");
}

#[tokio::test]
async fn a_past_day_that_vanished_counts_as_lost_until_acknowledged() {
    let database = inbox(&policy()).await;
    let yesterday = add_expired(&database, 1).await;
    run_once(&database, &policy()).await;
    database.execute(&format!("drop table {yesterday}")).await;
    run_once(&database, &policy()).await;
    let lost = "select count(*) from inboxd.partitions where lost";
    assert_eq!(database.value::<i64>(lost).await, 1);

    let mut connection = connect(&database.options).await.unwrap();
    let (inbox, day) = (&policy().table, day_of(&yesterday));
    assert_eq!(
        acts::acknowledge(&mut connection, inbox, day, &ACT).await,
        Ok(acts::Done::Yes)
    );
    assert_eq!(
        acts::acknowledge(&mut connection, inbox, day, &ACT).await,
        Ok(acts::Done::NotFound)
    );
    run_once(&database, &policy()).await;
    assert_eq!(database.value::<i64>(lost).await, 0);
}

#[tokio::test]
async fn holds_pauses_and_foreign_partitions_are_respected() {
    let database = inbox(&policy()).await;
    let (held, foreign) = (
        add_expired(&database, 21).await,
        add_expired(&database, 20).await,
    );
    database
        .execute(&format!("comment on table {foreign} is 'ours, not yours'"))
        .await;
    let mut connection = connect(&database.options).await.unwrap();
    let (inbox, day) = (&policy().table, day_of(&held));
    assert_eq!(
        acts::hold(&mut connection, inbox, day, &ACT).await,
        Ok(acts::Done::Yes)
    );
    assert_idle(&run_once(&database, &policy()).await);

    assert_eq!(
        acts::release_hold(&mut connection, inbox, day, &ACT).await,
        Ok(acts::Done::Yes)
    );
    assert_idle(&run_once(&database, &policy()).await);
    database
        .execute(
            "update inboxd.partitions set expired_for = '2 days' where expired_for is not null",
        )
        .await;
    let until = chrono::DateTime::from_timestamp(32_503_680_000, 0).unwrap();
    acts::pause(&mut connection, until, &ACT).await.unwrap();
    assert!(run_once(&database, &policy()).await.paused.is_some());
    assert_eq!(
        acts::resume(&mut connection, &ACT).await,
        Ok(acts::Done::Yes)
    );
    assert_eq!(
        done(&run_once(&database, &policy()).await, Action::Drop),
        [held.as_str()]
    );
    assert!(exists(&database, &foreign).await);
}

#[tokio::test]
async fn an_expired_partition_can_be_kept_for_its_owner() {
    let policy = Policy {
        on_expiry: OnExpiry::Keep,
        ..policy()
    };
    let database = inbox(&policy).await;
    let expired = add_expired(&database, 20).await;
    assert_eq!(
        done(&run_once(&database, &policy).await, Action::Release),
        [expired.as_str()]
    );
    assert_idle(&run_once(&database, &policy).await);
    assert_eq!(
        database
            .value::<i64>(&format!("select count(*) from {expired}"))
            .await,
        1
    );
}

/// Citus itself cannot be installed here. This is what the detection relies on: its trigger on every distributed table.
#[tokio::test]
async fn an_inbox_that_citus_distributes_is_never_detached_concurrently() {
    let database = inbox(&policy()).await;
    let expired = add_expired(&database, 20).await;
    let script = async || {
        let mut connection = connect(&database.options).await.unwrap();
        let observed = observe(&mut connection, &[policy()]).await.unwrap();
        let detach = observed
            .forecast(&[policy()], 0)
            .into_iter()
            .find(|step| step.action == Action::Detach)
            .unwrap();
        (detach.sql.last().unwrap().clone(), detach.script.lock_wait)
    };
    let (ordinary, longer) = script().await;
    assert!(ordinary.ends_with("concurrently"), "{ordinary}");
    database
        .execute(
            "create function citus_truncate_trigger() returns trigger language plpgsql as 'begin return null; end';
             create trigger truncate_trigger after truncate on inbox execute function citus_truncate_trigger()",
        )
        .await;
    let (distributed, shorter) = script().await;
    assert_eq!(
        distributed,
        format!("alter table public.inbox detach partition {expired}")
    );
    assert!(
        shorter < longer && shorter <= Duration::from_millis(100),
        "inserts wait with it: {shorter:?}"
    );
    assert_all_done(&run_once(&database, &policy()).await);
    assert!(!exists(&database, &expired).await);
}

#[tokio::test]
async fn a_gap_between_partitions_made_by_local_days_is_bridged() {
    let database = database().await;
    database
        .execute(
            "create table inbox (message_id uuid not null, topic varchar(255) not null,
                processed_at timestamptz not null default now()) partition by range (processed_at);
             set local timezone = 'Asia/Seoul';
             do $$ begin
                execute format('create table by_hand partition of inbox (primary key (message_id))
                    for values from (%L) to (%L)', current_date, current_date + 1);
             end $$",
        )
        .await;
    assert_all_done(
        &init(&database.options, &[policy()], &CancellationToken::new())
            .await
            .unwrap(),
    );
    let gaps = "with bounds as (
            select split_part(pg_get_expr(relpartbound, oid), '''', 2)::timestamptz lower_bound,
                split_part(pg_get_expr(relpartbound, oid), '''', 4)::timestamptz upper_bound
            from pg_class where relispartition and relkind = 'r')
        select count(*) from (
            select upper_bound <> lead(lower_bound) over (order by lower_bound) as gap from bounds) pairs where gap";
    assert_eq!(database.value::<i64>(gaps).await, 0);
    database.execute(INSERT).await;
}

#[tokio::test]
async fn quoted_names_and_odd_session_settings_change_nothing() {
    let database = database().await;
    database
        .execute(
            r#"create schema "My Schema";
               do $$ begin
                   execute format('alter database %I set timezone = ''Asia/Kathmandu''', current_database());
                   execute format('alter database %I set datestyle = ''German''', current_database());
                   execute format('alter database %I set search_path = ''My Schema''', current_database());
                   execute format('alter database %I set statement_timeout = 1', current_database());
               end $$"#,
        )
        .await;
    let table = TableName::new(
        "My Schema",
        r#"The "Inbox" of a name with exactly 47 bytes ___"#,
    )
    .unwrap();
    let policy = Policy::new(table.clone());
    let report = init(
        &database.options,
        std::slice::from_ref(&policy),
        &CancellationToken::new(),
    )
    .await
    .unwrap();
    assert_all_done(&report);
    assert_eq!(done(&report, Action::Create).len(), 8);
    assert_idle(&run_once(&database, &policy).await);
    let mut connection = connect(&database.options).await.unwrap();
    let insert =
        format!("insert into {table} (message_id, topic) values (gen_random_uuid(), 'test')");
    sqlx::raw_sql(AssertSqlSafe(insert))
        .execute(&mut connection)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_past_partition_that_somebody_attaches_is_searched_for_duplicates() {
    let database = inbox(&policy()).await;
    let yesterday = add_expired(&database, 1).await;
    let id: Uuid = database
        .value(&format!(
            "select message_id from {yesterday} where topic = 'old'"
        ))
        .await;
    database
        .execute("update inboxd.inboxes set filtered = '{}'")
        .await;
    let reopened = run_once(&database, &policy()).await;
    assert_eq!(done(&reopened, Action::Reopen), ["public.inbox"]);
    let insert = format!(
        "insert into inbox (message_id, topic) values ('{id}', 'test') on conflict do nothing returning 1"
    );
    for _ in 0..2 {
        let new = sqlx::query(AssertSqlSafe(insert.clone()))
            .fetch_optional(&database.pool)
            .await
            .unwrap();
        assert!(new.is_none());
        // The next run builds a filter that contains the day.
        assert_all_done(&run_once(&database, &policy()).await);
    }
}
