//! Inboxes of one name in many schemas, as with a schema for each tenant.

use crate::support::scenario::{Scenario, attempt};

/// `SCHEMAS=200` runs it at full size.
#[tokio::test]
#[ignore = "slow"]
async fn tables_of_one_name_are_adopted_and_maintained_without_a_setting_for_each() {
    let count = std::env::var("SCHEMAS").map_or(3, |count| count.parse().unwrap());
    let scenario = Scenario::empty().await;
    let mut schemas = Vec::from_iter((1..count).map(|number| format!("tenant_{number}")));
    schemas.push(format!("\"{}\"", "Long name ".repeat(6)));
    let deliver = async |schema: &str, id: usize| {
        let insert = format!("insert into {schema}.inbox values ({id}) on conflict do nothing");
        attempt(&scenario.app, &insert).await.unwrap()
    };
    for (id, schema) in schemas.iter().enumerate() {
        let create = format!(
            "create schema {schema}; create table {schema}.inbox (id int primary key, at date);
             create index on {schema}.inbox (at)"
        );
        scenario.app.execute(&create).await;
        assert_eq!(deliver(schema, id).await, 1);
        let policy = ["--retention=1d", "--removal-delay=0s", "--ahead=1"];
        let inbox = format!("--inbox={schema}.inbox");
        scenario
            .ok(&[&["adopt", "--yes", &inbox], &policy[..]].concat())
            .await;
    }
    scenario.live_days(1).await;
    for (id, schema) in schemas.iter().enumerate() {
        assert_eq!(
            (deliver(schema, id).await, deliver(schema, id + 1).await),
            (0, 1)
        );
    }
    scenario.live_days(4).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    for (id, schema) in schemas.iter().enumerate() {
        assert_eq!(deliver(schema, id).await, 1, "it has expired");
    }
    scenario
        .ok(&["adopt", "--undo", "--inbox=tenant_2.inbox"])
        .await;
    assert_eq!(
        (deliver("tenant_2", 1).await, deliver("tenant_1", 0).await),
        (0, 0)
    );
}

#[tokio::test]
async fn one_init_creates_several_inboxes_of_one_name() {
    let scenario = Scenario::empty().await;
    scenario
        .app
        .execute("create schema a; create schema b")
        .await;
    let config = "[[inbox]]\ntable = 'a.inbox'\n[[inbox]]\ntable = 'b.inbox'";
    let init = |flags: &[&str]| {
        scenario
            .inboxd(&[&["init"], flags].concat())
            .config(config)
            .run()
    };
    init(&["--partition-schema=both"])
        .await
        .fails(1, "--partition-schema");
    init(&[]).await.success();
    for schema in ["inboxd_partitions", "inboxd_partitions_b"] {
        assert!(
            scenario
                .is_attached(&format!("{schema}.inbox_2027_03_08"))
                .await
        );
    }
}

#[tokio::test]
async fn a_tenant_with_a_role_of_its_own_needs_no_rights_on_the_partitions_of_another() {
    let scenario = Scenario::inbox().await;
    let tenant = "create role tenant; create schema authorization tenant;
        set local role tenant; create table tenant.events (id int primary key)";
    scenario.admin.execute(tenant).await;
    let adopt = scenario.inboxd_as("postgres", &["adopt", "--yes", "--inbox=tenant.events"]);
    adopt.run().await.success();
    assert!(
        scenario
            .is_attached("inboxd_partitions_tenant.events_2027_03_08")
            .await
    );
}
