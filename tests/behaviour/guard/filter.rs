//! The duplicate filter: it expires its contents as the table does, is rebuilt in steps, and never
//! lacks a stored key.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{NaiveDate, TimeDelta};
use serde_json::{Value, json};
use sqlx::PgConnection;

use crate::support::{
    Output,
    consumer::ISOLATION_LEVELS,
    filter::{FAIL_BUILDS, STATE, check_filter, insert_many, without_guard},
    scenario::{
        FIRST_DAY, FIRST_PARTITION, Scenario, attempt, attempt_on, commit, insert, message_id,
    },
};

/// The most that the filter may take for each stored id, including its index.
const MAX_BYTES_PER_ID: f64 = 6.5;

/// Stores a day's messages. One passes the guard, and is among those that are delivered again.
async fn receive(scenario: &Scenario, messages: u32) {
    let sample = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'sample')";
    let others = without_guard(&insert_many(messages - 1));
    scenario.admin.execute(&format!("{sample}; {others}")).await;
}

/// Delivers a stored message of each day again, and rolls that back so that no row moves.
async fn assert_duplicates_are_detected(scenario: &Scenario, isolation: &str) {
    let again = format!(
        "begin isolation level {isolation}; set local track_counts = off;
         insert into inbox (message_id, topic)
         select unnest(array(select message_id from inbox where topic = 'sample')), 'again'
         on conflict do nothing;
         rollback"
    );
    let mut session = scenario.admin.pool.acquire().await.unwrap();
    let accepted = attempt_on(&mut session, &again).await;
    assert_eq!(accepted, Ok(0), "{isolation}, on {}", today(scenario));
}

/// The filter covers all past days, has each of their keys, and the guard finds them.
async fn assert_filter_is_complete(scenario: &Scenario) {
    let coverage = check_filter(&scenario.admin).await.expect("a filter");
    assert_eq!(coverage.until, today(scenario));
    assert_duplicates_are_detected(scenario, "read committed").await;
}

/// Lets a night pass with its maintenance run, and checks the filter.
async fn night(scenario: &Scenario) -> Output {
    scenario.skip_days(1);
    let run = scenario.run().await;
    assert_filter_is_complete(scenario).await;
    run
}

/// Lets days with this many messages pass.
async fn live(scenario: &Scenario, days: u32, messages: u32) {
    for _ in 0..days {
        receive(scenario, messages).await;
        night(scenario).await;
    }
}

/// Like [`live`], but cheaper for a large inbox: it checks only the samples on each night.
async fn live_with_samples(scenario: &Scenario, days: u32, messages: u32) {
    for _ in 0..days {
        receive(scenario, messages).await;
        scenario.live_days(1).await;
        assert_eq!(day(&filter(scenario).await["until"]), today(scenario));
        assert_duplicates_are_detected(scenario, "read committed").await;
    }
}

fn today(scenario: &Scenario) -> NaiveDate {
    scenario.server.clock.now().date_naive()
}

fn day(value: &Value) -> NaiveDate {
    value.as_str().unwrap().parse().unwrap()
}

async fn state(scenario: &Scenario) -> Value {
    let query = format!("select state::text from ({STATE}) as guard");
    serde_json::from_str(&scenario.admin.value::<String>(&query).await).unwrap()
}

async fn filter(scenario: &Scenario) -> Value {
    state(scenario).await["filter"].take()
}

async fn filter_table(scenario: &Scenario) -> String {
    format!("inbox_filter_{}", filter(scenario).await["number"])
}

async fn buckets(scenario: &Scenario) -> i64 {
    filter(scenario).await["buckets"].as_i64().unwrap()
}

async fn bytes_per_id(scenario: &Scenario) -> f64 {
    let query = format!(
        "select pg_total_relation_size('{}')::float8 / count(*) from inbox",
        filter_table(scenario).await
    );
    scenario.admin.value(&query).await
}

