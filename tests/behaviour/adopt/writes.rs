//! The observation period objects to the writes that then fail on the inbox, and to those whose `*`
//! may break a client. It objects to no others.
//!
//! Each paragraph of `writes.sql` is one case. It works on an inbox unless its last line has an
//! SQLSTATE. The driver prepares the statements that begin with `/* prepared */`.

use std::collections::HashMap;

use sqlx::PgConnection;

use super::*;
use crate::support::{consumer::code, eventually, scenario::attempt_on};

const CASES: &str = include_str!("writes.sql");

const NEW_MESSAGE: &str =
    "with new as (insert into ids values (new_id()) returning id) insert into inbox table new";

const OTHER_OBJECTS: &str = "
    create function new_id() returns uuid return (
        lpad(to_hex((extract(epoch from now()) * 1000)::bigint), 12, '0') || '70008'
            || left(md5(random()::text), 15)
    )::uuid;
    create table ids (id uuid primary key);
    create table archive (id uuid, topic text);
    create table archive_with_day (like archive, inbox_day date);
    create schema if not exists elsewhere;
    create table if not exists elsewhere.archive_with_day (like archive)";

/// The foreign key is deferred, so that a write that is rolled back needs no row in `ids`.
const ORDINARY: &str = "create table inbox (
    id uuid primary key references ids on update cascade initially deferred, topic text)";

/// A statement with a session of its own, in which it stays prepared.
struct Write {
    statement: &'static str,
    sqlstate: Option<&'static str>,
    must_stop: bool,
    session: PgConnection,
}

impl Write {
    async fn new(scenario: &Scenario, case: &'static str, is_guarded: bool) -> Self {
        let (statement, sqlstate) = match case.trim().split_once("\n-- fails") {
            Some((statement, outcome)) => {
                let (condition, sqlstate) = outcome.split_once(": ").unwrap();
                let fails = is_guarded || condition.is_empty();
                (statement, fails.then_some(sqlstate))
            }
            None => (case, None),
        };
        let mut session = scenario.admin.connect().await;
        let prepare = "prepare claim as insert into inbox values (new_id()) returning *";
        attempt_on(&mut session, prepare).await.unwrap();
        Self {
            statement,
            sqlstate,
            must_stop: sqlstate.is_some() || (is_guarded && case.ends_with("-- has a star")),
            session,
        }
    }

    /// Sends the statement and rolls it back. Returns the number of rows, or the SQLSTATE.
    async fn send(&mut self) -> Result<u64, String> {
        attempt_on(&mut self.session, "begin").await.unwrap();
        let result = if self.statement.starts_with("/* prepared */") {
            let result = sqlx::query(self.statement).execute(&mut self.session).await;
            result
                .map(|done| done.rows_affected())
                .map_err(|error| code(&error))
        } else {
            attempt_on(&mut self.session, self.statement).await
        };
        attempt_on(&mut self.session, "rollback").await.unwrap();
        result
    }
}

/// Sends the writes during one observation period. Returns for each whether it stops the adoption.
async fn observe(scenario: &Scenario, writes: &mut [Write], adopt: &[&str]) -> Vec<bool> {
    let mut row_counts = Vec::new();
    for write in &mut *writes {
        row_counts.push(write.send().await.expect(write.statement));
    }

    let mut program = scenario.inboxd(adopt).env("INBOXD_WATCH", "10m").start();
    let is_observing = async || program.log().contains("inboxd: observe").then_some(());
    eventually("the watch", is_observing).await;
    // The program would end the period soon after its first finding.
    program.signal("STOP");

    // Each kind of statement has a sequence, which holds the role that last sent it.
    let mut kinds: Vec<Option<String>> = Vec::new();
    let mut last_senders = HashMap::new();
    for (number, write) in writes.iter_mut().enumerate() {
        let role = format!("writer{number}");
        let set_role = format!("create role {role} superuser; set role {role}");
        attempt_on(&mut write.session, &set_role).await.unwrap();
        let renew = "select setval('inboxd_watch_deadline', 1e12::bigint)";
        scenario.admin.execute(renew).await;
        assert_eq!(
            write.send().await,
            Ok(row_counts[number]),
            "{}",
            write.statement
        );

        let query = format!(
            "select min(sequencename) from pg_sequences
             where last_value = '{role}'::regrole::bigint"
        );
        kinds.push(scenario.admin.value(&query).await);
        last_senders.insert(kinds[number].clone(), role);
    }

    program.signal("CONT");
    assert_eq!(program.ended().await.code(), Some(1));
    let log = program.log();
    let is_reported = |kind| log.contains(&format!("CHANGE   the role {} ", last_senders[kind]));
    kinds.iter().map(is_reported).collect()
}

