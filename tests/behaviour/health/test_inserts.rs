//! Faults that only a test insert or the test of the disk can find.

use std::{path::PathBuf, process::Command};

use chrono::TimeDelta;
use serde_json::json;

use crate::support::{
    scenario::{Scenario, attempt, insert},
    traffic::{CREATE_WORK, Traffic, usual_claim},
};

/// Makes every insert fail as on a full disk, while the table `full_disk` has a row. Adding that
/// row changes nothing in the catalog.
const FAIL_ON_DEMAND: &str = "
    create table full_disk ();
    create function fail() returns trigger language plpgsql as $$ begin
        if exists (table public.full_disk) then raise disk_full; end if;
        return null;
    end $$;
    create trigger fail before insert on inbox execute function fail()";

/// A small file system, which is unmounted when this is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Returns `None` if the test is not allowed to mount a file system.
    fn mount(scenario: &Scenario) -> Option<Self> {
        let folder = scenario.server.folder.join("disk");
        std::fs::create_dir(&folder).unwrap();
        let mount = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=4m,uid=nobody", "tmpfs"])
            .arg(&folder)
            .output();
        let is_mounted = mount.is_ok_and(|output| output.status.success());
        is_mounted.then(|| Self(folder))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
async fn a_full_disk_is_failing_after_a_minute_although_a_small_row_would_still_fit() {
    let scenario = Scenario::inbox().await;
    let allow_long_topics = "alter table inbox alter topic type text";
    scenario.app.execute(allow_long_topics).await;
    scenario.app.execute(FAIL_ON_DEMAND).await;
    let disk = SmallDisk::mount(&scenario);
    if let Some(SmallDisk(folder)) = &disk {
        let script = format!(
            "create tablespace small owner app location '{}';
             alter table inbox set tablespace small;
             alter table inbox_2027_03_01 set tablespace small",
            folder.display()
        );
        scenario.admin.psql(&script).await.unwrap();
    }
    let service = scenario.serve().await;
    service.wait_for_status("healthy").await;

    match &disk {
        Some(disk) => drop(std::fs::write(disk.0.join("filler"), vec![0; 5_000_000])),
        None => scenario.app.execute("insert into full_disk select").await,
    }
    // Four of these rows fill the partition's only page, and leave room for the test's small row.
    let large_messages =
        "insert into inbox select gen_random_uuid(), repeat('x', 1700) from generate_series(1, 5)";
    let result = attempt(&scenario.app, large_messages).await;
    assert_eq!(result, Err("53100".into()));

    scenario.server.clock.step(TimeDelta::minutes(1));
    let status = service.wait_for_status("failing").await;
    let problem = &status["problems"][0];
    assert_eq!(problem["title"], "inbox: the disk is full");
    assert!(problem["remedy"].as_str().unwrap().contains("Free space"));
    assert_eq!(service.send("GET", "/healthz").await.status(), 503);

    match &disk {
        Some(disk) => std::fs::remove_file(disk.0.join("filler")).unwrap(),
        None => scenario.app.execute("delete from full_disk").await,
    }
    service.wait_for_status("healthy").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_test_insert_is_repeated_when_messages_stop_and_after_ten_minutes_without_any() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute(FAIL_ON_DEMAND).await;
    let service = scenario.serve().await;
    let clock = &scenario.server.clock;

    for (messages, minutes) in [(insert(2), 1), (String::new(), 10)] {
        service.wait_for_status("healthy").await;
        // The session ends at once, so that the server counts its message without a delay.
        let fault = format!("{messages}; insert into full_disk select");
        attempt(&scenario.app, &fault).await.unwrap();
        scenario.admin.wait_for_statistics().await;
        clock.step(TimeDelta::minutes(minutes));
        service.wait_for_status("failing").await;
        scenario.app.execute("delete from full_disk").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_constraint_that_only_older_rows_violate_is_a_warning() {
    for constraint in [
        "check (topic = 'new')",
        "foreign key (topic) references topics",
    ] {
        let scenario = Scenario::second_day().await;
        assert_eq!(scenario.deliver(2).await, Ok(1));
        let migration = format!(
            "create table topics (name text primary key); insert into topics values ('new');
             alter table inbox add constraint mine {constraint} not valid"
        );
        // Before PostgreSQL 18, a partitioned table cannot have a foreign key that is `not valid`.
        if attempt(&scenario.app, &migration).await == Err("42809".into()) {
            continue;
        }
        scenario.admin.wait_for_statistics().await;
        assert_eq!(scenario.problems().await, ["inbox: inserts fail"]);

        let new_message = insert(3).replace("'test'", "'new'");
        assert_eq!(attempt(&scenario.app, &new_message).await, Ok(1));
        assert!(scenario.deliver(1).await.is_err());
        let status = scenario.inboxd(&["status"]).run().await;
        assert_eq!(status.code, Some(1), "{status:?}");
        for text in ["redeliveries of some stored messages fail", "mine"] {
            assert!(status.stdout.contains(text), "{status:?}");
        }

        scenario.app.execute("update inbox set topic = 'new'").await;
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn rows_that_violate_a_new_check_are_reported_until_they_are_removed() {
    let scenario = Scenario::inbox_with(&["--retention=3d", "--removal-delay=0s"]).await;
    let check = "alter table inbox add check (topic <> 'test') not valid";
    scenario.app.execute(check).await;
    for number in 2..=4 {
        scenario.skip_days(1);
        let message = insert(number).replace("'test'", "'new'");
        assert_eq!(attempt(&scenario.app, &message).await, Ok(1));
        scenario.run().await;
        let warning = "inbox: redeliveries of some stored messages fail";
        assert_eq!(scenario.problems().await, [warning]);
    }
    scenario.live_days(2).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_constraint_that_a_trigger_violates_for_every_new_message_is_failing() {
    let scenario = Scenario::second_day().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    // A duplicate of today fires no such trigger, so a test with the latest message would pass.
    let audit = "create table audit (topic text check (topic <> 'test'));
        create function note() returns trigger language plpgsql as
            'begin insert into public.audit values (new.topic); return null; end';
        create trigger note after insert on inbox for each row execute function note()";
    scenario.app.execute(audit).await;
    scenario.admin.wait_for_statistics().await;
    assert_eq!(scenario.problems().await[0], "inbox: inserts fail");
}

#[tokio::test]
async fn an_inbox_with_forced_row_security_is_listed_as_untested() {
    let scenario = Scenario::inbox_with(&["--partition-by=message_id"]).await;
    let force = "alter table inbox enable row level security, force row level security;
        create policy nothing on inbox with check (false)";
    scenario.app.execute(force).await;
    let status = &scenario.run().await.json()["status"];
    assert_eq!(status["untested"], json!(["public.inbox"]));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_test_insert_that_fails_is_only_a_warning_while_messages_are_committed() {
    let scenario = Scenario::inbox().await;
    let audit = "create function audit() returns trigger language plpgsql as
            $$ begin perform current_setting('app.tenant'); return null; end $$;
        create trigger audit before insert on inbox execute function audit()";
    scenario.app.execute(audit).await;
    scenario.app.execute(CREATE_WORK).await;
    let set_tenant = "create role consumer login in role app;
        alter role consumer set app.tenant = 'billing'";
    scenario.admin.execute(set_tenant).await;

    let traffic = Traffic::start(&scenario.admin.as_role("consumer"), usual_claim, 100).await;
    let service = scenario.serve().await;
    let title = "inbox: the test insert fails, but messages are still being committed";
    assert_eq!(scenario.problems().await, [title]);
    let status = service.status().await.unwrap();
    assert_eq!(status["status"], "warning");
    assert!(
        status["problems"][0]["detail"]
            .to_string()
            .contains("app.tenant")
    );

    // With the remedy's parameter in the URL, the test insert passes.
    let remedy = status["problems"][0]["remedy"].as_str().unwrap();
    let parameter = remedy.split('`').nth(1).unwrap().trim_start_matches('?');
    let url = format!("{}&{parameter}", scenario.app.url);
    let with_setting = scenario.inboxd(&["status"]).env("DATABASE_URL", url);
    with_setting.run().await.success();

    traffic.assert_processed_once(&scenario.app).await;
    let ended = "select from pg_stat_activity having every(application_name <> 'consumer')";
    scenario.wait_for(ended).await;
    scenario.admin.wait_for_statistics().await;
    let stopped_at = scenario.server.clock.now();
    service.status_after("/observed_at", stopped_at).await;
    scenario.server.clock.step(TimeDelta::minutes(1));
    let status = service.wait_for_status("failing").await;
    assert_eq!(status["problems"][0]["title"], "inbox: inserts fail");
}

#[tokio::test]
#[ignore = "needs the privilege to mount a file system"]
async fn a_full_disk_for_temporary_files_is_a_warning_that_hides_no_accepted_duplicate() {
    let scenario = Scenario::second_day().await;
    let temporary = scenario.server.folder.join("data/base/pgsql_tmp");
    let _ = std::fs::remove_dir(&temporary);
    let disk = SmallDisk::mount(&scenario).unwrap();
    std::os::unix::fs::symlink(&disk.0, temporary).unwrap();
    drop(std::fs::write(disk.0.join("filler"), vec![0; 5_000_000]));

    scenario.app.execute(CREATE_WORK).await;
    let traffic = Traffic::start(&scenario.app, usual_claim, 100).await;
    let title = "inbox: a disk is full, but messages are still being committed";
    assert_eq!(scenario.problems().await, [title]);

    // The filter loses message 1, and the catalog shows nothing of that.
    let empty_filter = "do $$ declare filter regclass := (
            select inhrelid from pg_inherits
            where inhparent = 'inboxd_partitions.inbox_filter'::regclass);
        begin
            execute format('update %s set fingerprints = %L', filter, '');
            execute format('comment on table %s is %L', filter, 'Managed by inboxd');
        end $$";
    scenario.app.execute(empty_filter).await;
    let problems = scenario.problems().await;
    assert_eq!(problems, ["inbox: duplicates are not recognised"]);
    traffic.stop().await;
}

#[tokio::test]
async fn the_test_insert_leaves_nothing_that_a_trigger_has_written() {
    let scenario = Scenario::inbox().await;
    let audit = "create table audit (id serial);
        create function audit() returns trigger language plpgsql
            as 'begin insert into public.audit default values; return null; end';
        create trigger audit after insert on inbox execute function audit()";
    scenario.app.execute(audit).await;
    scenario.problems().await;

    let has_fired = "select is_called from audit_id_seq";
    assert!(scenario.app.value::<bool>(has_fired).await);
    let rows = "select count(*) from audit";
    assert_eq!(scenario.app.value::<i64>(rows).await, 0);
}
