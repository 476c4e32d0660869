//! `inboxd adopt` watches the consumers before it changes the table, and again afterwards.

use std::time::Duration;

use chrono::TimeDelta;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::support::{Database, Output, Server, Service, eventually, scenario::attempt_on};

const SECRET: &str = "top secret";
const INSERT: &str =
    "insert into inbox (message_id, topic) values (gen_random_uuid(), 'top secret')";

/// The watch sees this statement only in the context of its trigger.
const UPSERT: &str = "do $$ begin
    insert into inbox values (gen_random_uuid()) on conflict (message_id) do update set topic = '';
    end $$";

/// A consumer with a role of its own, which repeats its statements until it is stopped.
struct Consumer {
    stop: CancellationToken,
    task: JoinHandle<Vec<String>>,
}

impl Consumer {
    async fn start(scenario: &Scenario, statements: &str) -> Self {
        Self::with_pause(scenario, statements, Duration::from_millis(20)).await
    }

    /// It has just sent the statements when this returns, so a whole pause follows.
    async fn with_pause(scenario: &Scenario, statements: &str, pause: Duration) -> Self {
        let (stop, statements) = (CancellationToken::new(), statements.to_owned());
        let mut session = scenario.admin.as_role("orders").connect().await;
        attempt_on(&mut session, &statements).await.unwrap();
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut errors = Vec::new();
            for _ in 0..20_000 {
                if stopped
                    .run_until_cancelled(tokio::time::sleep(pause))
                    .await
                    .is_none()
                {
                    break;
                }
                errors.extend(attempt_on(&mut session, &statements).await.err());
            }
            errors
        });
        Self { stop, task }
    }

    /// Returns the SQLSTATEs of its errors.
    async fn stop(self) -> Vec<String> {
        self.stop.cancel();
        self.task.await.unwrap()
    }
}

async fn shared_table(server: Server) -> Scenario {
    let scenario = Scenario::on(server).await;
    scenario.admin.execute("create role orders login").await;
    let setup = format!("{TABLE}; grant all on inbox to orders");
    scenario.app.execute(&setup).await;
    scenario
}

async fn adopt(scenario: &Scenario, flags: &[&str]) -> Output {
    let arguments = [
        &["adopt", "--inbox=inbox", "--yes", "--retention=7d"],
        flags,
    ]
    .concat();
    scenario
        .inboxd(&arguments)
        .without_test_defaults()
        .run()
        .await
}

/// An adoption whose observation period has begun, and will not end by itself.
async fn start_watch(scenario: &Scenario, flags: &[&str]) -> Service {
    let arguments = [&["adopt", "--inbox=inbox", "--yes", "--watch=10m"], flags].concat();
    let program = scenario.inboxd(&arguments).start();
    let is_observing = async || program.log().contains("inboxd: observe").then_some(());
    eventually("the watch", is_observing).await;
    program
}

async fn is_watched(database: &Database) -> bool {
    database
        .value("select count(*) = 1 from pg_trigger where tgname = 'inboxd_watch'")
        .await
}