async fn status(scenario: &Scenario) -> Value {
    scenario.inboxd(&["status", "--json"]).run().await.json()
}

/// How often the daily partitions have been scanned, by their day.
async fn scans(scenario: &Scenario) -> BTreeMap<NaiveDate, i64> {
    scenario.admin.wait_for_statistics_of_inboxd().await;
    let query = r"select to_date(right(relname, 10), 'YYYY_MM_DD'), seq_scan + idx_scan
                  from pg_stat_user_tables where relname ~ '^inbox_\d{4}_\d\d_\d\d$'";
    let rows = sqlx::query_as(query).fetch_all(&scenario.admin.pool).await;
    rows.unwrap().into_iter().collect()
}

/// The existing partitions that were scanned since `before` was taken.
async fn scanned_since(
    scenario: &Scenario,
    before: &BTreeMap<NaiveDate, i64>,
) -> BTreeSet<NaiveDate> {
    let mut after = scans(scenario).await;
    after.retain(|day, scans| before.get(day).is_some_and(|earlier| earlier < scans));
    after.into_keys().collect()
}

/// Sets a `temp_file_limit` that leaves a step of a rebuild room for only this many messages.
async fn limit_steps_to(scenario: &Scenario, messages: u32) {
    let kilobytes = (messages * 64).div_ceil(1_024);
    let limit = format!("alter role app set temp_file_limit = {kilobytes}");
    scenario.admin.execute(&limit).await;
}

#[track_caller]
fn assert_no_reset(run: &Output) {
    let steps = run.steps();
    let is_reset = |step: &String| step.starts_with("reset") || step.starts_with("repair");
    assert!(!steps.iter().any(is_reset), "{}", run.stdout);
}

