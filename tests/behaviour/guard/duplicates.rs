//! The guard: a message is processed once, whatever happens around midnight.

use crate::support::scenario::{Scenario, attempt, commit, insert};

/// An inbox with message 1 of yesterday, which is not closed yet, and message 2 of today.
async fn two_days() -> Scenario {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(1);
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario
}

/// As [`two_days`], with yesterday in the filter.
async fn closed_yesterday() -> Scenario {
    let scenario = two_days().await;
    scenario.run().await;
    scenario
}

async fn insert_plainly(scenario: &Scenario, number: u32) -> Result<u64, String> {
    attempt(
        &scenario.app,
        &insert(number).replace("on conflict do nothing", ""),
    )
    .await
}

#[tokio::test]
async fn a_duplicate_conflicts_as_with_a_primary_key_before_and_after_its_partition_is_closed() {
    let scenario = two_days().await;
    for new in 3..6 {
        for old in [1, 2] {
            assert_eq!(insert_plainly(&scenario, old).await, Err("23505".into()));
            assert_eq!(scenario.deliver(old).await, Ok(0));
        }
        assert_eq!(insert_plainly(&scenario, new).await, Ok(1));
        scenario.live_days(1).await;
    }
    let rows = "select count(*) from inbox where topic = 'test'";
    assert_eq!(scenario.app.value::<i64>(rows).await, 5);
}

#[tokio::test]
async fn old_filters_are_dropped_and_the_planner_knows_the_current_one() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(3).await;
    let have_statistics = "select array_agg(reltuples > 0) from pg_class
                           where relkind = 'r' and relname like 'inbox_filter%'";
    assert_eq!(
        scenario.app.value::<Vec<bool>>(have_statistics).await,
        [true]
    );
}

#[tokio::test]
async fn a_role_that_may_only_insert_is_guarded_also_through_a_view_and_row_security() {
    let scenario = closed_yesterday().await;
    let role = "create role orders login; grant insert on inbox to orders;
                create view messages as table inbox; grant insert on messages to orders;
                alter table inbox enable row level security;
                create policy own on inbox for insert with check (true)";
    scenario.admin.execute(role).await;
    for table in ["inbox", "messages"] {
        let insert = insert(1).replace("inbox", table);
        assert_eq!(
            attempt(&scenario.admin.as_role("orders"), &insert).await,
            Ok(0),
            "{table}"
        );
    }
}

#[tokio::test]
async fn an_error_shows_the_stored_row_only_to_a_role_that_may_read_it() {
    let scenario = Scenario::inbox().await;
    let setup = "update inbox set topic = 'secret';
        create function refuse(text) returns boolean language plpgsql
            as $$ begin raise 'no %', $1; end $$;
        create role writer login; grant insert on inbox to writer;
        create role reader login in role writer; grant select on inbox to reader";
    scenario.admin.execute(setup).await;
    let error = async |role: &str, first: &str| {
        let script = format!("\\set VERBOSITY verbose\n{first}; {}", insert(1));
        scenario
            .admin
            .as_role(role)
            .psql(&script)
            .await
            .unwrap_err()
    };

    // The row is in an open partition first, and then in a closed one.
    scenario.skip_days(1);
    for (check, code) in [
        ("topic = 'test'", "23514"),
        ("topic = 'test' or topic::int > 0", "22P02"),
        ("topic = 'test' or refuse(topic)", "P0001"),
    ] {
        let add = format!("alter table inbox add constraint mine check ({check}) not valid");
        scenario.app.execute(&add).await;
        let shown = error("reader", "").await;
        assert!(shown.contains("secret"), "{shown}");

        let mut hidden = vec![
            error("writer", "").await,
            error("reader", "set role writer").await,
        ];
        let protect = "alter table inbox enable row level security;
            create policy mine on inbox using (topic = 'test')";
        scenario.app.execute(protect).await;
        hidden.push(error("reader", "").await);
        for error in hidden {
            assert!(error.contains(code) && !error.contains("secret"), "{error}");
        }

        let undo = "alter table inbox drop constraint mine, disable row level security;
            drop policy mine on inbox";
        scenario.app.execute(undo).await;
        scenario.run().await;
    }
}

#[tokio::test]
async fn what_would_escape_the_guard_is_refused_with_a_code() {
    let scenario = closed_yesterday().await;
    for (statement, code) in [
        (
            "insert into inbox values (gen_random_uuid(), '', null, current_date - 1)",
            "IX002",
        ),
        ("update inbox set inbox_day = current_date - 1", "IX003"),
        (
            "update inbox set message_id = gen_random_uuid() where inbox_day < current_date",
            "IX003",
        ),
    ] {
        assert_eq!(attempt(&scenario.app, statement).await, Err(code.into()));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_duplicate_that_waits_while_a_new_filter_is_built_is_found() {
    let scenario = two_days().await;
    // The filter is built after both waits, and stops at this lock.
    let stop = "create function stop() returns event_trigger language plpgsql as $$ begin
                    perform pg_advisory_xact_lock(1) where current_query() ~ 'fingerprints bytea';
                end $$;
                create event trigger stop on ddl_command_start execute function stop()";
    scenario.admin.execute(stop).await;
    let gate = scenario
        .open_transaction("select pg_advisory_xact_lock(1)")
        .await;
    let mut run = scenario.inboxd(&["run"]).start();
    scenario
        .wait_for("select from pg_locks where not granted")
        .await;
    let first = scenario.open_transaction(&insert(1)).await;
    let build_filter = async {
        scenario
            .wait_for(
                "select from pg_stat_activity where wait_event = 'advisory' and query ~ '^insert'",
            )
            .await;
        commit(gate).await;
        assert!(run.ended().await.success());
        drop(first);
    };
    assert_eq!(tokio::join!(scenario.deliver(1), build_filter).0, Ok(0));
}
