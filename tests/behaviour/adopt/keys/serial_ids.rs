//! A sequence that is behind its ids stops an adoption and an undo, and fails the health check.

use super::*;

const BEHIND: &str = "inbox: a sequence is about to repeat stored ids";

/// Runs the `setval` with which a dry run refuses the table.
async fn follow_refusal(scenario: &Scenario, dry_run: &[&str]) {
    let arguments = [dry_run, &["--json"]].concat();
    let plan = scenario.inboxd(&arguments).run().await.json();
    assert_eq!(plan["answer"], "refused", "{plan}");
    let remedy = plan["findings"][0]["remedy"].as_str().unwrap();
    follow(scenario, remedy, "setval").await;
}

#[tokio::test]
async fn after_an_import_no_message_is_skipped_and_the_status_fails_until_the_remedy_is_followed() {
    let scenario = adopted(EVENTS).await;
    scenario.app.execute(IMPORT).await;
    assert_eq!(deliver_new(&scenario, 20).await, 20);

    let run = scenario.inboxd(&["run", "--json"]).run().await.json();
    assert_eq!(run["status"]["status"], "failing");
    assert_eq!(scenario.problems().await, [BEHIND]);
    let remedy = scenario.remedy().await;
    assert!(remedy.contains("must reconnect"), "{remedy}");
    // If the remedy is followed late, it does not touch the sequence.
    let setval = remedy.split('`').find(|part| part.contains("setval"));
    for (calls, expected) in [(1, 102), (0, 103)] {
        assert_eq!(attempt(&scenario.app, setval.unwrap()).await, Ok(calls));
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
async fn a_sequence_that_is_behind_is_refused_with_a_remedy_that_leaves_it_usable() {
    let scenario = Scenario::empty().await;
    let dry_run = ["adopt", "--inbox=inbox", "--dry-run", "--json"];
    // The options of a sequence, how it was used, the imported ids, and its next value after the
    // remedy. `None` means that it is not behind.
    let (unused, called) = ("select", "select nextval('inbox_id_seq')");
    let restarted = "alter table inbox alter id restart with 201";
    for (options, history, ids, next) in [
        ("cache 1", called, "2, 3, 5000", Some(5001)),
        ("cache 1", called, "3, 2147483647", Some(4)),
        ("cache 1", called, "1096, 1300", Some(1301)),
        ("cache 1", called, "99000000", Some(99_000_001)),
        ("cache 1", unused, "1", Some(2)),
        ("cache 1", unused, "1, 2, 200", Some(201)),
        ("cycle", unused, "1, 2", Some(3)),
        ("cache 1", restarted, "1, 201", Some(202)),
        ("increment -1", called, "-3, -2147483648", Some(-4)),
        ("increment 50", called, "2, 51, 141", Some(201)),
        ("increment -50", unused, "-1, -140", Some(-201)),
        ("cache 1", called, "0, 1", None),
        ("cache 1", called, "2000000000", None),
        ("cache 1", restarted, "1, 2, 200", None),
        ("cache 50", called, "2, 50", None),
        ("increment 50", called, "1, 2, 50", None),
        ("increment 50", called, "2000000001", None),
        ("increment -1", called, "0, 1, 2", None),
        ("increment 2", called, "2, 4, 6", None),
        ("maxvalue 3 cycle", called, "2, 3", None),
        ("start 2147483647", called, "1", None),
    ] {
        let table = format!(
            "drop table if exists inbox;
             create table inbox (id int generated by default as identity ({options}) primary key,
                 event_id text not null unique);
             {history};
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
async fn the_refusal_has_a_remedy_for_an_application_that_computes_its_ids_from_the_sequence() {
    let scenario = Scenario::empty().await;
    scenario.app.execute(EVENTS).await;
    let hi_lo = "insert into inbox select hi * 50 + lo, gen_random_uuid()
        from nextval('inbox_id_seq') as hi, generate_series(0, 49) as lo";
    scenario.app.execute(hi_lo).await;

    let adopt = [&ADOPT[..], &["--key=event_id", "--accept-differences"]].concat();
    let refused = scenario.inboxd(&adopt).run().await;
    refused.fails(1, "hi/lo");
    follow(&scenario, &refused.stderr, "drop default").await;
    scenario.ok(&adopt).await;
    assert_eq!(attempt(&scenario.app, hi_lo).await, Ok(50));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_sequence_that_the_owner_cannot_read_gets_a_warning_and_is_checked_as_far_as_possible() {
    let scenario = Scenario::empty().await;
    let sequence = "create schema private; create sequence private.ids;
        alter table inbox alter id set default nextval('private.ids');
        grant usage on sequence private.ids to public";
    scenario.app.execute(EVENTS).await;
    scenario.admin.execute(sequence).await;
    deliver_new(&scenario, 1).await;

    let adoption = scenario.ok(&ADOPT).await;
    let warning = "may not read the sequence private.ids";
    assert!(adoption.stderr.contains(warning), "{adoption:?}");
    assert_eq!(deliver_new(&scenario, 1).await, 1);
    assert_eq!(scenario.problems().await, [""; 0]);

    let import = "insert into inbox values (3, 'imported')";
    scenario.app.execute(import).await;
    assert_eq!(scenario.problems().await, [BEHIND]);
}

#[tokio::test]
async fn the_health_check_looks_only_at_the_next_values_of_a_used_and_indexed_sequence() {
    let scenario = Scenario::empty().await;
    // The adoption does not look further than that either, unless a column has a key.
    let table = "create table inbox (id serial unique, number serial, event serial primary key,
            position serial);
        create index on inbox (position);
        insert into inbox (id, position) values (0, 5000)";
    scenario.app.execute(table).await;
    scenario.ok(&[&ADOPT[..], &["--key=event"]].concat()).await;
    for (change, problem) in [
        ("insert into inbox values (1002, 2, 2), (1, 3, 3)", None),
        ("select nextval('inbox_id_seq')", None),
        ("select nextval('inbox_id_seq')", Some(BEHIND)),
    ] {
        scenario.app.execute(change).await;
        assert_eq!(scenario.problems().await, Vec::from_iter(problem));
    }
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
