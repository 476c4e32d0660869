//! A dump that is restored somewhere else.

use chrono::TimeDelta;
use tokio::process::Command;
use uuid::Uuid;

use crate::support::{
    Database, Server,
    consumer::{Style, create_work, process},
    inbox::partitions,
    inboxd, programs,
    scenario::{Scenario, attempt},
    succeeded,
};

async fn deliver(database: &Database, messages: &[Uuid]) -> usize {
    let mut connection = database.connect().await;
    process(&mut connection, Style::Batch, messages)
        .await
        .unwrap()
        .len()
}

/// Everything goes on: duplicates of any day are recognised, and partitions come and go.
#[tokio::test]
#[ignore = "slow"]
async fn a_dump_goes_on_in_another_database_with_another_owner() {
    let server = Server::start(&[]);
    let original = server.database().await;
    let run = async |database: &Database, command| {
        inboxd(database, &[command])
            .clock(&server.clock)
            .run()
            .await
            .success()
    };
    run(&original, "init").await;
    create_work(&original).await;
    let mut messages = Vec::new();
    for _ in 0..3 {
        let new: Vec<Uuid> = std::iter::repeat_with(Uuid::new_v4).take(200).collect();
        assert_eq!(deliver(&original, &new).await, 200);
        messages.extend(new);
        server.clock.step(TimeDelta::days(1));
        run(&original, "run").await;
    }

    let copy = server.database().await;
    let owner = format!("alter database {} owner to staging", copy.name());
    copy.execute("create role staging login").await;
    copy.execute(&owner).await;
    let copy = copy.as_role("staging");
    let restore = r#"set -o pipefail; PATH=$2:$PATH
        pg_dump --no-owner "$0" | psql -Xq -v ON_ERROR_STOP=1 "$1""#;
    let output = Command::new("bash")
        .args(["-c", restore, &original.url, &copy.url])
        .arg(programs())
        .output()
        .await
        .unwrap();
    succeeded(output);

    messages.push(Uuid::new_v4());
    assert_eq!(deliver(&copy, &messages).await, 1, "before any run");
    let first = partitions(&copy).await.into_keys().next();
    for _ in 0..9 {
        run(&copy, "run").await;
        run(&copy, "status").await;
        messages.push(Uuid::new_v4());
        assert_eq!(deliver(&copy, &messages[messages.len() - 5..]).await, 1);
        server.clock.step(TimeDelta::days(1));
    }
    assert_ne!(
        partitions(&copy).await.into_keys().next(),
        first,
        "expired days are removed"
    );

    // As if the dump was old.
    server.clock.step(TimeDelta::days(20));
    run(&copy, "run").await;
    assert_eq!(deliver(&copy, &[Uuid::new_v4()]).await, 1);
}

#[tokio::test]
async fn a_key_with_an_enum_is_recognised_after_a_restore() {
    let scenario = Scenario::empty().await;
    let claim = "insert into inbox values ('a', 1) on conflict do nothing";
    scenario
        .app
        .execute(
            "create type kind as enum ('a');
             create table inbox (kind kind, id int, unique (kind, id))",
        )
        .await;
    scenario.app.execute(claim).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(2).await;
    scenario
        .app
        .execute("insert into inbox values ('a', 2)")
        .await;
    let copy = scenario.server.database().await;
    copy.psql(&scenario.admin.dump(&[]).await).await.unwrap();
    assert_eq!(attempt(&copy, claim).await, Ok(0));
}