/// Lives through two retention periods, in which no run may read a partition before yesterday's.
/// The filter must stay small.
async fn steady_traffic(retention_days: u32, messages: u32) -> Scenario {
    let scenario = Scenario::inbox_with(&[&format!("--retention={retention_days}d")]).await;
    let mut sizes = BTreeSet::new();
    for _ in 0..2 * retention_days {
        let (yesterday, before) = (today(&scenario), scans(&scenario).await);
        live_with_samples(&scenario, 1, messages).await;
        let scanned = scanned_since(&scenario, &before).await;
        assert_eq!(scanned.first(), Some(&yesterday), "{scanned:?}");
        sizes.insert(buckets(&scenario).await);
    }
    assert_filter_is_complete(&scenario).await;
    assert_eq!(sizes.len(), 1, "the number of buckets changed: {sizes:?}");
    let bytes = bytes_per_id(&scenario).await;
    println!("{retention_days} days: {bytes:.2} bytes per id");
    assert!(bytes <= MAX_BYTES_PER_ID, "{retention_days} days: {bytes}");
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn with_steady_traffic_a_night_reads_only_yesterday_and_the_filter_stays_small() {
    steady_traffic(7, 11_000).await;
}

/// `RETENTION_DAYS=70` runs it with the longest retention that the docs have figures for.
#[tokio::test]
#[ignore = "slow"]
async fn with_a_long_retention_a_night_reads_only_yesterday_and_segments_span_several_days() {
    let days = std::env::var("RETENTION_DAYS").map_or(14, |days| days.parse().unwrap());
    let scenario = steady_traffic(days, 84_000 / days).await;
    let filter = filter(&scenario).await;
    let segments = filter["segments"].as_array().unwrap().len();
    assert!((8..=10).contains(&segments), "{filter}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_held_partition_keeps_its_own_segment_and_no_other() {
    let scenario = Scenario::inbox_with(&["--retention=12d", "--removal-delay=0s"]).await;
    live(&scenario, 4, 20).await;
    scenario.ok(&["hold", "2027-03-03"]).await;
    live(&scenario, 18, 20).await;

    let days: Vec<_> = scans(&scenario).await.into_keys().collect();
    let (held, oldest_other) = (days[0], days[1]);
    assert_eq!(held.to_string(), "2027-03-03");
    let filter = filter(&scenario).await;
    let ends = filter["segments"].as_array().unwrap().iter();
    let ends: Vec<_> = ends.map(|segment| day(&segment["until"])).collect();
    assert!(ends[0] <= held + TimeDelta::days(2), "{filter}");
    assert!(ends[1] > oldest_other, "{filter}");

    scenario.ok(&["release", "2027-03-03"]).await;
    live(&scenario, 2, 20).await;
    let oldest = &self::filter(&scenario).await["segments"][0];
    assert!(day(&oldest["until"]) > oldest_other, "{oldest}");
}

#[tokio::test]
#[ignore = "slow"]
async fn no_key_is_lost_when_the_retention_is_shortened_and_then_lengthened() {
    let scenario = Scenario::inbox_with(&["--retention=24d"]).await;
    live(&scenario, 8, 20).await;
    // The first change is taken back while the expired partitions still await their removal.
    for (retention, days) in [("2d", 2), ("24d", 2), ("4d", 4), ("16d", 5)] {
        scenario.ok(&["policy", "--retention", retention]).await;
        live(&scenario, days, 20).await;
    }
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_tenfold_backfill_doubles_the_buckets_without_a_rebuild() {
    let scenario = Scenario::inbox_with(&["--retention=3d"]).await;
    live_with_samples(&scenario, 3, 18_000).await;
    let usual = buckets(&scenario).await;

    receive(&scenario, 180_000).await;
    let (yesterday, before) = (today(&scenario), scans(&scenario).await);
    night(&scenario).await;
    let scanned = scanned_since(&scenario, &before).await;
    assert_eq!(scanned.first(), Some(&yesterday));
    assert!(buckets(&scenario).await >= 2 * usual);

    // The segments from before the doubling expire, and then the backfill does.
    live_with_samples(&scenario, 3, 1_000).await;
    live(&scenario, 4, 1_000).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn no_key_is_lost_in_a_week_without_messages_or_a_week_without_maintenance() {
    let scenario = Scenario::inbox_with(&["--retention=12d"]).await;
    live(&scenario, 3, 20).await;
    for _ in 0..7 {
        night(&scenario).await;
    }
    live(&scenario, 2, 20).await;
    for _ in 0..7 {
        receive(&scenario, 20).await;
        scenario.skip_days(1);
        assert_duplicates_are_detected(&scenario, "read committed").await;
    }
    live(&scenario, 9, 20).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_overfull_bucket_stays_missing_until_a_repair_which_many_of_them_call_for() {
    let scenario = Scenario::inbox_with(&["--retention=2d"]).await;
    // About 2,150 ids for each of 11 buckets. A bucket has room for 1,900.
    let crowd = format!(
        "create table crowd as select id, bucket
         from generate_series(1, 2200000) as number,
           cast(lpad(to_hex(number), 32, '0') as uuid) as id,
           int8and(uuid_hash_extended(id, {}), 1023) as bucket
         where bucket < 11",
        state(&scenario).await["seed"]
    );
    scenario.admin.execute(&crowd).await;
    let overfill = async |condition: &str| {
        let rows = format!(
            "insert into inbox (message_id, topic)
             select id, case row_number() over () when 1 then 'sample' else 'bulk' end
             from crowd where {condition}"
        );
        scenario.admin.execute(&without_guard(&rows)).await;
    };
    let missing = async || {
        let query = format!(
            "select 1024 - count(*) from {}",
            filter_table(&scenario).await
        );
        let missing: i64 = scenario.admin.value(&query).await;
        assert_eq!(filter(&scenario).await["missing_buckets"], missing);
        missing
    };

    overfill("bucket = 0").await;
    live(&scenario, 2, 2_000).await;
    assert_eq!(missing().await, 1);
    assert_eq!(scenario.problems().await, [""; 0]);

    overfill("bucket > 0").await;
    live(&scenario, 7, 2_000).await;
    assert_eq!(missing().await, 11);
    let status = status(&scenario).await;
    assert_eq!(status["status"], "warning");
    assert_eq!(status["problems"][0]["kind"], "filter");
    let remedy = status["problems"][0]["remedy"].to_string();
    assert!(remedy.contains("not during a pause"), "{remedy}");

    // The crowded partitions have expired by now.
    scenario.follow_remedy().await;
    assert_eq!(missing().await, 0);
    assert_filter_is_complete(&scenario).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_filter_shrinks_after_a_large_adopted_table_has_expired() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text not null)";
    scenario.app.execute(table).await;
    scenario.app.execute(&insert_many(300_000)).await;
    let adopt = [
        "adopt",
        "--inbox=inbox",
        "--yes",
        "--retention=4d",
        "--removal-delay=0s",
    ];
    scenario.ok(&adopt).await;
    let adopted = "select tableoid::regclass::text from inbox limit 1";
    let adopted: String = scenario.admin.value(adopted).await;

    // Live until the eve of the adopted table's expiry. Its range reaches beyond the adoption.
    live_with_samples(&scenario, 4, 15_000).await;
    let end = day(&filter(&scenario).await["segments"][0]["until"]);
    let remaining = (end + TimeDelta::days(3) - today(&scenario)).num_days();
    live_with_samples(&scenario, remaining.try_into().unwrap(), 15_000).await;
    let large = filter(&scenario).await;
    let buckets_before = &large["buckets"];
    assert_eq!(buckets_before, 4_096, "it is not a day's traffic");
    assert!(scenario.exists(&adopted).await);

    // While the smaller filter is built, inserts search only yesterday, as on any other night.
    receive(&scenario, 15_000).await;
    let (yesterday, before) = (today(&scenario), scans(&scenario).await);
    let gates = Gates::close(&scenario).await;
    scenario.skip_days(1);
    let run = tokio::spawn(scenario.inboxd(&["run"]).run());
    let segments = large["segments"].as_array().unwrap().len();
    Gates::wait_at(&scenario, segments.try_into().unwrap()).await;
    assert!(!scenario.exists(&adopted).await);
    assert_eq!(days_used_by_new_message(&scenario).await[0], yesterday);
    for isolation in ISOLATION_LEVELS {
        assert_duplicates_are_detected(&scenario, isolation).await;
    }

    // No partial filter comes in between, and the new one is made from the old one.
    drop(gates);
    run.await.unwrap().success();
    let scanned = scanned_since(&scenario, &before).await;
    assert_eq!(scanned.first(), Some(&yesterday));
    let small = filter(&scenario).await;
    assert_eq!(small["number"], large["number"].as_i64().unwrap() + 1);
    assert_eq!(small["buckets"], 1_024);
    assert_eq!(
        days_used_by_new_message(&scenario).await,
        [today(&scenario)]
    );
    assert_filter_is_complete(&scenario).await;
    let bytes = bytes_per_id(&scenario).await;
    assert!(bytes <= MAX_BYTES_PER_ID, "{bytes}");
}

/// The days whose partitions the insert of a new message locks. The fast path locks only today's.
async fn days_used_by_new_message(scenario: &Scenario) -> Vec<NaiveDate> {
    let new = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'new')";
    // The first message of a day has to record that day, and so never takes the fast path.
    scenario.app.execute(new).await;
    let mut transaction = scenario.open_transaction(new).await;
    let locked = r"select to_date(right(relname, 10), 'YYYY_MM_DD')
                   from pg_locks join pg_class on oid = relation
                   where pid = pg_backend_pid() and relname ~ '^inbox_\d{4}_\d\d_\d\d$'
                   group by 1 order by 1";
    let days = sqlx::query_scalar(locked).fetch_all(&mut transaction).await;
    commit(transaction).await;
    days.unwrap()
}

/// Changes the filter's table so that no maintenance run notices it.
async fn edit_filter(scenario: &Scenario, statement: &str) {
    let table = filter_table(scenario).await;
    // The statement marks the table as damaged in its comment.
    let comment = format!("select obj_description('{table}'::regclass)");
    let comment: String = scenario.admin.value(&comment).await;
    let edit = format!("{statement}; comment on table {table} is $${comment}$$");
    scenario.admin.execute(&edit).await;
}

#[tokio::test]
async fn a_merge_removes_copies_but_keeps_a_missing_bucket_missing_and_a_key_in_two_segments() {
    let scenario = Scenario::inbox_with(&["--retention=11d", "--removal-delay=0s"]).await;
    live(&scenario, 1, 2_000).await;
    // The duplicate moves to the second day, whose messages make each bucket split into four.
    assert_eq!(scenario.deliver(1).await, Ok(0));
    live_with_samples(&scenario, 1, 50_000).await;
    assert_eq!(buckets(&scenario).await, 4_096);

    // This is what an overfull bucket looks like.
    let table = filter_table(&scenario).await;
    let bucket_of_duplicate = format!(
        "select uuid_hash_extended('{}', {}) & 4095",
        message_id(1),
        state(&scenario).await["seed"]
    );
    let missing = scenario.admin.value::<i64>(&bucket_of_duplicate).await ^ 1;
    let delete = format!("delete from {table} where bucket = {missing}");
    edit_filter(&scenario, &delete).await;

    scenario.ok(&["policy", "--retention=3d"]).await;
    live(&scenario, 1, 20).await;
    let merged = filter(&scenario).await;
    assert_eq!(merged["buckets"], 1_024);
    assert_eq!(merged["missing_buckets"], 1);
    // With three segments, each bucket has four bytes of ends.
    let table = filter_table(&scenario).await;
    let fingerprints = format!("select sum(length(fingerprints) - 4) / 4 from {table}");
    let fingerprints: i64 = scenario.admin.value(&fingerprints).await;
    assert!((51_800..=52_022).contains(&fingerprints), "{fingerprints}");

    live_with_samples(&scenario, 1, 20).await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn the_filter_stays_small_for_a_month_after_the_retention_goes_from_a_week_to_a_year() {
    let scenario = Scenario::inbox().await;
    live_with_samples(&scenario, 8, 13_000).await;
    scenario.ok(&["policy", "--retention=365d"]).await;
    for night in 1..=30 {
        live_with_samples(&scenario, 1, 13_000).await;
        let bytes = bytes_per_id(&scenario).await;
        println!("night {night}: {bytes:.1} bytes per id");
        assert!(bytes <= 16.0, "night {night}: {bytes}");
    }
    assert!(buckets(&scenario).await > 1_024);
    assert_eq!(filter(&scenario).await["missing_buckets"], 0);
}

/// Stops each step of a rebuild before it creates its table, until the test lets it pass.
struct Gates(PgConnection);

impl Gates {
    /// Gate number N stops the build that finds a filter with N segments. Each step adds one
    /// segment, provided that the days have 20 messages each.
    async fn close(scenario: &Scenario) -> Self {
        limit_steps_to(scenario, 30).await;
        let stop = format!(
            "create function stop() returns event_trigger language plpgsql set lock_timeout = 0
             as $stop$ begin
                 perform pg_advisory_xact_lock(
                     56, coalesce(jsonb_array_length(state #> '{{filter,segments}}'), 0))
                 from ({STATE}) as guard
                 where current_query() ~ 'fingerprints bytea' and state ? 'filter';
             end $stop$;
             create event trigger stop on ddl_command_start when tag in ('CREATE TABLE')
             execute function stop()"
        );
        scenario.admin.execute(&stop).await;
        let mut session = scenario.admin.connect().await;
        let lock = "select pg_advisory_lock(56, gate) from generate_series(0, 20) as gate";
        attempt_on(&mut session, lock).await.unwrap();
        Self(session)
    }

    async fn wait_at(scenario: &Scenario, gate: i64) {
        let waits = "select from pg_locks where not granted and classid = 56";
        scenario
            .wait_for(&format!("{waits} and objid = {gate}"))
            .await;
    }

    async fn open(&mut self, gate: i64) {
        let unlock = format!("select pg_advisory_unlock(56, {gate})");
        attempt_on(&mut self.0, &unlock).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rebuild_detects_duplicates_at_each_step_and_continues_where_it_was_killed() {
    let scenario = Scenario::inbox().await;
    live(&scenario, 8, 20).await;
    // The guard finds this row only if the first step has raised the sequence.
    let future = "insert into inbox (message_id, topic, inbox_day)
                  values (gen_random_uuid(), 'sample', current_date + 3)";
    scenario.admin.execute(&without_guard(future)).await;

    let mut gates = Gates::close(&scenario).await;
    let mut repair = scenario.inboxd(&["repair"]).start();
    let first_day: NaiveDate = FIRST_DAY.parse().unwrap();
    for covered in 0..=4 {
        Gates::wait_at(&scenario, covered).await;
        let coverage = check_filter(&scenario.admin).await;
        assert!(coverage.iter().all(|it| it.has_oldest_partition));
        let expected = (covered > 0).then(|| first_day + TimeDelta::days(covered));
        assert_eq!(coverage.map(|coverage| coverage.until), expected);
        for isolation in ISOLATION_LEVELS {
            assert_duplicates_are_detected(&scenario, isolation).await;
        }
        if covered < 4 {
            gates.open(covered).await;
        }
    }
    repair.process.kill().await.unwrap();
    let terminate = "select pg_terminate_backend(pid) from pg_locks where not granted";
    scenario.admin.execute(terminate).await;
    scenario.admin.wait_for_end_of_inboxd().await;
    drop(gates);
    // Inserts also search the days up to the future one that has a row.
    assert_eq!(
        status(&scenario).await["inboxes"][0]["filter_progress"],
        json!({"covered_partitions": 4, "closed_partitions": 8, "searched_partitions": 8})
    );

    let before = scans(&scenario).await;
    assert_eq!(scenario.run().await.done("filter"), ["inbox"]);
    let scanned = scanned_since(&scenario, &before).await;
    assert_eq!(scanned.first(), Some(&(first_day + TimeDelta::days(4))));
    assert_filter_is_complete(&scenario).await;
    let progress = &status(&scenario).await["inboxes"][0]["filter_progress"];
    assert_eq!(*progress, Value::Null);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rebuild_in_one_step_or_a_few_has_the_same_segments_as_the_nightly_builds() {
    let scenario = Scenario::inbox().await;
    live(&scenario, 5, 20).await;
    // The order of the fingerprints within a segment is arbitrary, so compare the ends.
    let layout = async || {
        let query = format!(
            "select string_agg(length(fingerprints) || ':'
               || substring(fingerprints from length(fingerprints) - 7)::text, ' ' order by bucket)
             from {}",
            filter_table(&scenario).await
        );
        let ends: String = scenario.admin.value(&query).await;
        (filter(&scenario).await["segments"].take(), ends)
    };
    let nightly = layout().await;

    for (messages_per_step, expected_steps) in [(1_000_000, 1), (45, 3)] {
        limit_steps_to(&scenario, messages_per_step).await;
        let progress = scenario.ok(&["repair"]).await.stderr;
        let steps = progress.matches("of 5 closed partitions").count();
        assert_eq!(steps, expected_steps, "{progress}");
        assert_filter_is_complete(&scenario).await;
        assert_eq!(layout().await, nightly);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repair_finishes_all_steps_during_a_pause_and_prints_its_progress() {
    let scenario = Scenario::inbox().await;
    live(&scenario, 8, 20).await;
    scenario.ok(&["pause", "--for=1h"]).await;
    limit_steps_to(&scenario, 30).await;
    let progress = scenario.ok(&["repair"]).await.stderr;
    let steps = progress.matches("of 8 closed partitions").count();
    assert!(steps > 6, "{progress}");
    for searched in ["searches 9 partitions", "searches 2 partitions"] {
        assert!(progress.contains(searched), "{progress}");
    }
    assert_filter_is_complete(&scenario).await;
    assert_eq!(state(&scenario).await["is_filter_requested"], false);
    let tables = "select count(*) from pg_class where relname ~ '^inbox_filter_[0-9]+$'";
    assert!(scenario.admin.value::<i64>(tables).await <= 2);
}

/// Two ways to put a message into the oldest partition that only the catalog shows.
fn changes_of_the_oldest_partition() -> [String; 2] {
    let alter = format!("alter table {FIRST_PARTITION}");
    let insert = format!(
        "insert into {FIRST_PARTITION} (message_id, topic, inbox_day)
         values (gen_random_uuid(), 'sample', '{FIRST_DAY}')"
    );
    [
        format!(
            "{alter} disable trigger inboxd_guard; {insert};
             {alter} enable always trigger inboxd_guard"
        ),
        format!(
            "alter table inbox detach partition {FIRST_PARTITION}; {insert};
             alter table inbox attach partition {FIRST_PARTITION}
             for values from ('{FIRST_DAY}') to ('2027-03-02')"
        ),
    ]
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rebuild_starts_again_if_a_covered_partition_changes_between_its_steps() {
    for change in changes_of_the_oldest_partition() {
        let scenario = Scenario::inbox().await;
        live(&scenario, 4, 20).await;
        let mut gates = Gates::close(&scenario).await;
        let mut repair = scenario.inboxd(&["repair"]).start();
        gates.open(0).await;
        Gates::wait_at(&scenario, 1).await;
        scenario.admin.execute(&change).await;
        drop(gates);
        assert!(repair.ended().await.success(), "{}", repair.log());
        assert_filter_is_complete(&scenario).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_filter_is_not_copied_if_a_covered_partition_changes_while_the_run_waits() {
    let scenario = Scenario::inbox().await;
    live(&scenario, 3, 20).await;
    let writer = scenario.open_transaction(&insert(2)).await;
    scenario.skip_days(1);
    let run = tokio::spawn(scenario.inboxd(&["run"]).run());
    scenario.wait_for_closing().await;
    let [disable_guard, _] = changes_of_the_oldest_partition();
    attempt(&scenario.admin, &disable_guard).await.unwrap();
    commit(writer).await;
    run.await.unwrap().success();
    assert_filter_is_complete(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn partitions_expire_on_time_while_the_filter_cannot_be_built_for_three_weeks() {
    let scenario = Scenario::inbox().await;
    live(&scenario, 3, 20).await;
    scenario.admin.execute(FAIL_BUILDS).await;
    let first_day: NaiveDate = FIRST_DAY.parse().unwrap();
    for _ in 0..21 {
        receive(&scenario, 20).await;
        scenario.skip_days(1);
        let run = scenario.inboxd(&["run", "--json"]).run().await;
        assert!(!run.failures().is_empty(), "{run:?}");
        assert_no_reset(&run);
        // Seven days of retention, and two nights that make up the removal delay.
        let oldest = first_day.max(today(&scenario) - TimeDelta::days(9));
        assert_eq!(scans(&scenario).await.keys().next(), Some(&oldest));
        check_filter(&scenario.admin).await;
        assert_duplicates_are_detected(&scenario, "read committed").await;
    }

    scenario.admin.execute("drop event trigger fail").await;
    assert_no_reset(&night(&scenario).await);
    assert_eq!(scenario.events("exposure").await, [Value::Null; 0]);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_stored_key_that_is_null_does_not_stop_a_rebuild() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid unique, topic text)";
    scenario.app.execute(table).await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--ahead=1"])
        .await;
    scenario
        .app
        .execute("insert into inbox default values")
        .await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.live_days(1).await;

    scenario.ok(&["repair"]).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}
