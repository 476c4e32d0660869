//! inboxd drops a partition only under the name that it has given it.

use crate::support::scenario::{GUARDED, Scenario, UUIDV7, later_message_id};

const SHORT: [&str; 2] = ["--retention=1d", "--removal-delay=0s"];

/// Gives each partition the comment of the first format, which has no name.
const FORGET_NAMES: &str = "update pg_description set description = 'Managed by inboxd'
    where objoid in (select inhrelid from pg_inherits where inhparent = 'inbox'::regclass)";

/// An inbox with the partitions of 1 to 4 March.
async fn four_days(mode: &str, format: &str) -> Scenario {
    let scenario = Scenario::inbox_with(&[&SHORT[..], &[mode, "--ahead=3"]].concat()).await;
    scenario.admin.execute(format).await;
    scenario
}

/// Lets 1 to 3 March expire and be removed.
async fn expire(scenario: &Scenario) {
    scenario.skip_days(2);
    scenario.live_days(3).await;
}

async fn assert_is_kept(scenario: &Scenario, table: &str) {
    assert!(scenario.exists(table).await, "{table}");
    assert!(!scenario.is_attached(table).await, "{table}");
}

#[tokio::test]
async fn a_renamed_or_moved_partition_is_kept_when_it_expires() {
    for (mode, format) in [(GUARDED, ""), (UUIDV7, ""), (GUARDED, FORGET_NAMES)] {
        let scenario = four_days(mode, format).await;
        let changes = "alter table inbox detach partition inbox_2027_03_01;
            alter table inbox_2027_03_01 rename to evidence_2027_03_01;
            create schema archive; alter table inbox_2027_03_02 set schema archive";
        scenario.app.execute(changes).await;
        scenario.run().await;
        assert_eq!(scenario.deliver(1).await, Ok(0));

        expire(&scenario).await;
        assert_is_kept(&scenario, "evidence_2027_03_01").await;
        assert_is_kept(&scenario, "archive.inbox_2027_03_02").await;
        assert!(!scenario.exists("inbox_2027_03_03").await);
        assert_eq!(scenario.problems().await, [""; 0]);
        let history = scenario.ok(&["history", "--json"]).await.stdout;
        let event = "kept the renamed or moved partition evidence_2027_03_01";
        assert!(history.contains(event), "{history}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_renamed_inbox_still_drops_its_days() {
    let loses_functions = "alter table inbox rename to orders;
        drop function inbox_note_change, inbox_check_ctid cascade";
    let renames_schemas = "alter schema inboxd_partitions rename to days;
        create schema shop; alter table inbox set schema shop";
    for format in ["", FORGET_NAMES] {
        for (mode, migration) in [(UUIDV7, loses_functions), (GUARDED, renames_schemas)] {
            let scenario = four_days(mode, format).await;
            scenario.app.execute(migration).await;
            expire(&scenario).await;
            let left = "select count(*) from pg_class where relname ~ '_2027_03_0[123]$'";
            assert_eq!(scenario.app.value::<i64>(left).await, 0, "{migration}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_renamed_adopted_table_is_kept() {
    for format in ["", FORGET_NAMES] {
        let scenario = Scenario::empty().await;
        let table = "create table inbox (message_id uuid primary key, topic text)";
        scenario.app.execute(table).await;
        assert_eq!(scenario.deliver(1).await, Ok(1));
        let adopt = ["adopt", "--inbox=inbox", "--yes"];
        scenario.ok(&[&adopt[..], &SHORT].concat()).await;
        scenario.admin.execute(format).await;
        scenario
            .app
            .execute("alter table inbox_adopted rename to old")
            .await;
        expire(&scenario).await;
        assert_is_kept(&scenario, "old").await;
    }
}

#[tokio::test]
async fn the_users_own_partitions_are_dropped_under_any_name() {
    let scenario = Scenario::empty().await;
    let (first, second) = (later_message_id(0, 0), later_message_id(1, 0));
    let table = format!(
        "create table inbox (message_id uuid primary key) partition by range (message_id);
         create table older partition of inbox for values from (minvalue) to ('{first}');
         create table newer partition of inbox for values from ('{first}') to ('{second}')"
    );
    scenario.app.execute(&table).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes"];
    scenario.ok(&[&adopt[..], &SHORT].concat()).await;
    scenario
        .app
        .execute("alter table newer rename to theirs")
        .await;
    expire(&scenario).await;
    assert!(!scenario.exists("older").await);
    assert!(!scenario.exists("theirs").await);
}
