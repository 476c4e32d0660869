//! A migration that renames, replaces or drops the objects of one inbox stops no other inbox, and
//! lets no duplicate in without a report.

use crate::support::scenario::{FIRST_PARTITION, Scenario, attempt, insert};

/// Each kind of relation that can take the name `{name}` from the table `{renamed}`.
const SUCCESSORS: [&str; 9] = [
    "create view {name} as select * from {renamed}",
    "create table {name} (like {renamed})",
    "create table {name} (like {renamed} including comments) partition by range ({column})",
    "create materialized view {name} as select * from {renamed} limit 0",
    "create foreign table {name} (id int) server nowhere",
    "create sequence {name}",
    "create type {name} as (id int)",
    "create table {name}_other (id int); create index {bare_name} on {name}_other (id)",
    "select",
];

/// The inboxes `shop.inbox`, with message 1 of yesterday, and `public.second`.
async fn two_inboxes() -> Scenario {
    let scenario = Scenario::empty().await;
    let setup =
        "create foreign data wrapper dummy; create server nowhere foreign data wrapper dummy;
        grant usage on foreign server nowhere to app; create schema shop authorization app";
    scenario.admin.execute(setup).await;
    let first = ["--inbox=shop.inbox", "--partition-schema=days"];
    for flags in [&first[..], &["--inbox=second"]] {
        scenario.ok(&[&["init", "--ahead=1"], flags].concat()).await;
    }
    assert_eq!(deliver(&scenario, "shop.inbox").await, Ok(1));
    scenario.live_days(1).await;
    scenario
}

async fn deliver(scenario: &Scenario, inbox: &str) -> Result<u64, String> {
    attempt(&scenario.app, &insert(1).replacen("inbox", inbox, 1)).await
}

/// Applies a migration, after which the first inbox has the name `inbox`. No delivery may be accepted
/// twice, and the next run must repair that inbox and maintain the second.
async fn migrate(scenario: &Scenario, migration: &str, inbox: &str) {
    scenario.app.execute(migration).await;
    assert_ne!(deliver(scenario, inbox).await, Ok(1), "{migration}");

    scenario.skip_days(1);
    let run = scenario.inboxd(&["run"]).run().await;
    let tomorrow = scenario
        .app
        .partition_name(1)
        .await
        .replace("inbox", "second");
    assert!(scenario.is_attached(&tomorrow).await, "{run:?}");
    let status = scenario.inboxd(&["status", "--inbox=second"]).run().await;
    assert_eq!(status.code, Some(0), "{migration}: {status:?}");
    assert_eq!(
        deliver(scenario, inbox).await,
        Ok(0),
        "{migration}: {run:?}"
    );
}

fn replacement(successor: &str, schema: &str, name: &str, column: &str) -> String {
    let successor = successor
        .replace("{name}", &format!("{schema}.{name}"))
        .replace("{bare_name}", name)
        .replace("{renamed}", &format!("{schema}.renamed"))
        .replace("{column}", column);
    format!("alter table {schema}.{name} rename to renamed; {successor}")
}

