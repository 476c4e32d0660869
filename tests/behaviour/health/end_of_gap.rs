//! The deduplication gap of a failed test insert lasts as long as its cause, and no longer.

use std::{
    fs::File,
    os::unix::fs::{MetadataExt, chown},
};

use super::damaged_indexes::{
    after_first_repair, assert_stays_failing, count_events, with_incomplete_index,
};
use crate::support::{
    Server,
    filter::without_guard,
    indexes::{NOT_RECOGNISED, deliver_text_ids, with_changed_collation, without_index},
    scenario::{
        FIRST_PARTITION, Scenario, UUIDV7, attempt, commit, insert, insert_id, later_message_id,
    },
};

/// Delivers a message whose index entry is sound, and lets midnight pass, so that the usual test
/// picks it. `day` is the number of days since the first.
async fn pass_midnight(scenario: &Scenario, day: u32) {
    let insert = insert_id(later_message_id(day, 100));
    assert_eq!(attempt(&scenario.app, &insert).await, Ok(1));
    scenario.skip_days(1);
    scenario.inboxd(&["run"]).run().await;
}

async fn has_gap(scenario: &Scenario) -> bool {
    scenario.problems().await.contains(&NOT_RECOGNISED.into())
}

#[tokio::test]
async fn the_gap_outlasts_midnight_and_ends_when_the_damaged_partition_has_expired() {
    let scenario = after_first_repair(&["--retention=2d"]).await;
    pass_midnight(&scenario, 1).await;
    assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
    assert_eq!(count_events(&scenario, "count").await, 0);

    pass_midnight(&scenario, 2).await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn after_a_change_of_the_collation_the_count_follows_the_reindex() {
    let Some(scenario) = with_changed_collation().await else {
        return;
    };
    let prefer_indexes = "alter database shop set random_page_cost = 1.1";
    scenario.app.execute(prefer_indexes).await;
    let reindex_today = attempt(&scenario.app, "reindex table inbox_2027_03_03").await;
    reindex_today.unwrap();
    // The test is only a sample: it would pass if the oldest row had a twin with a sound index.
    let doubled = deliver_text_ids(&scenario, 501, 1000).await;
    for _ in 0..2 {
        scenario.skip_days(1);
        scenario.inboxd(&["run"]).run().await;
        assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
    }
    assert_eq!(count_events(&scenario, "count").await, 0);

    attempt(&scenario.app, "reindex table inbox").await.unwrap();
    scenario.run().await;
    let counted = format!("inbox: {doubled} messages were accepted twice");
    assert_eq!(scenario.problems().await, [counted]);
}

#[tokio::test]
async fn partitions_that_have_never_had_a_row_do_not_use_up_the_sample() {
    // A UUIDv7 inbox begins with empty partitions for its whole retention period.
    let scenario = with_incomplete_index(&[UUIDV7, "--retention=20d"]).await;
    assert!(has_gap(&scenario).await);
    pass_midnight(&scenario, 1).await;
    assert!(has_gap(&scenario).await);
    scenario.app.execute("reindex table inbox").await;
    assert!(!has_gap(&scenario).await);
}

#[tokio::test]
async fn a_locked_older_row_postpones_the_test_but_one_that_violates_a_check_passes() {
    let scenario = after_first_repair(&[]).await;
    pass_midnight(&scenario, 1).await;
    let lock = format!("select from {FIRST_PARTITION} for update");
    let consumer = scenario.open_transaction(&lock).await;
    assert!(has_gap(&scenario).await);
    commit(consumer).await;

    let check = format!(
        "alter table inbox add check (message_id >= '{}') not valid",
        later_message_id(1, 0)
    );
    scenario.app.execute(&check).await;
    let violated = "inbox: redeliveries of some stored messages fail";
    scenario.app.execute("reindex table inbox").await;
    assert_eq!(scenario.problems().await, [violated]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_ends_the_gap_of_a_single_failed_test_after_one_repair() {
    let scenario = Scenario::inbox_with(&["--ahead=2"]).await;
    pass_midnight(&scenario, 0).await;
    scenario.live_days(1).await;
    // The filter lacks the only row of yesterday, so a repair helps.
    let row = format!(
        "insert into inbox values ('{}', 'test', null, '2027-03-02')",
        later_message_id(1, 1)
    );
    scenario.admin.execute(&without_guard(&row)).await;
    assert!(has_gap(&scenario).await);

    scenario.serve().await.wait_for_status("healthy").await;
    assert_eq!(count_events(&scenario, "repair").await, 1);
}

/// Gives an empty partition 32 GB of empty pages, which take no space on the disk.
async fn add_empty_pages(scenario: &Scenario, partition: &str) {
    let query = format!(
        "select current_setting('data_directory') || '/' || pg_relation_filepath('{partition}')"
    );
    let first: String = scenario.admin.value(&query).await;
    let owner = std::fs::metadata(&first).unwrap().uid();
    let further = (1..32).map(|segment| format!("{first}.{segment}"));
    for path in further.chain([first.clone()]) {
        File::create(&path).unwrap().set_len(1 << 30).unwrap();
        chown(&path, Some(owner), None).unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_that_begins_with_many_empty_pages_does_not_keep_the_gap_open() {
    let scenario = after_first_repair(&[]).await;
    add_empty_pages(&scenario, "inbox_2027_03_02").await;
    assert_eq!(scenario.deliver(4).await, Ok(1));
    // From now on, the usual test searches that partition too.
    scenario.skip_days(1);

    let reindex = format!("reindex table {FIRST_PARTITION}");
    scenario.app.execute(&reindex).await;
    assert!(!has_gap(&scenario).await);
    assert_eq!(count_events(&scenario, "exposure").await, 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn with_many_partitions_healthz_names_the_gap_and_recovers_after_the_reindex() {
    let days: i64 = std::env::var("PARTITIONS").map_or(20, |days| days.parse().unwrap());
    let scenario = Scenario::on(Server::start(&[("max_locks_per_transaction", "1024")])).await;
    let ahead = format!("--ahead={}", days + 1);
    scenario.ok(&["init", "--retention=400d", &ahead]).await;
    without_index(&scenario, FIRST_PARTITION, &insert(1)).await;
    scenario.skip_days(1);
    assert!(has_gap(&scenario).await);
    let rows = format!(
        "insert into inbox select md5(day::text)::uuid, 'test', null, date '2027-03-01' + day
         from generate_series(1, {days} - 1) as day"
    );
    scenario.admin.execute(&without_guard(&rows)).await;
    scenario.skip_days(days - 1);
    scenario.ok(&["policy", "--ahead=2"]).await;

    let services = [scenario.serve().await];
    assert_stays_failing(&scenario, &services).await;
    let answer = services[0].send("GET", "/healthz").await;
    assert_eq!(answer.status(), 503);
    let body = answer.text().await.unwrap();
    assert!(body.contains(NOT_RECOGNISED), "{body}");

    let reindex = format!("reindex table {FIRST_PARTITION}");
    scenario.app.execute(&reindex).await;
    services[0].wait_for_status("healthy").await;
}
