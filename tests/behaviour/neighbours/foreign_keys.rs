//! Foreign keys to and from an inbox do not hold up the users of the other table. One that
//! references an inbox is refused or reported.

use crate::support::scenario::{FIRST_PARTITION, GUARDED, Scenario, UUIDV7, commit};

const REFERENCED: &str = "inbox: a foreign key prevents the removal of expired partitions";

/// Each mode, with a table whose foreign key `mine` references such an inbox.
const ORDERS: [(&str, &str); 2] = [
    (
        UUIDV7,
        "create table orders (message_id uuid constraint mine references inbox)",
    ),
    (
        GUARDED,
        "create unique index on inbox (message_id, inbox_day);
         create table orders (id uuid, day date,
           constraint mine foreign key (id, day) references inbox (message_id, inbox_day))",
    ),
];

/// An inbox whose next run removes the first partition.
async fn with_expired_partition(mode: &str) -> Scenario {
    let flags = [mode, "--retention=1d", "--removal-delay=0s", "--ahead=2"];
    let scenario = Scenario::inbox_with(&flags).await;
    scenario.live_days(1).await;
    scenario.server.clock.step(chrono::TimeDelta::hours(25));
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn a_foreign_key_of_the_inbox_does_not_hold_up_the_referenced_table() {
    let scenario = Scenario::first_partition_due().await;
    let topics = "create table topics (name varchar(255) primary key);
                  insert into topics values ('test'), ('inboxd'), ('old');
                  alter table inbox add foreign key (topic) references topics";
    scenario.app.execute(topics).await;
    let plan = scenario.ok(&["plan"]).await.stdout;
    assert!(plan.contains("briefly locks public.topics"), "{plan}");

    let writer = scenario
        .open_transaction("update topics set name = name where name = 'old'")
        .await;
    assert_eq!(scenario.run().await.done("create"), [""; 0]);
    commit(writer).await;

    // Inserts read the referenced table. They would queue behind a drop that waits for its reader.
    let reader = scenario
        .open_transaction("select count(*) from topics")
        .await;
    let insert = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'test')";
    let run = scenario.run_beside(insert).await;
    assert_eq!(
        (run.done("create").len(), run.done("drop").len()),
        (1, 0),
        "{run:?}"
    );
    commit(reader).await;
    assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
}

#[tokio::test]
async fn no_run_reads_a_table_that_references_the_inbox_and_the_partitions_go_with_its_key() {
    for (mode, orders) in ORDERS {
        let scenario = with_expired_partition(mode).await;
        scenario.app.execute(orders).await;
        // A check of the key would fail.
        let unreadable = "insert into orders default values; alter table orders owner to postgres";
        scenario.admin.execute(unreadable).await;

        let run = scenario.run().await;
        assert_eq!(run.failures(), [""; 0]);
        assert_eq!((run.done("create").len(), run.done("detach").len()), (1, 0));
        let problems = &run.json()["status"]["problems"];
        assert_eq!(problems.as_array().unwrap().len(), 1, "{problems}");
        assert_eq!(problems[0]["title"], REFERENCED);
        assert_eq!(problems[0]["severity"], "warning");
        assert!(problems.to_string().contains("mine on public.orders"));

        let cure = "alter table orders drop constraint mine";
        scenario.admin.execute(cure).await;
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_service_warns_about_a_new_foreign_key_and_an_adoption_refuses_it() {
    for (mode, orders) in ORDERS {
        let scenario = Scenario::inbox_with(&[mode, "--ahead=1"]).await;
        let service = scenario.serve().await;
        scenario.app.execute(orders).await;
        let status = service.wait_for_status("warning").await;
        assert_eq!(status["problems"][0]["title"], REFERENCED);
        drop(service);

        scenario.ok(&["unmanage", "--inbox=inbox"]).await;
        for flag in ["--dry-run", "--yes"] {
            let adoption = scenario
                .inboxd(&["adopt", "--inbox=inbox", flag])
                .run()
                .await;
            adoption.fails(1, "the foreign key mine of public.orders references");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_foreign_key_to_one_partition_is_reported_and_keeps_only_that_one() {
    let scenario = with_expired_partition(UUIDV7).await;
    let orders = format!("create table orders (message_id uuid references {FIRST_PARTITION})");
    scenario.app.execute(&orders).await;
    scenario.skip_days(1);
    assert_eq!(scenario.run().await.done("drop"), ["inbox_2027_03_02"]);
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    assert_eq!(scenario.problems().await, [REFERENCED]);

    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    let dry_run = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--dry-run"])
        .run()
        .await;
    dry_run.fails(1, "of public.orders references");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_foreign_key_to_a_partition_of_the_adopted_table_is_reported() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key) partition by hash (message_id);
        create table part partition of inbox for values with (modulus 1, remainder 0);
        insert into inbox values (gen_random_uuid())";
    scenario.app.execute(table).await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--watch=0s",
            "--retention=2d",
        ])
        .await;
    assert_eq!(scenario.problems().await, [""; 0]);

    let orders = "create table orders (id uuid references part (message_id) on delete cascade)";
    scenario.app.execute(orders).await;
    assert_eq!(scenario.problems().await, [REFERENCED]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_detach_that_was_pending_before_the_foreign_key_is_finished() {
    for (mode, orders) in ORDERS {
        let scenario = with_expired_partition(mode).await;
        let reader = scenario.open_transaction("table inbox").await;
        scenario.inboxd(&["run"]).run().await;
        commit(reader).await;
        assert!(!scenario.is_attached(FIRST_PARTITION).await);

        scenario.app.execute(orders).await;
        let run = scenario.run().await;
        assert_eq!(run.done("drop"), [FIRST_PARTITION], "{run:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_foreign_key_that_comes_after_the_plan_stops_the_detach() {
    let scenario = with_expired_partition(UUIDV7).await;
    // The run creates a partition before it detaches one.
    let add_key_during_run =
        "create function add_key() returns event_trigger language plpgsql as $$
        begin
          if to_regclass('public.orders') is null and exists (
            select from pg_class where relname = 'inbox_2027_03_05' and relispartition
          ) then
            create table public.orders (message_id uuid references public.inbox);
          end if;
        end $$;
        create event trigger add_key on ddl_command_end when tag in ('alter table')
          execute function add_key()";
    scenario.admin.execute(add_key_during_run).await;
    let run = scenario.inboxd(&["run", "--json"]).run().await;
    assert!(run.failures()[0].contains("a foreign key references"));
    assert!(scenario.is_attached(FIRST_PARTITION).await);
}

#[tokio::test]
async fn a_foreign_key_to_the_inbox_does_not_hold_up_the_writers_of_its_table() {
    let scenario = Scenario::inbox_with(&["--partition-by", "message_id"]).await;
    scenario
        .app
        .execute("create table orders (message_id uuid references inbox)")
        .await;
    scenario.skip_days(1);
    let order = "insert into orders values (null)";
    let open = scenario.open_transaction(order).await;
    let run = scenario.run_beside(order).await;
    // In PostgreSQL 14, an attach does not lock the referencing table against writes.
    if scenario.admin.major_version().await == 14 {
        assert_eq!(run.done("create").len(), 1);
        return;
    }
    assert!(run.failures()[0].contains("has a transaction open"));
    commit(open).await;
    assert_eq!(scenario.run().await.done("create").len(), 1);
}