#[tokio::test]
async fn a_renamed_inbox_is_repaired_although_a_view_has_its_old_name() {
    let scenario = two_inboxes().await;
    let migration = replacement(SUCCESSORS[0], "shop", "inbox", "");
    scenario.app.execute(&migration).await;
    let error = scenario
        .app
        .psql(&insert(1).replacen("inbox", "shop.inbox", 1))
        .await;
    assert!(error.unwrap_err().contains("Run `inboxd run`"));
    migrate(&scenario, "", "shop.inbox").await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_renamed_inbox_is_repaired_whatever_has_its_old_name() {
    for successor in &SUCCESSORS[1..] {
        let scenario = two_inboxes().await;
        let migration = replacement(successor, "shop", "inbox", "inbox_day");
        migrate(&scenario, &migration, "shop.renamed").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_is_repaired_if_another_schema_takes_the_name_of_one_of_its_own() {
    let of_table = "alter schema shop rename to renamed; create schema shop;
        create table shop.inbox (like renamed.inbox)";
    let of_partitions = "alter schema days rename to renamed; create schema days;
        create view days.inbox_filter_2 as select * from renamed.inbox_filter_2 limit 0";
    for (migration, inbox) in [(of_table, "renamed.inbox"), (of_partitions, "shop.inbox")] {
        migrate(&two_inboxes().await, migration, inbox).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_is_repaired_whatever_takes_the_name_of_a_partition_or_of_its_filter() {
    let scenario = two_inboxes().await;
    // The views would otherwise block the removal of their partitions for over a week.
    scenario
        .ok(&["policy", "--inbox=shop.inbox", "--retention=30d"])
        .await;
    let newest_filter = r"select relname::text from pg_class where relname ~ '^inbox_filter_\d+$'
        and relkind = 'r' order by oid desc limit 1";
    for (number, successor) in SUCCESSORS.into_iter().enumerate() {
        // Each delivery has moved the message to the partition of its day.
        let partition =
            "select relname::text from shop.inbox join pg_class on oid = inbox.tableoid";
        scenario.live_days(1).await;
        let mut migration = String::new();
        for (query, column) in [(partition, "inbox_day"), (newest_filter, "bucket")] {
            let name: String = scenario.app.value(query).await;
            migration += &replacement(successor, "days", &name, column)
                .replace("renamed", &format!("old_{column}_{number}"));
            migration += ";";
        }
        migrate(&scenario, &migration, "shop.inbox").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn duplicates_that_pass_the_filter_of_another_inbox_after_a_swap_of_schemas_are_reported() {
    let scenario = two_inboxes().await;
    let other = [
        "init",
        "--inbox=inbox",
        "--ahead=1",
        "--partition-schema=other",
    ];
    scenario.ok(&other).await;
    // The filters of both inboxes get the same number.
    scenario.ok(&["repair", "--inbox=inbox"]).await;
    for inbox in ["shop.inbox", "inbox"] {
        let message = insert(2).replacen("inbox", inbox, 1);
        assert_eq!(attempt(&scenario.app, &message).await, Ok(1));
    }
    let swap = "alter schema days rename to swapped; alter schema other rename to days;
        alter schema swapped rename to other";
    scenario.app.execute(swap).await;
    assert_eq!(deliver(&scenario, "shop.inbox").await, Ok(1));

    scenario.run().await;
    let problems = scenario.problems().await.concat();
    assert!(problems.contains("accepted twice"), "{problems}");
}

#[tokio::test]
async fn an_inbox_that_is_a_partition_of_another_table_does_not_count_as_renamed() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.skip_days(1);
    let attach = "create table top (like inbox) partition by list (topic);
        alter table top attach partition inbox default";
    scenario.app.execute(attach).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn the_loss_of_both_schemas_is_reported_until_it_is_acknowledged() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let drop = "drop schema inboxd, inboxd_partitions cascade";
    scenario.app.execute(drop).await;
    for _ in 0..2 {
        assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
        let loss = "inbox: the messages of all days up to Mon 1 Mar are gone";
        assert_eq!(scenario.problems().await, [loss]);
        scenario.skip_days(1);
    }
    scenario.follow_remedy().await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn after_the_loss_of_all_partitions_each_day_needs_its_own_acknowledgement() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.live_days(2).await;
    scenario
        .app
        .execute("drop schema inboxd_partitions cascade")
        .await;
    scenario.inboxd(&["run"]).run().await;
    scenario.ok(&["acknowledge", "2027-03-01"]).await;
    let loss = "inbox: the messages of Tue 2 Mar and 1 more day are gone";
    assert_eq!(scenario.problems().await, [loss]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_script_in_the_docs_restores_more_messages_than_the_lock_table_holds() {
    let page = include_str!("../../../docs/backups.md");
    let (_, section) = page.split_once("## Restoring lost messages").unwrap();
    let script = section
        .split("```")
        .nth(1)
        .unwrap()
        .trim_start_matches("sql");

    let scenario = Scenario::second_day().await;
    let accident = format!(
        "create table backup as select * from inbox;
         insert into backup select gen_random_uuid(), 'test', now() from generate_series(2, 30000);
         drop table inboxd_partitions.{FIRST_PARTITION}"
    );
    scenario.app.execute(&accident).await;
    scenario.follow_remedy().await;
    scenario.run().await;
    scenario.app.psql(script).await.unwrap();

    let rows: i64 = scenario.app.value("select count(*) from inbox").await;
    assert_eq!((rows, scenario.deliver(1).await), (30_000, Ok(0)));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_history_knows_a_former_inbox_and_rejects_a_misspelt_one() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let history = async |name| scenario.inboxd(&["history", "--inbox", name]).run().await;
    history("inbx").await.fails(1, "inbx is not an inbox");

    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    assert!(history("inbox").await.success().stdout.contains("init"));
}
