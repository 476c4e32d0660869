//! A table is the inbox because a command has made it so. Tables that only look like an inbox are
//! left alone, and reported until a command settles them. `inspect/census/tests.rs` has more cases.

mod archives;
mod copies;
mod former_names;
mod inheritance;
mod keyless_copies;
mod leaving;
mod names;
mod new_parents;
mod unmanage;

use serde_json::Value;

use crate::support::scenario::{
    FIRST_PARTITION, GUARDED, Scenario, UUIDV7, attempt, insert_id, later_message_id,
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

/// The tables that the status names in its problems, without repetitions.
async fn named(scenario: &Scenario) -> Vec<String> {
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let problems = status["problems"].as_array().unwrap().iter();
    let tables = problems.flat_map(|problem| problem["inboxes"].as_array().unwrap());
    let mut names: Vec<String> = tables.map(|name| name.as_str().unwrap().into()).collect();
    names.sort();
    names.dedup();
    names
}

async fn assert_named(scenario: &Scenario, table: &str) {
    let names = named(scenario).await;
    assert!(names.iter().any(|name| name == table), "{table}: {names:?}");
}

/// Lets days pass with a run on each, whose status may be failing.
async fn endure_days(scenario: &Scenario, days: u32) {
    for _ in 0..days {
        scenario.skip_days(1);
        scenario.inboxd(&["run"]).run().await;
    }
}

/// Adopts a table without the retention that the tests otherwise add, and returns the explanation.
async fn adopt(scenario: &Scenario, table: &str) -> String {
    let adopt = scenario.inboxd(&["adopt", "--yes", "--watch=0s", "--inbox", table]);
    adopt.without_test_defaults().run().await.success().stderr
}

/// The stored policy of an inbox.
async fn policy_of(scenario: &Scenario, inbox: &str) -> Value {
    let status = scenario.inboxd(&["status", "--json", "--inbox", inbox]);
    status.run().await.json()["inboxes"][0]["policy"].take()
}
