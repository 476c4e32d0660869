//! A role that loses `select` on an inbox loses all that inboxd has granted to it, and no more.

use crate::support::scenario::{FIRST_PARTITION, GUARDED, Scenario, UUIDV7, attempt, insert};

const HISTORY: &str = "inboxd.events";

/// An inbox that the role `analyst` may read.
async fn with_reader(flags: &[&str]) -> Scenario {
    let scenario = Scenario::inbox_with(&[flags, &["--ahead=1"]].concat()).await;
    let roles = "create role analyst login; create role newcomer login";
    scenario.admin.execute(roles).await;
    change(&scenario, "grant select on inbox to analyst").await;
    assert!(may_read(&scenario, "analyst", &partition()).await);
    assert!(may_read(&scenario, "analyst", HISTORY).await);
    scenario
}

fn partition() -> String {
    format!("inboxd_partitions.{FIRST_PARTITION}")
}

/// Executes the statements, and then a run.
async fn change(scenario: &Scenario, statements: &str) {
    scenario.app.execute(statements).await;
    assert_eq!(scenario.run().await.failures(), [""; 0]);
}

async fn may_read(scenario: &Scenario, role: &str, table: &str) -> bool {
    let result = attempt(&scenario.admin.as_role(role), &format!("table {table}")).await;
    result.map_err(|code| assert_eq!(code, "42501")).is_ok()
}

#[tokio::test]
async fn a_former_reader_of_the_only_inbox_can_be_dropped() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = with_reader(&[mode]).await;
        scenario.live_days(1).await;
        change(&scenario, "revoke select on inbox from analyst").await;
        scenario.admin.execute("drop role analyst").await;

        change(&scenario, "grant select on inbox to public").await;
        assert!(may_read(&scenario, "newcomer", HISTORY).await);
        let only_insert = "revoke select on inbox from public; grant insert on inbox to newcomer";
        change(&scenario, only_insert).await;
        assert!(!may_read(&scenario, "newcomer", HISTORY).await);
        let newcomer = scenario.admin.as_role("newcomer");
        assert_eq!(attempt(&newcomer, &insert(1)).await, Ok(0));
        assert_eq!(attempt(&newcomer, &insert(2)).await, Ok(1));
    }
}

#[tokio::test]
async fn a_revoke_takes_effect_during_a_pause_and_a_grant_does_not() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = with_reader(&[mode]).await;
        let stayer = "create role backup login; grant select on inbox to backup";
        scenario.admin.execute(stayer).await;
        scenario.run().await;
        scenario.ok(&["pause", "--for=1h"]).await;

        let swap = "revoke select on inbox from analyst; grant select on inbox to newcomer";
        change(&scenario, swap).await;
        scenario.admin.execute("drop role analyst").await;
        for table in [&partition(), HISTORY] {
            assert!(may_read(&scenario, "backup", table).await);
            assert!(!may_read(&scenario, "newcomer", table).await);
        }
        assert_eq!(scenario.run().await.steps(), [""; 0]);

        change(&scenario, "alter table inbox enable row level security").await;
        assert!(!may_read(&scenario, "backup", &partition()).await);

        scenario.ok(&["resume"]).await;
        change(&scenario, "alter table inbox disable row level security").await;
        assert!(may_read(&scenario, "newcomer", &partition()).await);
    }
}

#[tokio::test]
async fn a_reader_of_another_inbox_keeps_both_schemas_until_it_loses_that_one_too() {
    let scenario = with_reader(&[]).await;
    scenario.ok(&["init", "--inbox=mail", "--ahead=1"]).await;
    change(
        &scenario,
        "grant select on inbox, mail to analyst, newcomer",
    )
    .await;

    let revoke = "revoke select on inbox from analyst, newcomer; revoke all on mail from newcomer";
    scenario.app.execute(revoke).await;
    scenario.ok(&["run", "--inbox=inbox"]).await;
    for table in ["inboxd_partitions.mail_2027_03_01", HISTORY] {
        assert!(may_read(&scenario, "analyst", table).await);
    }

    change(&scenario, "revoke select on mail from analyst").await;
    scenario.admin.execute("drop role analyst, newcomer").await;
}

#[tokio::test]
async fn the_grants_of_a_dba_are_spared() {
    let scenario = with_reader(&[]).await;
    let roles = "create role monitor login; create role operator login";
    scenario.admin.execute(roles).await;
    let grants = "create table inboxd_partitions.notes (note text);
        grant select on inboxd_partitions.notes to analyst;
        grant select on all tables in schema inboxd to monitor;
        grant usage on schema inboxd_partitions to monitor;
        grant select, insert on inbox to newcomer; grant select on inboxd.events to newcomer;
        grant select on inbox to operator;
        grant select, insert, update, delete on all tables in schema inboxd to operator";
    change(&scenario, grants).await;
    change(
        &scenario,
        "revoke all on inbox from analyst, newcomer, operator",
    )
    .await;

    assert!(may_read(&scenario, "analyst", "inboxd_partitions.notes").await);
    assert!(!may_read(&scenario, "analyst", HISTORY).await);
    for role in ["monitor", "newcomer", "operator"] {
        assert!(may_read(&scenario, role, HISTORY).await, "{role}");
        assert!(!may_read(&scenario, role, &partition()).await, "{role}");
    }
    let usage = "select has_schema_privilege('monitor', 'inboxd_partitions', 'usage')";
    assert!(scenario.admin.value::<bool>(usage).await);
}