/// `blindness` is why a dry run cannot see the statements.
async fn statements_in_use_are_refused(setup: &str, blindness: Option<&str>) {
    let server = Server::start(&[("shared_preload_libraries", "pg_stat_statements")]);
    let scenario = shared_table(server).await;
    scenario.admin.execute(setup).await;
    let before = scenario.admin.schema(&[]).await;
    let good = format!("{INSERT} on conflict do nothing");
    let cleanup = "delete from inbox where ctid in (select ctid from inbox limit 1)";
    for (statements, kind) in [
        (
            format!("{INSERT} on conflict (message_id) do nothing"),
            "an insert with a conflict target",
        ),
        (UPSERT.into(), "an upsert"),
        (
            format!("{good}; {cleanup}"),
            "a delete or an update that selects rows by `ctid`",
        ),
    ] {
        let consumer = Consumer::start(&scenario, &statements).await;
        // The watch ends soon after its first finding.
        let output = adopt(&scenario, &["--watch=1m"]).await;
        output.fails(1, &format!("CHANGE   the role orders sends {kind}"));
        assert!(!output.stderr.contains(SECRET), "{output:?}");
        assert_eq!(consumer.stop().await, [""; 0]);
        assert_eq!(scenario.admin.schema(&[]).await, before);
    }
    if let Some(cause) = blindness {
        let plan = scenario
            .ok(&["adopt", "--inbox=inbox", "--dry-run", "--json"])
            .await
            .json();
        assert!(plan["watch"].as_str().unwrap().contains(cause), "{plan}");
    }

    let consumer = Consumer::start(&scenario, &good).await;
    let output = adopt(&scenario, &["--watch=2s"]).await.success();
    assert_eq!(
        output.stderr.contains("but not during this check"),
        blindness.is_none()
    );
    assert_eq!(consumer.stop().await, [""; 0]);
    assert!(!is_watched(&scenario.admin).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn statements_that_would_break_are_found_without_pg_stat_statements() {
    statements_in_use_are_refused("", Some("not installed")).await;
}

#[tokio::test]
async fn statements_that_would_break_are_found_although_pg_stat_statements_hides_them() {
    statements_in_use_are_refused("create extension pg_stat_statements", Some("hidden")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn statements_that_pg_stat_statements_remembers_count_only_while_they_are_in_use() {
    let setup = "create extension pg_stat_statements; grant pg_read_all_stats to app";
    statements_in_use_are_refused(setup, None).await;
}

/// A watched table. The command has been killed and its lease extended, so that the watch does not
/// depend on how often a busy machine lets the program run.
async fn watched_table(server: Server) -> Scenario {
    let scenario = shared_table(server).await;
    let others = "create table work (id int primary key); create table inbox2 (id int primary key);
        create function in_sql() returns void language sql as
            'insert into inbox values (gen_random_uuid()) on conflict (message_id) do nothing'";
    scenario.app.execute(others).await;

    let mut program = start_watch(&scenario, &["--ignore-statements"]).await;
    program.process.kill().await.unwrap();
    scenario.admin.wait_for_end_of_inboxd().await;
    let renew = "select setval('inboxd_watch_deadline', 1e12::bigint)";
    scenario.app.execute(renew).await;
    scenario
}

/// Returns the kinds of statement that the watch has found, and makes it forget them.
async fn take_findings(scenario: &Scenario) -> Vec<String> {
    let found = "select array(select substr(sequencename, 14) from pg_sequences
        where last_value = 'app'::regrole::bigint)";
    let kinds: Vec<String> = scenario.app.value(found).await;
    for kind in &kinds {
        let forget = format!("select setval('inboxd_watch_{kind}', 1)");
        scenario.app.execute(&forget).await;
    }
    kinds
}

/// Sends a statement in a new session, and returns what the watch has found.
async fn findings_of(scenario: &Scenario, statement: &str) -> Vec<String> {
    attempt(&scenario.app, statement).await.unwrap();
    take_findings(scenario).await
}

#[tokio::test]
async fn the_watch_finds_each_statement_that_would_break() {
    let scenario = watched_table(Server::start(&[])).await;
    let many_inserts = format!("{INSERT};").repeat(100);
    let long_insert = INSERT.replace(SECRET, &"x".repeat(9_000));

    let conflict_targets = vec![
        format!("{many_inserts} {INSERT} on conflict (message_id) do nothing; {many_inserts}"),
        format!("{long_insert} on conflict (message_id) do nothing"),
        format!("{INSERT} ON CONFLICT ON CONSTRAINT inbox_pkey DO NOTHING"),
        format!(
            "do $$ declare new record; begin
                for new in {INSERT} returning topic loop end loop;
                for new in {INSERT} on conflict (message_id) do nothing returning topic
                loop end loop;
            end $$"
        ),
        "select in_sql()".into(),
        "insert into postgres.public.inbox values (gen_random_uuid(), $$it's $5$$)
         on conflict (message_id) do nothing returning 'x'"
            .into(),
    ];
    let upserts = vec![
        format!("{many_inserts} {UPSERT}"),
        r#"insert into"public"."inbox" select gen_random_uuid() on conflict("message_id")
           do update set topic = ''"#
            .into(),
    ];
    let stars = vec![
        format!("{INSERT} returning */*driver='pgx'*/"),
        format!("/* it's */ {INSERT} returning * -- isn't it"),
    ];
    let ctids = vec!["do $$ begin update inbox set topic = '' where ctid = '(9,9)'; end $$".into()];

    for (kind, statements) in [
        ("conflict_target", conflict_targets),
        ("upsert", upserts),
        ("returning_star", stars),
        ("ctid", ctids),
    ] {
        for statement in statements {
            let found = findings_of(&scenario, &statement).await;
            assert_eq!(found, [kind], "{statement}");
        }
    }

    let mut session = scenario.app.connect().await;
    let prepare = "prepare cleanup as delete from only inbox where ctid = '(9,9)'";
    attempt_on(&mut session, prepare).await.unwrap();
    attempt_on(&mut session, "execute cleanup").await.unwrap();
    assert_eq!(take_findings(&scenario).await, ["ctid"]);
}

#[tokio::test]
async fn the_watch_understands_the_syntax_that_only_some_versions_have() {
    let scenario = watched_table(Server::start(&[])).await;
    let (statement, kind) = if scenario.admin.major_version().await >= 19 {
        let select = format!("{INSERT} on conflict (message_id) do select returning topic");
        (select, "conflict_target")
    } else {
        let star = format!("set standard_conforming_strings = off; {INSERT} returning *");
        (star, "returning_star")
    };
    assert_eq!(findings_of(&scenario, &statement).await, [kind]);
}

#[tokio::test]
async fn the_watch_ignores_statements_that_only_resemble_breaking_ones() {
    let scenario = watched_table(Server::start(&[])).await;
    let other_upsert = "on conflict (id) do update set id = 1";
    let with_other_table = format!(
        "with new as ({INSERT} on conflict do nothing returning 1) \
         insert into work select 1 from new {other_upsert};"
    );
    let many_rows = ", (gen_random_uuid(), '*')".repeat(500);
    let many_values = ", 1".repeat(3_000);

    for statement in [
        with_other_table.repeat(50),
        with_other_table.repeat(53),
        format!(
            "with new as ({INSERT}{many_rows})
             insert into work select 1 where 1 in (1{many_values}) {other_upsert}"
        ),
        format!("{INSERT} on conflict do nothing -- on conflict (id)"),
        format!("{INSERT}; insert into inbox2 values (1) on conflict (id) do nothing"),
        INSERT.replace(SECRET, "on conflict (id); delete from inbox where ctid"),
        INSERT.replace(SECRET, &"on conflict (ctid) ".repeat(50_000)),
        "delete from inbox where (tableoid, ctid) = (0, '(0,1)')".into(),
        "update inbox set topic = '' returning ctid".into(),
    ] {
        let found = findings_of(&scenario, &statement).await;
        assert_eq!(found, [""; 0], "{statement}");
    }
}

#[tokio::test]
async fn the_watch_finds_a_rare_statement_between_inserts_that_it_passes_over() {
    let scenario = watched_table(Server::start(&[])).await;
    let mut session = scenario.app.connect().await;
    let count = "select coalesce(pg_sequence_last_value('inboxd_watch_inserts'), 0)";
    for (rare, kind) in [
        (format!("{INSERT} returning *"), "returning_star"),
        (UPSERT.into(), "upsert"),
    ] {
        eventually("an insert that is passed over", async || {
            let counted: i64 = scenario.app.value(count).await;
            for statement in [INSERT, &rare, INSERT, INSERT] {
                attempt_on(&mut session, statement).await.unwrap();
            }
            assert_eq!(take_findings(&scenario).await, [kind]);
            (scenario.app.value::<i64>(count).await < counted + 4).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn the_watch_harms_no_prepared_transaction_no_lastval_and_no_insert_after_damage() {
    let scenario = watched_table(Server::start(&[("max_prepared_transactions", "1")])).await;
    let prepare = format!("begin; {INSERT}; prepare transaction 'x'");
    assert_eq!(findings_of(&scenario, &prepare).await, [""; 0]);
    scenario.app.execute("commit prepared 'x'").await;

    let sequence = "create sequence numbers start 900";
    scenario.app.execute(sequence).await;
    let last = format!("select nextval('numbers'); {INSERT}; select 1 / (lastval() = 900)::int");
    scenario.app.execute(&last).await;

    let damage = "drop sequence inboxd_watch_inserts";
    scenario.app.execute(damage).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
}

#[tokio::test]
async fn a_run_removes_a_watch_only_once_its_command_has_ended_even_if_it_is_damaged() {
    let scenario = shared_table(Server::start(&[])).await;
    let before = scenario.admin.schema(&[]).await;
    let mut program = start_watch(&scenario, &[]).await;
    scenario.inboxd(&["run"]).run().await;
    assert!(is_watched(&scenario.admin).await);

    program.process.kill().await.unwrap();
    scenario.admin.wait_for_end_of_inboxd().await;
    let damage = "drop sequence inboxd_watch_inserts";
    scenario.app.execute(damage).await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(scenario.admin.schema(&[]).await, before);
}

#[tokio::test]
async fn a_watch_ends_when_its_command_is_killed_and_an_undo_removes_its_triggers() {
    let scenario = shared_table(Server::start(&[])).await;
    let before = scenario.admin.schema(&[]).await;
    let mut program = start_watch(&scenario, &[]).await;
    let consumer = scenario.admin.as_role("orders");
    let is_counted = async || {
        let count = "select coalesce(pg_sequence_last_value('inboxd_watch_inserts'), 0)";
        let counted: i64 = scenario.app.value(count).await;
        consumer.execute(INSERT).await;
        scenario.app.value::<i64>(count).await > counted
    };
    eventually("a count", async || is_counted().await.then_some(())).await;

    program.process.kill().await.unwrap();
    scenario.admin.wait_for_end_of_inboxd().await;
    scenario.server.clock.step(TimeDelta::seconds(4));
    assert!(!is_counted().await);
    // The row trigger still fires for an update of the key, and must not discard that update.
    let update = "update inbox set message_id = gen_random_uuid()";
    let rows = attempt(&consumer, "table inbox").await.unwrap();
    assert_eq!(attempt(&consumer, update).await, Ok(rows));

    let change = "alter table inbox alter message_id type text";
    let error = scenario.app.psql(change).await.unwrap_err();
    assert!(error.contains("inboxd_watch_key_update"), "{error}");
    let dry_run = scenario
        .ok(&["adopt", "--inbox=inbox", "--undo", "--dry-run"])
        .await
        .stdout;
    assert!(
        dry_run.contains("remove the temporary triggers"),
        "{dry_run}"
    );
    scenario.ok(&["adopt", "--inbox=inbox", "--undo"]).await;
    assert_eq!(scenario.admin.schema(&[]).await, before);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_star_stops_the_adoption_only_after_a_rare_upsert_has_had_time_to_show() {
    let scenario = shared_table(Server::start(&[])).await;
    let function = "create function claim() returns void language sql
        as 'insert into inbox values (gen_random_uuid()) returning *'";
    scenario.app.execute(function).await;
    let mut program = start_watch(&scenario, &[]).await;
    let consumer = scenario.admin.as_role("orders");

    consumer.execute(&format!("{INSERT} returning *")).await;
    let has_gone_on = async || program.log().contains("after 15 s").then_some(());
    eventually("a line of progress", has_gone_on).await;
    consumer.execute(UPSERT).await;

    assert_eq!(program.ended().await.code(), Some(1));
    let log = program.log();
    for text in [
        "claim() contains",
        "sends a write with `returning *`",
        "JDBC",
        "sends an upsert",
    ] {
        assert!(log.contains(text), "{log}");
    }
}

#[tokio::test]
async fn an_interrupted_watch_is_removed_at_once() {
    let scenario = table_with_a_message().await;
    let mut program = start_watch(&scenario, &[]).await;
    program.signal("INT");
    assert_eq!(program.ended().await.code(), Some(130));
    assert!(!is_watched(&scenario.admin).await);
}

#[tokio::test]
async fn a_table_that_gets_no_insert_is_not_adopted_until_the_operator_skips_the_watch() {
    let scenario = shared_table(Server::start(&[])).await;
    // An emptied table has no size, but it is not a new one.
    scenario
        .app
        .psql(&format!("{INSERT}; commit; truncate inbox"))
        .await
        .unwrap();
    scenario
        .wait_for("select from pg_stat_user_tables where n_tup_ins > 0")
        .await;
    let before = scenario.admin.schema(&[]).await;

    let dry_run = adopt(&scenario, &["--dry-run"]).await.success().stdout;
    assert!(
        dry_run.contains("for 60 s (--watch)") && dry_run.contains("if no insert arrives"),
        "{dry_run}"
    );

    let cleanup = Consumer::start(&scenario, "delete from inbox where topic = 'old'").await;
    let output = adopt(&scenario, &["--watch=1s"]).await;
    for text in ["no insert in 1 s", "`--watch 10m`", "`--watch 0s`"] {
        output.fails(1, text);
    }
    assert_eq!(scenario.admin.schema(&[]).await, before);

    adopt(&scenario, &["--watch=1s", "--watch", "0s"])
        .await
        .success();
    assert_eq!(cleanup.stop().await, [""; 0]);
}

/// The pause between two batches. `PAUSE_SECONDS=10` makes it as long as a real consumer's.
fn batch_pause() -> Duration {
    Duration::from_secs(std::env::var("PAUSE_SECONDS").map_or(4, |text| text.parse().unwrap()))
}

#[tokio::test]
#[ignore = "slow"]
async fn batches_with_pauses_are_refused_with_a_conflict_target_and_adopted_without() {
    let scenario = shared_table(Server::start(&[])).await;
    let batch = "insert into inbox select gen_random_uuid() from generate_series(1, 200)";

    let with_target = format!("{batch} on conflict (message_id) do nothing");
    let consumer = Consumer::with_pause(&scenario, &with_target, batch_pause()).await;
    adopt(&scenario, &[]).await.fails(1, "a conflict target");
    assert_eq!(consumer.stop().await, [""; 0]);

    let fixed = format!("{batch} on conflict do nothing");
    let consumer = Consumer::with_pause(&scenario, &fixed, batch_pause()).await;
    let watch = format!("--watch={}s", batch_pause().as_secs() * 2);
    let output = adopt(&scenario, &[&watch]).await.success();
    assert_eq!(consumer.stop().await, [""; 0]);

    let text = output.stderr + &output.stdout;
    assert!(
        text.contains("confirm that inserts continue") && !text.contains("NOT CONFIRMED"),
        "{text}"
    );
    assert!(text.contains("period were not checked"), "{text}");
    assert!(text.contains("Now restart one consumer"), "{text}");
    for part_of_dry_run in ["Good to know", "Recommendation", "Steps:", "WARNING"] {
        assert!(!text.contains(part_of_dry_run), "{text}");
    }
    assert!(text.lines().count() <= 26, "{text}");
    assert!(
        text.contains("`inboxd adopt --undo --inbox public.inbox`"),
        "{text}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn silence_after_a_single_insert_is_reported_but_is_no_failure() {
    let scenario = table_with_a_message().await;
    // This stands for one insert during the watch, which a consumer could send too late.
    let count_one_insert =
        "create function count_one() returns event_trigger language plpgsql as $$
        begin
            if to_regclass('inboxd_partitions.inbox_adopted') is null then
                perform setval(to_regclass('public.inboxd_watch_inserts'), 1);
            end if;
        end $$;
        create event trigger count_one on ddl_command_end when tag in ('CREATE TRIGGER')
        execute function count_one()";
    scenario.admin.execute(count_one_insert).await;

    let output = adopt(&scenario, &["--watch=1s"]).await.success();
    assert!(output.stderr.contains("NOT CONFIRMED"), "{output:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn inserts_that_stop_with_the_adoption_are_an_error_that_offers_the_way_back() {
    let scenario = shared_table(Server::start(&[])).await;
    let statement = UPSERT;
    let consumer = Consumer::start(&scenario, statement).await;
    let output = adopt(&scenario, &["--ignore-statements", "--watch=3s"]).await;
    output.fails(1, "its inserts have stopped");
    output.fails(1, "stop the consumers first");
    let (_, rest) = output.stderr.split_once("conversion began at ").unwrap();
    let (began_at, _) = rest.split_once('.').unwrap();
    let is_recent = format!("select '{began_at}' between now() - interval '5 min' and now()");
    assert!(scenario.admin.value::<bool>(&is_recent).await, "{began_at}");

    let way_back = output
        .stderr
        .split('`')
        .find_map(|part| part.strip_prefix("inboxd adopt --undo "));
    let flags = Vec::from_iter(way_back.unwrap().split(' '));
    scenario
        .ok(&[&["adopt", "--undo"], &flags[..]].concat())
        .await;
    assert!(consumer.stop().await.contains(&"42P10".into()));
    scenario.admin.as_role("orders").execute(statement).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn inserts_that_all_roll_back_are_an_error_and_one_consumer_that_commits_is_enough() {
    let in_savepoint = format!("begin; savepoint one; {INSERT}");
    for (ending, has_other_consumer) in [
        ("rollback", false),
        ("rollback to one; commit", false),
        ("rollback", true),
    ] {
        let scenario = shared_table(Server::start(&[])).await;
        let mut consumers = vec![format!("{in_savepoint}; {ending}")];
        consumers.extend(has_other_consumer.then(|| format!("{in_savepoint}; commit")));
        let consumers = consumers.iter().map(|sql| Consumer::start(&scenario, sql));
        let consumers = futures_util::future::join_all(consumers).await;

        let output = adopt(&scenario, &["--watch=2s"]).await;
        if has_other_consumer {
            assert!(!output.success().stderr.contains("NOT CONFIRMED"));
        } else {
            output.fails(1, "inserts were rolled back");
        }
        for consumer in consumers {
            assert_eq!(consumer.stop().await, [""; 0]);
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn inserts_that_are_duplicates_or_still_open_are_not_confirmed_and_no_failure() {
    let scenario = shared_table(Server::start(&[])).await;
    let consumer = Consumer::start(&scenario, &insert(1)).await;
    let output = adopt(&scenario, &["--watch=2s"]).await.success();
    assert!(output.stderr.contains("have added no row"), "{output:?}");
    consumer.stop().await;
    scenario.ok(&["adopt", "--inbox=inbox", "--undo"]).await;

    // The first transaction that inserts during the check stays open until the check has ended.
    let lock = "select pg_advisory_xact_lock(1)";
    let gate = scenario.open_transaction(lock).await;
    let statements =
        format!("{INSERT}; {lock} from pg_trigger where tgname = 'inboxd_watch_inserter'");
    let consumer = Consumer::start(&scenario, &statements).await;
    let open_gate = async {
        let is_removing = "select from pg_locks where mode = 'AccessExclusiveLock' and not granted
            and exists (select from pg_locks where locktype = 'advisory' and not granted)";
        scenario.wait_for(is_removing).await;
        let status = scenario.problems().await.concat();
        assert!(!status.contains("user-defined trigger"), "{status}");
        drop(gate);
    };
    let (output, ()) = tokio::join!(adopt(&scenario, &["--watch=2s"]), open_gate);
    let output = output.success();
    assert!(output.stderr.contains("are still open"), "{output:?}");
    assert_eq!(consumer.stop().await, [""; 0]);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn returning_into_a_variable_passes_although_pg_stat_statements_tracks_it_without_its_into() {
    let server = Server::start(&[
        ("shared_preload_libraries", "pg_stat_statements"),
        ("pg_stat_statements.track", "all"),
    ]);
    let scenario = shared_table(server).await;
    let setup = "create extension pg_stat_statements; grant pg_read_all_stats to app";
    scenario.admin.execute(setup).await;
    let claim = format!("do $$ declare new record; begin {INSERT} returning * into new; end $$");
    let consumer = Consumer::start(&scenario, &claim).await;
    let output = adopt(&scenario, &["--watch=2s"]).await.success();
    assert!(!output.stderr.contains("returning"), "{output:?}");
    assert_eq!(consumer.stop().await, [""; 0]);
}

#[tokio::test]
async fn the_watch_replaces_a_function_that_a_consumer_has_created_under_its_name() {
    let scenario = shared_table(Server::start(&[])).await;
    let trap = "grant create on schema public to orders; alter table inbox owner to postgres;
        set local role orders;
        create function inboxd_watch_text(caller text) returns void language sql as 'select'";
    scenario.admin.execute(trap).await;
    let _program = scenario
        .inboxd_as(
            "postgres",
            &["adopt", "--inbox=inbox", "--yes", "--watch=10m"],
        )
        .start();
    let owner = "select proowner = 'postgres'::regrole from pg_proc where proname ~ 'watch_text'";
    scenario
        .wait_for("select from pg_trigger where tgname = 'inboxd_watch'")
        .await;
    assert!(scenario.admin.value::<bool>(owner).await);
}