async fn compare(table: &str, partition_by: &str, cases: impl IntoIterator<Item = &'static str>) {
    let scenario = Scenario::empty().await;
    let setup = format!("{OTHER_OBJECTS}; {table}; {NEW_MESSAGE}");
    scenario.app.execute(&setup).await;
    let mut writes = Vec::new();
    for case in cases {
        writes.push(Write::new(&scenario, case, partition_by == "inbox_day").await);
    }

    let adopt = [
        "adopt",
        "--inbox=inbox",
        "--yes",
        "--partition-by",
        partition_by,
    ];
    let before = scenario.admin.schema(&[]).await;
    let stops = observe(&scenario, &mut writes, &adopt).await;
    assert_eq!(scenario.admin.schema(&[]).await, before);

    scenario.ok(&adopt).await;
    scenario.live_days(2).await;
    scenario.app.execute(NEW_MESSAGE).await;
    let mut surprises = Vec::new();
    for (write, stops) in writes.iter_mut().zip(stops) {
        let error = write.send().await.err();
        if error.as_deref() != write.sqlstate || stops != write.must_stop {
            surprises.push(format!("{}: {error:?}, stops: {stops}", write.statement));
        }
    }
    assert!(surprises.is_empty(), "{surprises:#?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_write_stops_the_adoption_only_if_it_fails_with_a_guard_or_has_a_star() {
    compare(ORDINARY, "inbox_day", CASES.split("\n\n")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_write_stops_the_adoption_if_and_only_if_it_fails_with_uuidv7_ids() {
    compare(ORDINARY, "message_id", CASES.split("\n\n")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_update_of_a_partitioned_table_stops_the_adoption_if_it_changes_key_or_partition() {
    let table = "
        create table inbox (id uuid, status text default 'new', due date default '2027-03-01',
            primary key (id, status, due)) partition by list (status);
        create table done partition of inbox for values in ('done');
        create table pending partition of inbox default partition by range (due);
        create table march partition of pending for values from ('2027-03-01') to ('2027-04-01');
        create table later partition of pending default";
    let cases = [
        "update inbox set status = 'done' where id::text = (select max(id::text) from ids)\n\
         -- fails: IX003",
        "update inbox set status = 'busy'\n-- fails: IX003",
        "update inbox set due = due + 40\n-- fails: IX002",
        "update inbox set due = due + 1",
        "update inbox set id = id, status = status, due = due",
    ];
    compare(table, "inbox_day", cases).await;
}

#[tokio::test]
async fn a_star_in_a_function_stops_the_dry_run_if_it_reaches_an_insert_or_the_result() {
    let scenario = Scenario::empty().await;
    let functions = "
        create function breaks_1() returns void language sql
            as 'insert into archive select * from inbox';
        create function breaks_2(out uuid, out text) language sql
            as 'select 1; select * from inbox;';
        create function breaks_3() returns setof archive language plpgsql
            as 'begin return query select * from inbox; end';
        create function works_1() returns void language plpgsql as 'declare old record; begin
            delete from inbox returning * into old;
            for old in select * from inbox loop insert into archive values (old.id); end loop; end';
        create function works_2() returns bigint language sql
            as 'select * from inbox for update; select count(*) from inbox';
        create function works_3() returns uuid language plpgsql
            as 'declare old record; begin select * into old from inbox; return old.id; end'";
    let setup = format!("{OTHER_OBJECTS}; {ORDINARY}; {functions}");
    scenario.app.execute(&setup).await;

    let dry_run = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--dry-run"])
        .run()
        .await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--ignore-statements"])
        .await;
    for number in 1..=3 {
        for (name, breaks) in [("breaks", true), ("works", false)] {
            let call = format!("{name}_{number}()");
            let result = attempt(&scenario.app, &format!("select {call}")).await;
            assert_eq!(result.is_err(), breaks, "{call}");
            assert_eq!(
                dry_run.stderr.contains(&call),
                breaks,
                "{call}: {dry_run:?}"
            );
        }
    }
}