#[tokio::test]
async fn an_archive_does_not_count_as_another_inbox_of_the_reader() {
    let scenario = with_reader(&["--retention=1d"]).await;
    scenario.live_days(2).await;
    let archive = format!(
        "create table archive (like inbox) partition by range (inbox_day);
         alter table inbox detach partition {FIRST_PARTITION};
         alter table archive attach partition {FIRST_PARTITION} default"
    );
    change(&scenario, &archive).await;
    change(&scenario, "revoke select on inbox from analyst").await;
    assert!(!may_read(&scenario, "analyst", HISTORY).await);
}

#[tokio::test]
async fn the_schema_to_which_a_partition_was_moved_is_neither_opened_nor_closed() {
    let scenario = with_reader(&[]).await;
    let move_partition = format!(
        "create schema legal; grant usage on schema legal to analyst;
         alter table {} set schema legal",
        partition()
    );
    change(&scenario, &move_partition).await;
    let swap = "grant select on inbox to newcomer; revoke select on inbox from analyst";
    change(&scenario, swap).await;

    for (role, expected) in [("analyst", true), ("newcomer", false)] {
        assert_eq!(may_use(&scenario, role, "legal").await, expected);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dump_that_was_restored_during_a_pause_keeps_the_readers_of_another_inbox() {
    let scenario = with_reader(&[]).await;
    scenario.ok(&["init", "--inbox=mail", "--ahead=1"]).await;
    change(&scenario, "grant select on mail to analyst").await;
    scenario.ok(&["pause", "--for=1h"]).await;
    let dump = scenario.app.dump(&[]).await;
    let scenario = scenario.in_new_database("").await;
    scenario.app.psql(&dump).await.unwrap();

    change(&scenario, "revoke select on inbox from analyst").await;
    assert!(!may_read(&scenario, "analyst", &partition()).await);
    assert!(may_read(&scenario, "analyst", HISTORY).await);
}

async fn may_use(scenario: &Scenario, role: &str, schema: &str) -> bool {
    let usage = format!("select has_schema_privilege('{role}', '{schema}', 'usage')");
    scenario.admin.value(&usage).await
}

#[tokio::test]
async fn a_schema_with_an_object_of_the_application_is_not_closed() {
    let scenario = Scenario::empty().await;
    // Only the owner of `public` can close it. On PostgreSQL 14 that is not the database's owner.
    let roles = "create role analyst; alter schema public owner to app";
    scenario.admin.execute(roles).await;
    scenario.app.execute("create schema billing").await;
    let init = [
        "init",
        "--inbox=billing.inbox",
        "--partition-schema=public",
        "--ahead=1",
    ];
    scenario.ok(&init).await;

    for (kind, definition) in [
        ("table orders", "(id int)"),
        ("function total()", "returns int return 1"),
        ("type mood", "as enum ('calm')"),
        ("sequence numbers", ""),
        ("extension citext", ""),
    ] {
        scenario
            .app
            .execute(&format!("create {kind} {definition}"))
            .await;
        change(
            &scenario,
            "grant select on billing.inbox to public, analyst",
        )
        .await;
        change(
            &scenario,
            "revoke select on billing.inbox from public, analyst",
        )
        .await;

        let users = "select from pg_namespace, aclexplode(nspacl)
            where nspname = 'public' and privilege_type = 'USAGE'
              and grantee in (0, 'analyst'::regrole)";
        assert_eq!(attempt(&scenario.app, users).await, Ok(2), "{kind}");
        scenario.app.execute(&format!("drop {kind}")).await;
    }
    assert_eq!(scenario.run().await.steps(), [""; 0]);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_schema_with_every_kind_of_object_that_inboxd_creates_is_closed() {
    let scenario = Scenario::inbox_with(&[
        "--ahead=1",
        "--retention=1d",
        "--removal-delay=0s",
        "--on-expiry=keep",
        "--keep-while=topic = 'open'",
    ])
    .await;
    scenario.live_days(3).await;
    assert!(!scenario.is_attached(&partition()).await);
    scenario.ok(&["hold", "2027-03-03"]).await;

    scenario.admin.execute("create role analyst").await;
    change(&scenario, "grant select on inbox to analyst").await;
    assert!(may_use(&scenario, "analyst", "inboxd_partitions").await);
    change(&scenario, "revoke select on inbox from analyst").await;
    assert!(!may_use(&scenario, "analyst", "inboxd_partitions").await);
}

#[tokio::test]
async fn the_script_of_init_does_not_close_a_schema_that_somebody_has_created_meanwhile() {
    let scenario = Scenario::empty().await;
    let script = scenario
        .ok(&["init", "--dry-run", "--partition-schema=shop"])
        .await;
    let shop = "create schema shop; create table shop.orders (id int);
        grant usage on schema shop to public";
    scenario.app.execute(shop).await;
    scenario.app.psql(&script.stdout).await.unwrap();
    assert!(may_use(&scenario, "public", "shop").await);
}
