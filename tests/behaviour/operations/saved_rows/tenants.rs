//! The saved rows of a tenant that has gone pass to no other inbox.

use super::*;
use crate::support::{docs::scripts, succeeded};

const TABLE: &str = "(message_id uuid primary key, topic text)";

/// The first tenant, `acme`, with a hold that has saved message 1.
async fn first_tenant(mode: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("create role next login").await;
    scenario.app.execute("create schema acme").await;
    let init = ["init", "--inbox=acme.inbox", mode];
    scenario.ok(&[&init[..], &SHORT].concat()).await;
    let for_acme = |statement: String| statement.replace("inbox", "acme.inbox");
    scenario.app.execute(&for_acme(insert(1))).await;
    scenario.ok(HOLD).await;
    scenario.app.execute(&for_acme(delete(1))).await;
    scenario
}

/// Holds, releases and expires the new tenant's own first day, which has the same date.
async fn assert_gets_nothing(scenario: &Scenario, inbox: &str) {
    let grant = format!("grant select on {inbox} to next");
    scenario.app.execute(&grant).await;
    scenario.run().await;
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    assert_eq!(status["inboxes"][0]["holds"], serde_json::json!({}));
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario.ok(HOLD).await;
    let read = attempt(&scenario.admin.as_role("next"), &format!("table {SAVED}")).await;
    assert_eq!(read, Err("42501".into()));
    scenario.ok(RELEASE).await;
    scenario.live_days(3).await;
    assert_eq!(saved(scenario).await, [1]);
}

#[tokio::test]
async fn the_next_tenant_gets_neither_the_hold_nor_the_saved_rows_of_a_former_one() {
    for (mode, schema) in [(GUARDED, "globex"), (UUIDV7, "acme")] {
        let scenario = first_tenant(mode).await;
        scenario.app.execute("drop schema acme cascade").await;
        let text = scenario.ok(&["unmanage", "--inbox=acme.inbox"]).await;
        assert!(text.stdout.contains(SAVED), "{text:?}");

        let inbox = format!("{schema}.inbox");
        let create = format!("create schema {schema}; create table {inbox} {TABLE}");
        scenario.app.execute(&create).await;
        let adopt = [&["adopt", "--yes", "--inbox", &inbox][..], &SHORT].concat();
        let same_schema = [&adopt[..], &["--partition-schema=inboxd_partitions"]].concat();
        let refusal = scenario.inboxd(&same_schema).run().await;
        refusal.fails(1, &format!("{SAVED} already uses names"));
        scenario.ok(&adopt).await;
        assert_gets_nothing(&scenario, &inbox).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_tenant_that_has_the_functions_of_a_former_one_does_not_get_its_saved_rows() {
    let scenario = first_tenant(GUARDED).await;
    let template = scenario.app.dump(&["--schema-only", "--schema=acme"]).await;
    scenario.app.execute("drop schema acme cascade").await;
    let clone = template.replace("acme", "globex");
    scenario.app.psql(&clone).await.unwrap();

    let adopt = ["adopt", "--yes", "--inbox=globex.inbox"];
    scenario.ok(&[&adopt[..], &SHORT].concat()).await;
    // With its policy, the clone has taken over the loss of the dropped inbox.
    scenario.follow_remedy().await;
    assert_gets_nothing(&scenario, "globex.inbox").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn saved_rows_keep_no_table_from_being_adopted_again_after_an_undo() {
    let scenario = Scenario::inbox().await;
    let create = format!("create schema acme; create table acme.inbox {TABLE}");
    scenario.app.execute(&create).await;
    let on_acme = async |arguments: &[&str]| {
        let arguments = [arguments, &["--inbox=acme.inbox"]].concat();
        scenario.ok(&arguments).await.stdout
    };
    on_acme(&["adopt", "--yes"]).await;

    for _ in 0..2 {
        on_acme(HOLD).await;
        on_acme(RELEASE).await;
        let text = on_acme(&["adopt", "--undo", "--yes"]).await;
        let again = text.rsplit('`').nth(1).unwrap();
        let again = format!("{again} --yes --watch 0s");
        succeeded(scenario.shell(&again, &[]).await);
    }
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_documented_steps_add_a_tenant_and_leave_nothing_of_it() {
    let [add, remove] = scripts("scaling.md", "A schema for each tenant")
        .try_into()
        .unwrap();
    let scenario = Scenario::inbox().await;
    scenario.admin.execute("create role tenant_7 login").await;
    let schemas = "select array(select nspname::text from pg_namespace where nspname !~ '^pg_')";
    let schemas = async || scenario.admin.value::<Vec<String>>(schemas).await;
    let before = (scenario.app.objects().await, schemas().await);

    for _ in 0..2 {
        succeeded(scenario.shell(&add, &[]).await);
        let tenant = scenario.admin.as_role("tenant_7");
        let deliver = insert(1).replace("inbox", "tenant_7.inbox");
        assert_eq!(attempt(&tenant, &deliver).await, Ok(1));
        assert_eq!(attempt(&tenant, &deliver).await, Ok(0));

        succeeded(scenario.shell(&remove, &[]).await);
        assert_eq!((scenario.app.objects().await, schemas().await), before);
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}
