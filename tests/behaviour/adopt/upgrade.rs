//! The upgrade from version 0.2, as the changelog describes it.

use crate::support::scenario::{Scenario, attempt};

/// An inbox for UUIDv7 ids as 0.2 has made it, with two days. The first is on hold.
const EVENTS: &str = "
    create table events (
      message_id uuid primary key, topic varchar(255) not null,
      processed_at timestamptz not null default clock_timestamp()
    ) partition by range (message_id);
    create table events_2027_02_28 partition of events for values
      from ('01a3f93c-ac00-0000-0000-000000000000') to ('01a3fe63-0800-0000-0000-000000000000');
    create table events_2027_03_01 partition of events for values
      from ('01a3fe63-0800-0000-0000-000000000000') to ('01a40389-6400-0000-0000-000000000000');
    comment on table events_2027_02_28 is 'Managed by inboxd';
    comment on table events_2027_03_01 is 'Managed by inboxd';
    insert into inboxd.partitions (inbox, name, lower_bound, upper_bound, expired_seen, hold_reason)
    values
      ('public.events', 'public.events_2027_02_28', '2027-02-28Z', '2027-03-01Z', now(), 'audit'),
      ('public.events', 'public.events_2027_03_01', '2027-03-01Z', '2027-03-02Z', now(), null)";

async fn version_0_2() -> Scenario {
    let scenario = Scenario::empty().await;
    let dump = include_str!("../fixtures/version_0_2.sql");
    scenario.app.psql(dump).await.unwrap();
    scenario
}

#[tokio::test]
async fn an_inbox_of_version_0_2_is_named_and_adopted_with_its_messages_and_holds() {
    let scenario = version_0_2().await;
    for command in ["run", "init", "status"] {
        let output = format!("{:?}", scenario.inboxd(&[command]).run().await);
        assert!(
            output.contains("inboxd 0.2") && output.contains("inboxd adopt"),
            "{output}"
        );
    }
    scenario
        .ok(&["adopt", "--yes", "--retention=1d", "--removal-delay=0s"])
        .await;
    assert_eq!(
        scenario
            .app
            .value::<i64>("select count(*) from inbox")
            .await,
        2
    );
    assert_eq!(
        (scenario.deliver(2).await, scenario.deliver(3).await),
        (Ok(0), Ok(1))
    );
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(1).await, Ok(0), "its day is on hold");
    scenario.ok(&["release", "2027-02-28"]).await;
    scenario.run().await;
    let left =
        "select array_agg(relname::text) from pg_class where relnamespace = 'public'::regnamespace";
    assert_eq!(scenario.app.value::<Vec<String>>(left).await, ["inbox"]);
}

#[tokio::test]
async fn an_inbox_for_uuid_v7_keeps_its_days_and_holds_after_another_inbox_was_adopted() {
    let scenario = version_0_2().await;
    scenario.app.execute(EVENTS).await;
    let deliver = "insert into events values ('01a3f93c-ac01-7000-8000-000000000000', 'test')
                   on conflict do nothing";
    assert_eq!(attempt(&scenario.app, deliver).await, Ok(1));

    scenario
        .ok(&["adopt", "--inbox=inbox", "--retention=7d", "--yes"])
        .await;
    scenario
        .ok(&[
            "init",
            "--inbox=events",
            "--retention=1d",
            "--removal-delay=0s",
        ])
        .await;
    scenario.live_days(2).await;
    assert!(!scenario.exists("events_2027_03_01").await);
    assert_eq!(
        attempt(&scenario.app, deliver).await,
        Ok(0),
        "its day is on hold"
    );
    assert_eq!(scenario.problems().await, [""; 0]);
}
