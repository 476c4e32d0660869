//! `inboxd adopt` turns a table into an inbox, with its rows, grants and constraints.

mod access;
mod dry_run;
mod empty_table;
mod evidence;
mod forecast;
mod keys;
mod migrations;
mod search_path;
mod subscriptions;
mod under_load;
pub(crate) mod undo;
mod undo_compares;
mod undo_keeps_rows;
mod undo_twin;
mod undo_under_load;
mod updates;
mod waits;
mod watch;
mod writes;

use crate::support::scenario::{Scenario, attempt, insert};

pub(crate) const TABLE: &str =
    "create table inbox (message_id uuid primary key, topic text, done_at timestamptz)";

async fn table_with_a_message() -> Scenario {
    let scenario = Scenario::empty().await;
    scenario
        .app
        .execute(&format!("{TABLE}; {}", insert(1)))
        .await;
    scenario
}

/// Leaves the table as an adoption does that is killed after it has added its column.
pub(crate) async fn begin_adoption(scenario: &Scenario) {
    // A busy machine can exceed the default timeout, and psql does not retry as inboxd does.
    let dry_run = [
        "adopt",
        "--inbox=inbox",
        "--dry-run",
        "--json",
        "--lock-timeout=10s",
    ];
    let plan = scenario.ok(&dry_run).await.json();
    for step in &plan["steps"].as_array().unwrap()[..2] {
        let statements: Vec<String> = serde_json::from_value(step["statements"].clone()).unwrap();
        scenario.app.psql(&statements.join(";\n")).await.unwrap();
    }
}

/// Runs the printed command that contains `word` in a shell.
async fn paste(scenario: &Scenario, text: &str, word: &str) -> String {
    let mut commands = text.split('`').filter(|part| part.starts_with("inboxd "));
    let command = commands.find(|command| command.contains(word)).expect(text);
    let script = format!("echo y | {command}");
    crate::support::succeeded(scenario.shell(&script, &[("INBOXD_WATCH", "0s")]).await)
}

const RICH_TABLE: &str = "
    create table topics (name text primary key); insert into topics values ('test');
    create table inbox (
        id bigint generated always as identity (start 5 increment 5), number serial,
        message_id uuid unique, topic text references topics check (topic <> 'bad'),
        done_at timestamptz, unique (id)
    );
    create index pending on inbox (number) where done_at is null;
    comment on table inbox is 'mine'; comment on column inbox.topic is 'also mine';
    grant select, insert, update (done_at) on inbox to orders;
    grant usage on all sequences in schema public to orders;
    alter table inbox enable row level security;
    create policy known on inbox to orders using (topic is not null);
    create function count_call() returns trigger language plpgsql as 'begin return null; end';
    create trigger counted after delete on inbox execute function count_call();
    alter default privileges grant all on tables to orders;
    alter default privileges grant all on sequences to orders";

async fn rich_table() -> Scenario {
    let scenario = Scenario::empty().await;
    scenario
        .admin
        .execute("create role orders login; create publication everything for all tables")
        .await;
    scenario
        .app
        .execute(&format!("{RICH_TABLE}; {}", insert(1)))
        .await;
    scenario
}

#[tokio::test]
async fn grants_checks_keys_policies_and_sequences_follow_to_the_new_partitions() {
    let scenario = rich_table().await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--retention=2d",
            "--removal-delay=0s",
            "--subscribers-ready",
            "--key=message_id",
        ])
        .await;
    let orders = scenario.admin.as_role("orders");
    for _ in 0..2 {
        scenario.live_days(2).await;
        assert_eq!(attempt(&orders, &insert(1)).await, Ok(0));
    }
    assert!(!scenario.exists("inbox_adopted").await);
    for (statement, answer) in [
        (insert(2).as_str(), Ok(1)),
        (
            "update inbox set done_at = now()
             where (id, number) in ((5, 1), (20, 4)) and done_at is null",
            Ok(2),
        ),
        ("insert into inbox (topic) values ('bad')", Err("23514")),
        ("insert into inbox (topic) values ('unknown')", Err("23503")),
        (
            "insert into inbox (id, topic) overriding system value values (20, 'test')",
            Ok(1),
        ),
        ("insert into inbox (topic) values (null)", Err("42501")),
        ("delete from inbox", Err("42501")),
    ] {
        assert_eq!(
            attempt(&orders, statement).await,
            answer.map_err(String::from),
            "{statement}"
        );
    }
    scenario
        .wait_for("select from pg_indexes where tablename ~ '03_12' and indexdef ~ 'WHERE'")
        .await;
}

