//! inboxd leaves a DBA's archives and copies of an inbox alone, although they have its partitions,
//! its comments or its triggers. The unit tests in `inspect/discovery.rs` have further cases.

use serde_json::Value;

use crate::support::{
    scenario::{FIRST_PARTITION, GUARDED, Scenario, UUIDV7, attempt, insert_id, later_message_id},
    succeeded,
};

const MODES: [&str; 2] = [GUARDED, UUIDV7];

/// An inbox whose first partition has expired, and would be dropped tomorrow.
async fn with_expired_day(mode: &str) -> Scenario {
    let scenario = Scenario::inbox_with(&[mode, "--retention=1d", "--ahead=1"]).await;
    scenario.live_days(2).await;
    scenario
}

/// The statement that creates `table` like the inbox, with options such as `including all`.
fn create_like(mode: &str, table: &str, options: &str) -> String {
    let column = mode.trim_start_matches("--partition-by=");
    format!("create table {table} (like inbox {options}) partition by range ({column})")
}

/// Creates `inbox_archive` from a dump, so that it has the inbox's triggers. Its policy has the new
/// name too.
async fn create_from_dump(scenario: &Scenario) {
    let dump = scenario.app.schema(&["--table=inbox"]).await;
    let dump = dump.replace("public.inbox", "public.inbox_archive");
    let dump = dump.replace("inbox_pkey", "inbox_archive_pkey");
    scenario.app.psql(&dump).await.unwrap();
}

/// Moves the partitions whose names match a pattern to another parent.
async fn move_days(scenario: &Scenario, pattern: &str, from: &str, to: &str) {
    let script = format!(
        r"select format('alter table {from} detach partition %s', oid::regclass),
              format('alter table {to} attach partition %s %s',
                  oid::regclass, pg_get_expr(relpartbound, oid))
          from pg_class join pg_inherits on inhrelid = oid
          where inhparent = '{from}'::regclass and relname ~ '{pattern}' \gexec"
    );
    scenario.app.psql(&script).await.unwrap();
}

async fn archive_first_day(scenario: &Scenario) {
    move_days(scenario, FIRST_PARTITION, "inbox", "inbox_archive").await;
}

/// The definition of a table and of the first partition, and the number of the table's rows.
async fn state_of(scenario: &Scenario, table: &str) -> (String, Result<u64, String>) {
    let tables = ["--table", table, "--table", FIRST_PARTITION];
    let rows = attempt(&scenario.app, &format!("table {table}")).await;
    (scenario.app.schema(&tables).await, rows)
}

/// Asserts that a message of this many days after the first one is accepted once.
async fn assert_takes_message(scenario: &Scenario, inbox: &str, day: u32) {
    let insert = insert_id(later_message_id(day, 100 + day)).replace("inbox", inbox);
    assert_eq!(attempt(&scenario.app, &insert).await, Ok(1), "day {day}");
    assert_eq!(attempt(&scenario.app, &insert).await, Ok(0), "day {day}");
}

/// Lets four days pass, on which `inbox` must work and `table` must not change.
async fn assert_left_alone(scenario: &Scenario, table: &str) {
    let before = state_of(scenario, table).await;
    assert_eq!(before.1, Ok(1));
    for day in 3..7 {
        scenario.live_days(1).await;
        assert_takes_message(scenario, "inbox", day).await;
    }
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(state_of(scenario, table).await, before);
    assert!(!scenario.exists("inbox_2027_03_03").await, "days expire");
}

