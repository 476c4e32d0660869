//! A repeated serial id costs no message, and a sequence that is behind its ids is reported.

use super::*;

const EVENTS: &str = "create table inbox (id bigserial primary key, event_id text not null unique)";
const ADOPT: [&str; 3] = ["adopt", "--inbox=inbox", "--yes"];
const UNDO: [&str; 3] = ["adopt", "--inbox=inbox", "--undo"];
const BEHIND: &str = "inbox: a sequence is about to repeat stored ids";

/// Stores 100 rows with the ids that the sequence will return next.
const IMPORT: &str = "insert into inbox (id, event_id) overriding system value
    select last_value + number, 'imported ' || last_value + number
    from inbox_id_seq, generate_series(1, 100) as number";

/// Delivers new events, and returns how many were stored.
async fn deliver_new(scenario: &Scenario, count: u32) -> u64 {
    let insert = format!(
        "insert into inbox (event_id) select gen_random_uuid() from generate_series(1, {count})
         on conflict do nothing"
    );
    attempt(&scenario.app, &insert).await.unwrap()
}

/// The table with one event, adopted two days ago, so that a new partition takes the rows.
async fn adopted(table: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.app.execute(table).await;
    deliver_new(&scenario, 1).await;
    scenario.ok(&[&ADOPT[..], &["--ahead=2"]].concat()).await;
    scenario.skip_days(2);
    scenario.run().await;
    scenario
}

/// Runs the first statement of a remedy that contains `word`.
async fn follow(scenario: &Scenario, text: &str, word: &str) {
    let statement = text.split('`').find(|part| part.contains(word));
    scenario.app.execute(statement.expect(text)).await;
}

/// Runs the `setval` with which a dry run refuses the table.
async fn follow_refusal(scenario: &Scenario, dry_run: &[&str]) {
    let arguments = [dry_run, &["--json"]].concat();
    let plan = scenario.inboxd(&arguments).run().await.json();
    assert_eq!(plan["answer"], "refused", "{plan}");
    let remedy = plan["findings"][0]["remedy"].as_str().unwrap();
    follow(scenario, remedy, "setval").await;
}

async fn assert_lookup_by_id_uses_indexes(scenario: &Scenario) {
    let explain = "set enable_seqscan = off; explain select * from inbox where id = 1";
    let plan = scenario.app.psql(explain).await.unwrap();
    assert!(!plan.contains("Filter"), "{plan}");
}

