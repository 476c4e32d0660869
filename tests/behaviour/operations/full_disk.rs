//! On a full disk, a removal needs none of inboxd's records, because it may be what frees the disk.

use crate::support::{
    Server, eventually,
    filter::{insert_many, without_guard},
    scenario::{FIRST_PARTITION, Scenario, attempt},
};

const OPERATIONS: &str = include_str!("../../../docs/operations.md");

/// Makes the writes of runs and events fail as on a full disk, for as long as a table exists.
async fn fail_records_while(scenario: &Scenario, table: &str) {
    let fail = format!(
        "create function fail() returns trigger language plpgsql security definer as $$ begin
           if to_regclass('{table}') is not null then raise disk_full; end if;
           return new;
         end $$;
         create trigger fail before insert or update on inboxd.runs
           for each row execute function fail();
         create trigger fail before insert on inboxd.events for each row execute function fail()"
    );
    scenario.admin.execute(&fail).await;
}

/// Moves the tables to a file system without a free byte, and fills the pages of inboxd's history.
/// Returns `false` if this process may not mount a file system.
async fn fill_real_disk(scenario: &Scenario) -> bool {
    if !scenario.server.move_tables_to_small_disk() {
        return false;
    }
    // The first connection after a start writes a cache file, and fails if it cannot.
    scenario.app.execute("select").await;
    let fill = "cat /dev/zero > data/base/filler";
    assert!(!scenario.shell(fill, &[]).await.status.success());
    for record in [
        "insert into inboxd.runs (started_at, finished_at) values (now(), now())",
        "insert into inboxd.events (actor, description) values ('', '')",
    ] {
        let until_full =
            format!("do $$ begin for n in 1..5000 loop {record}; commit; end loop; end $$");
        let filled = attempt(&scenario.app, &until_full).await;
        assert_eq!(filled, Err("53100".into()));
    }
    true
}

#[tokio::test]
async fn an_operator_frees_a_full_disk_by_following_the_docs() {
    // A vacuum of the catalog would delete the cache file that new connections need.
    let scenario = Scenario::on(Server::start(&[("autovacuum", "off")])).await;
    scenario.ok(&["init"]).await;
    let messages = without_guard(&insert_many(10_000));
    scenario.admin.execute(&messages).await;
    scenario.live_days(1).await;
    scenario.skip_days(3);
    scenario.run().await;
    let first_partition = format!("inboxd_partitions.{FIRST_PARTITION}");
    if !fill_real_disk(&scenario).await {
        fail_records_while(&scenario, &first_partition).await;
    }

    let (_, section) = OPERATIONS.split_once("## When the disk is full").unwrap();
    let commands = section.split("```").nth(1).unwrap().strip_prefix("sh");
    let output = scenario.shell(commands.unwrap(), &[]).await;
    assert!(output.status.success(), "{output:?}");
    assert!(!scenario.exists(FIRST_PARTITION).await);
    assert_eq!(scenario.deliver(2).await, Ok(1));

    // The run has made up for its records.
    let last_run = scenario.events("run").await.pop().unwrap();
    let summary = last_run["description"].as_str().unwrap();
    assert!(summary.contains(FIRST_PARTITION), "{summary}");
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn partitions_expire_while_no_run_can_be_recorded() {
    let scenario = Scenario::inbox_with(&["--retention=1d"]).await;
    fail_records_while(&scenario, "public.inbox").await;
    for _ in 0..3 {
        scenario.skip_days(1);
        let run = scenario.inboxd(&["run"]).run().await;
        run.fails(1, "cannot be recorded");
    }
    assert!(scenario.exists(FIRST_PARTITION).await);

    scenario.skip_days(1);
    let every_second = "schedule.cron = '* * * * * *'";
    let service = scenario.inboxd(&["serve"]).config(every_second).start();
    let is_dropped = format!("select where to_regclass('{FIRST_PARTITION}') is null");
    scenario.wait_for(&is_dropped).await;
    eventually("the warning", async || {
        let problems = service.status().await?["problems"].to_string();
        problems.contains("runs cannot be recorded").then_some(())
    })
    .await;
}