#[tokio::test]
async fn an_archive_keeps_its_day_and_no_command_gives_it_the_functions_of_the_inbox() {
    for (mode, refusal_of_undo) in [(GUARDED, "not an inbox"), (UUIDV7, "UUIDv7")] {
        let scenario = with_expired_day(mode).await;
        let create = create_like(mode, "inbox_archive", "including all");
        scenario.app.execute(&create).await;
        archive_first_day(&scenario).await;

        for (command, error) in [
            ("adopt --retention=365d --yes", "functions of public.inbox,"),
            ("adopt --undo", refusal_of_undo),
            ("init", "not an inbox"),
            ("repair", "not an inbox"),
        ] {
            let arguments = Vec::from_iter(command.split(' ').chain(["--inbox=inbox_archive"]));
            scenario.inboxd(&arguments).run().await.fails(1, error);
        }
        assert_left_alone(&scenario, "inbox_archive").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_archive_without_the_policy_or_with_the_triggers_of_the_inbox_is_left_alone() {
    for mode in MODES {
        for is_from_dump in [false, true] {
            let scenario = with_expired_day(mode).await;
            if is_from_dump {
                create_from_dump(&scenario).await;
            } else {
                let create = create_like(mode, "inbox_archive", "");
                scenario.app.execute(&create).await;
            }
            assert_eq!(scenario.problems().await, [""; 0]);
            archive_first_day(&scenario).await;
            assert_left_alone(&scenario, "inbox_archive").await;
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_archive_stays_one_after_its_inbox_is_dropped_unmanaged_or_undone() {
    let drop = r#"psql "$DATABASE_URL" -c 'drop table inbox'"#;
    let unmanage = "inboxd unmanage --inbox inbox";
    for (mode, is_from_dump, end) in [
        (GUARDED, true, drop),
        (GUARDED, true, unmanage),
        (GUARDED, true, "inboxd adopt --undo --inbox inbox"),
        (UUIDV7, true, drop),
        (UUIDV7, true, unmanage),
    ] {
        let scenario = with_expired_day(mode).await;
        if is_from_dump {
            create_from_dump(&scenario).await;
        } else {
            let create = create_like(mode, "inbox_archive", "including all");
            scenario.app.execute(&create).await;
        }
        archive_first_day(&scenario).await;
        succeeded(scenario.shell(end, &[]).await);

        let before = scenario.app.schema(&[]).await;
        for _ in 0..4 {
            scenario.skip_days(1);
            let run = scenario.inboxd(&["run", "--json"]).run().await;
            assert_eq!(run.steps(), [""; 0], "{mode}: {end}");
            assert_eq!(run.json()["run"]["error"], Value::Null);
        }
        assert_eq!(scenario.app.schema(&[]).await, before, "{mode}: {end}");
        let problems = scenario.problems().await.concat();
        assert!(!problems.contains("archive"), "{problems}");

        // The functions still belong to the table that inboxd no longer manages.
        if end == unmanage {
            let adopt = scenario.inboxd(&["adopt", "--inbox=inbox_archive", "--yes"]);
            adopt.run().await.fails(1, "functions of public.inbox,");
            scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
            assert_takes_message(&scenario, "inbox", 6).await;
        }
    }
}

#[tokio::test]
async fn a_whole_copy_does_not_take_the_functions_of_an_inbox_that_is_no_longer_managed() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let dump = scenario
        .app
        .schema(&["--table=inbox", "--table=inbox_2027*"])
        .await;
    let dump = dump
        .replace("public.inbox", "public.copy")
        .replace("inbox_2027", "copy_2027");
    scenario.app.psql(&dump).await.unwrap();
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;

    scenario.skip_days(1);
    let run = scenario.inboxd(&["run", "--json"]).run().await;
    assert_eq!(run.steps(), [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_parent_with_the_name_and_the_recent_partitions_is_the_inbox() {
    for (mode, has_run_after_rename) in [(GUARDED, false), (UUIDV7, false), (GUARDED, true)] {
        let scenario = with_expired_day(mode).await;
        let create = create_like(mode, "inbox_new", "including all");
        let rename = format!("{create}; alter table inbox rename to inbox_old");
        scenario.app.execute(&rename).await;
        if has_run_after_rename {
            scenario.run().await;
        }
        scenario
            .app
            .execute("alter table inbox_new rename to inbox")
            .await;
        move_days(&scenario, "03_0[2-9]$", "inbox_old", "inbox").await;
        assert_left_alone(&scenario, "inbox_old").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_parent_with_all_partitions_is_the_inbox_and_the_old_one_is_reported() {
    for mode in MODES {
        let scenario = with_expired_day(mode).await;
        let create = create_like(mode, "events", "including all");
        scenario.app.execute(&create).await;
        move_days(&scenario, "", "inbox", "events").await;
        // The partitions run out before the next run.
        scenario.skip_days(3);
        scenario.inboxd(&["run"]).run().await;
        assert_takes_message(&scenario, "events", 5).await;
        let problems = scenario.problems().await;
        assert_eq!(problems, ["inbox: the table is not an inbox"], "{mode}");

        scenario.app.execute("drop table inbox").await;
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
async fn a_second_inbox_keeps_its_own_names_when_it_receives_a_day() {
    let scenario = with_expired_day(UUIDV7).await;
    let init = [
        "init",
        "--inbox=second",
        UUIDV7,
        "--retention=1d",
        "--ahead=1",
    ];
    scenario.ok(&init).await;
    move_days(&scenario, FIRST_PARTITION, "inbox", "second").await;

    scenario.live_days(2).await;
    assert!(scenario.is_attached("second_2027_03_06").await);
    for inbox in ["inbox", "second"] {
        assert_takes_message(&scenario, inbox, 4).await;
    }
    assert_eq!(scenario.problems().await, [""; 0]);
}

/// An earlier build has recorded the archive as an inbox, and has rewritten the guard for it.
#[tokio::test]
#[ignore = "slow"]
async fn an_archive_that_is_on_record_is_reported_until_it_is_unmanaged() {
    let scenario = with_expired_day(GUARDED).await;
    create_from_dump(&scenario).await;
    archive_first_day(&scenario).await;
    let record = r#"insert into inboxd.inboxes (id, policy)
        select new_id, policy || jsonb_build_object('id', new_id, 'table', 'public.inbox_archive')
        from inboxd.inboxes, gen_random_uuid() as new_id"#;
    scenario.app.execute(record).await;
    let problems = scenario.problems().await;
    assert_eq!(problems, ["inbox_archive: the table is not an inbox"]);

    scenario.ok(&["unmanage", "--inbox=inbox_archive"]).await;
    assert_left_alone(&scenario, "inbox_archive").await;
}