#[tokio::test]
async fn an_event_trigger_adds_no_policy_to_the_inbox() {
    let scenario = rich_table().await;
    let open_new_tables = "create function open_up() returns event_trigger language plpgsql as $$
        declare name text;
        begin
            for name in select distinct object_identity from pg_event_trigger_ddl_commands()
                where command_tag = 'CREATE TABLE' and schema_name = 'public'
            loop
                execute format('create policy open on %s using (true)', name);
            end loop;
        end $$;
        create event trigger open_up on ddl_command_end when tag in ('CREATE TABLE')
        execute function open_up()";
    scenario.admin.execute(open_new_tables).await;
    let adopt = [
        "adopt",
        "--inbox=inbox",
        "--yes",
        "--subscribers-ready",
        "--key=message_id",
    ];
    scenario.ok(&adopt).await;

    let policies = "select string_agg(policyname, ' ') from pg_policies where tablename = 'inbox'";
    assert_eq!(scenario.app.value::<String>(policies).await, "known");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repeated_adoption_prints_its_change_of_the_policy() {
    let scenario = table_with_a_message().await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=7d"])
        .await;
    let text = scenario
        .ok(&["adopt", "--inbox=inbox", "--retention=9d"])
        .await
        .stdout;
    assert!(text.contains("from 7 days to 9 days"), "{text}");
}

#[tokio::test]
#[ignore = "slow"]
async fn an_interrupted_adoption_has_no_deadline() {
    let scenario = table_with_a_message().await;
    begin_adoption(&scenario).await;
    scenario.skip_days(60);
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(3).await;
    assert_eq!(
        (scenario.deliver(1).await, scenario.deliver(2).await),
        (Ok(0), Ok(0))
    );
}

#[tokio::test]
async fn a_partition_with_unfinished_work_is_kept_with_a_warning() {
    let scenario = table_with_a_message().await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--retention=1d",
            "--removal-delay=0s",
            "--keep-while=done_at is null",
        ])
        .await;
    let forge = "do $$ begin execute format('comment on column inbox.inbox_day is %L',
        replace(col_description('inbox'::regclass, 4), 'done_at is null', 'false')); end $$";
    scenario.app.execute(forge).await;
    scenario.live_days(4).await;
    assert!(
        scenario.is_attached("inbox_adopted").await,
        "the stored text is not executed"
    );
    assert_eq!(
        scenario.problems().await,
        ["inbox: an expired partition cannot be removed"]
    );
    for command in ["plan", "run"] {
        let text = scenario.ok(&[command]).await.stdout;
        assert!(
            text.contains("inbox_adopted has expired, but is kept"),
            "{text}"
        );
        assert!(!text.contains("drop inboxd_partitions.inbox_adopted") && !text.contains("FAILED"));
    }
    scenario
        .app
        .execute("update inbox set done_at = now()")
        .await;
    assert_eq!(scenario.run().await.done("drop"), ["inbox_adopted"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn without_the_function_of_keep_while_partitions_are_kept_until_the_condition_is_given_again()
{
    let scenario = table_with_a_message().await;
    let condition = "--keep-while=topic is null";
    let policy = ["--retention=1d", "--removal-delay=0s", condition];
    scenario
        .ok(&[&["adopt", "--inbox=inbox", "--yes"], &policy[..]].concat())
        .await;
    let drop = "do $$ begin execute (select 'drop function ' || oid::regprocedure
        from pg_proc where proname ~ '^keep_while'); end $$";
    scenario.app.execute(drop).await;
    scenario.live_days(4).await;
    assert!(scenario.is_attached("inbox_adopted").await);
    scenario.ok(&["policy", condition]).await;
    scenario.run().await;
    assert!(!scenario.exists("inbox_adopted").await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_uuidv7_key_of_any_name_needs_no_guard() {
    let scenario = Scenario::empty().await;
    for (name, rest) in [("plain", ""), ("prepared", "partition by range (event)")] {
        scenario
            .app
            .execute(&format!(
                "create table {name} (event uuid primary key, topic text) {rest}"
            ))
            .await;
        scenario
            .ok(&[
                "adopt",
                "--yes",
                "--partition-by=message_id",
                "--inbox",
                name,
            ])
            .await;
        let claim = insert(1)
            .replace("inbox (message_id", &format!("{name} (event"))
            .replace("conflict", "conflict (event)");
        assert_eq!(
            attempt(&scenario.app, &format!("{claim}; {claim}")).await,
            Ok(1)
        );
    }
    assert_eq!(
        scenario
            .app
            .value::<i64>(
                "select count(*) from pg_trigger where pg_get_triggerdef(oid) ~ 'EACH ROW|INSERT'"
            )
            .await,
        0
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_table_that_takes_the_place_of_an_inbox_is_searched_for_its_own_messages() {
    let scenario = Scenario::second_day().await;
    scenario
        .app
        .execute(&format!("drop table inbox; {TABLE}; {}", insert(2)))
        .await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.follow_remedy().await;
    scenario.live_days(2).await;
    assert_eq!(
        (scenario.deliver(1).await, scenario.deliver(2).await),
        (Ok(1), Ok(0))
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn init_succeeds_and_changes_nothing_after_the_only_inbox_was_handed_back() {
    for hand_back in [
        &["unmanage", "--inbox=inbox"][..],
        &["adopt", "--inbox=inbox", "--undo", "--yes"],
    ] {
        let scenario = Scenario::inbox().await;
        scenario.ok(hand_back).await;
        let schema = scenario.admin.schema(&[]).await;

        let output = scenario.ok(&["init"]).await;
        assert!(output.stdout.contains("has no inbox"), "{output:?}");
        assert_eq!(scenario.admin.schema(&[]).await, schema);

        let by_name = scenario.inboxd(&["init", "--inbox=inbox"]).run().await;
        by_name.fails(1, "inboxd adopt");
    }
}

#[tokio::test]
async fn an_inbox_that_is_handed_back_works_without_inboxd_and_can_be_adopted_again() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    scenario.app.execute("drop schema inboxd cascade").await;
    scenario.skip_days(30);
    assert_eq!(
        (scenario.deliver(1).await, scenario.deliver(2).await),
        (Ok(0), Ok(1))
    );
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=7d"])
        .await;
    assert_eq!(
        (scenario.deliver(2).await, scenario.problems().await),
        (Ok(0), vec![])
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_is_not_adopted_again_without_a_retention() {
    let scenario = Scenario::inbox_with(&["--retention=90d"]).await;
    scenario.live_days(1).await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    scenario.skip_days(10);
    let adopt = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--yes"])
        .without_test_defaults();
    adopt.run().await.fails(1, "Add --retention");
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=90d"])
        .await;
    scenario.live_days(3).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_that_is_adopted_again_does_not_create_its_removed_uuidv7_partitions() {
    let flags = ["--partition-by=message_id", "--retention=2d"];
    let scenario = Scenario::inbox_with(&flags).await;
    // An older partition stays, so the removed partitions are a gap.
    scenario.ok(&["hold", "2027-02-28", "--reason=audit"]).await;
    scenario.live_days(6).await;
    scenario.ok(&["release", "2027-02-28"]).await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=14d"])
        .await;
    assert_eq!(scenario.deliver(1).await, Err("23514".into()));
}

#[tokio::test]
async fn unmanage_fails_if_it_cannot_remove_the_markers() {
    let scenario = Scenario::inbox().await;
    let rename = "alter table inbox rename inbox_day to day";
    scenario.app.execute(rename).await;
    let output = scenario.inboxd(&["unmanage", "--inbox=inbox"]).run().await;
    output.fails(1, "inbox_day was renamed");
}

#[tokio::test]
async fn a_consumer_role_can_use_the_sequence_of_a_serial_column() {
    let scenario = table_with_a_message().await;
    scenario.admin.execute("create role orders login").await;
    scenario
        .app
        .execute("alter table inbox add number serial")
        .await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--consumer-roles=orders"])
        .await;
    assert_eq!(
        attempt(&scenario.admin.as_role("orders"), &insert(2)).await,
        Ok(1)
    );
}

#[tokio::test]
async fn the_status_of_a_database_without_an_inbox_offers_adopt() {
    let scenario = table_with_a_message().await;
    let status = scenario.inboxd(&["status"]).run().await.stdout;
    assert!(status.contains("inboxd adopt"), "{status}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_trigger_that_the_health_check_accepts_follows_to_the_new_partitions() {
    let scenario = table_with_a_message().await;
    let trigger = "create function stamp() returns trigger language plpgsql as
            'begin new.done_at := now(); return new; end';
        create trigger stamp before update of topic on inbox for each row execute function stamp()";
    scenario.app.execute(trigger).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario
        .app
        .execute("update inbox set topic = 'done'")
        .await;
    let stamped = "select count(done_at) from inbox";
    assert_eq!(scenario.app.value::<i64>(stamped).await, 2);
}

#[tokio::test]
async fn init_its_table_and_the_docs_quote_the_error_of_a_conflict_target() {
    let scenario = Scenario::empty().await;
    let output = scenario.ok(&["init"]).await.stdout;
    let claim = insert(1).replace("conflict", "conflict (message_id)");
    let mut session = scenario.app.connect().await;
    let error = sqlx::raw_sql(sqlx::AssertSqlSafe(claim))
        .execute(&mut session)
        .await
        .unwrap_err();
    let message = error.as_database_error().unwrap().message();

    let comment: String = scenario
        .app
        .value("select obj_description('inbox'::regclass)")
        .await;
    let docs = include_str!("../../../docs/differences.md");
    for text in [&output, &comment, docs] {
        assert!(
            text.contains("42P10") && text.contains(message),
            "{message}: {text}"
        );
    }
}