#[tokio::test]
async fn after_an_import_no_message_is_skipped_and_the_status_fails_until_the_remedy_is_followed() {
    let scenario = adopted(EVENTS).await;
    scenario.app.execute(IMPORT).await;
    assert_eq!(deliver_new(&scenario, 20).await, 20);

    let run = scenario.inboxd(&["run", "--json"]).run().await.json();
    assert_eq!(run["status"]["status"], "failing");
    assert_eq!(scenario.problems().await, [BEHIND]);
    // The remedy does not set the sequence back, even if it is followed late.
    let remedy = scenario.remedy().await;
    for expected in [102, 104] {
        follow(&scenario, &remedy, "setval").await;
        let next: i64 = scenario.app.value("select nextval('inbox_id_seq')").await;
        assert_eq!(next, expected);
    }
    assert_eq!(scenario.problems().await, [""; 0]);
    let began = scenario.events("problem_began").await;
    assert_eq!(began[0]["description"], BEHIND);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_adoption_and_an_undo_check_a_sequence_with_which_no_ordinary_index_begins() {
    let scenario = Scenario::empty().await;
    let adopt = [&ADOPT[..], &["--key=event_id", "--ahead=2"]].concat();
    let dry_run = ["adopt", "--inbox=inbox", "--key=event_id", "--dry-run"];
    for key in ["(id) where tenant > 0", "(tenant, id)"] {
        let table = format!(
            "drop table if exists inbox;
             create table inbox (id bigserial, tenant int default 1, event_id text not null unique);
             create unique index on inbox {key}"
        );
        scenario.app.execute(&table).await;
        deliver_new(&scenario, 1).await;
        scenario.app.execute(IMPORT).await;
        follow_refusal(&scenario, &dry_run).await;
        assert_eq!(deliver_new(&scenario, 20).await, 20, "{key}");
    }

    scenario.ok(&adopt).await;
    scenario.skip_days(2);
    scenario.run().await;
    scenario.app.execute(IMPORT).await;
    let undo = [&UNDO[..], &["--accept-moves"]].concat();
    follow_refusal(&scenario, &[&undo[..], &["--dry-run"]].concat()).await;
    scenario.ok(&undo).await;
    assert_eq!(deliver_new(&scenario, 20).await, 20);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_adoption_in_place_refuses_a_sequence_that_is_behind_too() {
    let scenario = adopted(EVENTS).await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    scenario.app.execute(IMPORT).await;

    follow_refusal(&scenario, &["adopt", "--inbox=inbox", "--dry-run"]).await;
    scenario.ok(&ADOPT).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn after_a_week_the_undo_names_a_repeated_id_and_then_restores_the_original_definition() {
    let identity = "create table inbox (id int generated by default as identity, tenant int
        default 1, event_id text primary key, unique (tenant, id), unique (id))";
    let with_index = format!("{EVENTS}; create index by_id on inbox (id)");
    // The table, and a migration that it gets while it is an inbox.
    for (table, migration) in [
        (EVENTS, "select"),
        (identity, "select"),
        (&with_index, "drop index by_id"),
        (EVENTS, "create index by_id on inbox (id)"),
    ] {
        let scenario = Scenario::empty().await;
        scenario.app.execute(&format!("{table}; {migration}")).await;
        let expected = scenario.app.schema(&["--table=inbox*"]).await;
        let again = format!("drop table inbox; {table}");
        scenario.app.execute(&again).await;

        // An empty table gets its first partition from the adoption, and not from a run.
        let policy = ["--retention=2d", "--removal-delay=0s", "--ahead=2"];
        scenario.ok(&[&ADOPT[..], &policy].concat()).await;
        scenario.app.execute(migration).await;
        for days in [2, 2, 3] {
            scenario.skip_days(days);
            scenario.run().await;
            assert_eq!(deliver_new(&scenario, 1).await, 1);
        }
        assert!(!scenario.exists("inbox_adopted").await);
        let repeat = "insert into inbox (id, event_id) values (3, 'again') on conflict do nothing";
        assert_eq!(attempt(&scenario.app, repeat).await, Ok(1), "{table}");
        assert_eq!(attempt(&scenario.app, repeat).await, Ok(0));
        assert_lookup_by_id_uses_indexes(&scenario).await;
        assert_eq!(scenario.problems().await, [""; 0]);

        let refused = scenario.inboxd(&UNDO).run().await;
        refused.fails(1, "(id) must be unique");
        refused.fails(1, "the message (again)");
        let remedy = refused.stderr.replace("CONDITION", "event_id = 'again'");
        follow(&scenario, &remedy, "= default").await;

        scenario.app.execute(IMPORT).await;
        let refused = scenario.inboxd(&UNDO).run().await;
        refused.fails(1, "about to repeat");
        follow(&scenario, &refused.stderr, "setval").await;
        scenario.ok(&UNDO).await;
        assert_eq!(scenario.app.schema(&["--table=inbox*"]).await, expected);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_plain_index_outlasts_a_reindex_and_a_new_adoption_and_hides_no_added_key() {
    let scenario = adopted(EVENTS).await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    scenario.ok(&ADOPT).await;
    let reindex = "reindex table concurrently inbox";
    scenario.app.psql(reindex).await.unwrap();
    scenario.skip_days(3);
    scenario.run().await;
    assert_lookup_by_id_uses_indexes(&scenario).await;

    let added = "create unique index on inbox_2027_03_06 (id)";
    scenario.app.execute(added).await;
    let problem = "inbox: an additional unique index can reject new messages";
    assert_eq!(scenario.problems().await, [problem]);
}

#[tokio::test]
async fn a_sequence_that_is_behind_is_refused_with_a_remedy_that_leaves_it_usable() {
    let scenario = Scenario::empty().await;
    let dry_run = ["adopt", "--inbox=inbox", "--dry-run", "--json"];
    // The options of a sequence that has been called once, the imported ids, and its next value
    // after the remedy. `None` means that it is not behind.
    for (options, ids, next) in [
        ("cache 1", "2, 3, 5000", Some(5001)),
        ("cache 1", "3, 2147483647", Some(4)),
        ("increment -1", "-2, -3, -2147483648", Some(-4)),
        ("increment 10", "21, 32", Some(31)),
        ("cache 1", "0", None),
        ("cache 1", "2000000000", None),
        ("cache 50", "2, 50", None),
        ("increment -1", "0, 1, 2", None),
        ("increment 2", "2, 4, 6", None),
        ("maxvalue 3 cycle", "2, 3", None),
        ("start 2147483647", "1", None),
    ] {
        let table = format!(
            "drop table if exists inbox;
             create table inbox (id int generated by default as identity ({options}) primary key,
                 event_id text not null unique);
             insert into inbox (event_id) values ('first');
             insert into inbox select id, id from unnest(array[{ids}]) as id"
        );
        scenario.app.execute(&table).await;
        let plan = scenario.inboxd(&dry_run).run().await.json();
        let answer = if next.is_some() { "refused" } else { "ready" };
        assert_eq!(plan["answer"], answer, "{options}, {ids}: {plan}");

        if let Some(next) = next {
            let remedy = plan["findings"][0]["remedy"].as_str().unwrap();
            follow(&scenario, remedy, "setval").await;
            let insert = "insert into inbox (event_id) values ('next') returning id";
            assert_eq!(scenario.app.value::<i32>(insert).await, next, "{ids}");
            scenario.ok(&dry_run).await;
        }
    }
}

#[tokio::test]
async fn a_sequence_that_is_unused_or_has_no_index_or_belongs_to_the_key_raises_no_alarm() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id serial unique, number serial, event serial primary key);
        insert into inbox (id) values (1);
        insert into inbox values (2, 2, 2), (3, 3, 3)";
    scenario.app.execute(table).await;
    scenario.ok(&[&ADOPT[..], &["--key=event"]].concat()).await;
    assert_eq!(scenario.problems().await, [""; 0]);

    let first_use = "select nextval('inbox_id_seq')";
    scenario.app.execute(first_use).await;
    assert_eq!(scenario.problems().await, [BEHIND]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_locked_partition_neither_holds_the_health_check_up_nor_ends_the_alarm() {
    let scenario = adopted(EVENTS).await;
    let service = scenario.serve().await;
    scenario.app.execute(IMPORT).await;
    service.wait_for_status("failing").await;

    let lock = scenario.open_transaction("lock inbox_adopted").await;
    for _ in 0..2 {
        let now = scenario.server.clock.now();
        let status = service.status_after("/observed_at", now).await;
        assert_eq!(status["stale"], false);
        assert_eq!(status["problems"][0]["title"], BEHIND, "{status}");
    }
    // A new process has no earlier result, and must leave the recorded problem open.
    drop(service);
    scenario.inboxd(&["run"]).run().await;
    let is_open = "select from inboxd.problems where key ~ '^sequence/'";
    assert_eq!(attempt(&scenario.app, is_open).await, Ok(1));
    drop(lock);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sequence_whose_next_value_does_not_fit_its_column_is_exhausted() {
    let scenario = Scenario::inbox().await;
    let generated = "alter table inbox add size int generated always as (length(topic)) stored";
    scenario.app.execute(generated).await;
    // The column's type and default, the sequence's options and value, and whether inserts fail.
    for (column, options, value, fails) in [
        ("int default nextval('ids')", "", 2_147_483_646_i64, false),
        ("int default nextval('ids')", "", 2_147_483_647, true),
        ("int default nextval('ids')::int", "", 3_000_000_000, true),
        (
            "smallint default nextval('ids')",
            "increment -1",
            -32_768,
            true,
        ),
        ("numeric(4) default nextval('ids')", "", 9_999, true),
        (
            "bigint default nextval('ids')",
            "increment 7 maxvalue 20",
            15,
            true,
        ),
        (
            "bigint default nextval('ids')",
            "maxvalue 20 cycle",
            20,
            false,
        ),
        ("smallint default nextval('ids') % 9", "", 40_000, false),
    ] {
        let (kind, default) = column.split_once(' ').unwrap();
        let change = format!(
            "drop sequence if exists ids cascade; create sequence ids {options};
             alter table inbox drop if exists id, add id {kind};
             alter table inbox alter id set {default};
             select setval('ids', {value})"
        );
        scenario.app.execute(&change).await;
        let expected = fails.then_some("inbox: a sequence is exhausted");
        assert_eq!(
            scenario.problems().await,
            Vec::from_iter(expected),
            "{column}"
        );
        let insert = insert(value.unsigned_abs().try_into().unwrap());
        assert_eq!(attempt(&scenario.app, &insert).await.is_err(), fails);
    }
}
