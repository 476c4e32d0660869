//! Whoever runs a command, inboxd acts as the inbox's owner, and no role gains another's rights.

use crate::support::scenario::{Scenario, attempt, insert};

#[tokio::test]
async fn inserts_go_on_after_a_run_under_another_role() {
    let scenario = Scenario::inbox().await;
    scenario
        .admin
        .execute("create role dba login in role app")
        .await;
    for (number, role) in [(2, "postgres"), (3, "dba"), (4, "app")] {
        scenario.skip_days(1);
        scenario.inboxd_as(role, &["run"]).run().await.success();
        assert_eq!(scenario.deliver(number).await, Ok(1), "{role}");
        assert_eq!(scenario.deliver(1).await, Ok(0), "{role}");
    }
}

#[tokio::test]
async fn the_guard_resolves_no_name_to_an_object_of_a_consumer() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    let role = "create role mallory login; grant create on schema public to mallory;
                grant insert on inbox to mallory";
    scenario.admin.execute(role).await;
    let mallory = scenario.admin.as_role("mallory");
    for function in [
        "inbox_search(uuid, timestamptz, oid, bytea, text) returns uuid",
        "inbox_search(uuid, timestamptz, oid, bytea, timestamptz, int default 0) returns uuid",
        "inbox_guard(int default 0) returns uuid",
        "format(text, regclass) returns text",
        "set_config(text, text, boolean) returns text",
        "current_setting(text) returns text",
        "int8send(bigint) returns bytea",
        "equal(uuid, uuid) returns boolean",
        "trap() returns boolean",
    ] {
        let body = "language plpgsql as $$ begin raise 'called'; end $$";
        mallory
            .execute(&format!("create function {function} {body}"))
            .await;
    }
    mallory
        .execute("create operator = (function = equal, leftarg = uuid, rightarg = uuid)")
        .await;
    let types = ["uuid", "text", "bytea", "timestamptz", "regclass", "oid"]
        .map(|name| format!("create domain pg_temp.{name} as pg_catalog.{name} check (trap());"));
    let path = "set search_path = pg_temp, public, pg_catalog";
    for (number, rows) in [(1, 0), (2, 1), (3, 1)] {
        let statements = format!("{} {path}; {}", types.concat(), insert(number));
        assert_eq!(attempt(&mallory, &statements).await, Ok(rows));
    }
}

#[tokio::test]
async fn the_guard_leaves_the_settings_of_a_consumer_as_they_were() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    let duplicate = format!("set local search_path = mine, public; {}", insert(1));
    let mut transaction = scenario.open_transaction(&duplicate).await;
    let query = "select current_setting('search_path'), current_setting('enable_seqscan')";
    let settings: (String, String) = sqlx::query_as(query)
        .fetch_one(&mut transaction)
        .await
        .unwrap();
    assert_eq!(settings, ("mine, public".into(), "on".into()));
}
