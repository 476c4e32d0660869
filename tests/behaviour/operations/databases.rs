//! One service, and one command, for many databases.

use std::collections::BTreeSet;

use crate::support::{
    inboxd,
    shards::{Shards, name},
};

#[tokio::test]
async fn a_command_covers_all_databases_or_asks_for_one() {
    let shards = Shards::new(3).await;
    let settings = "[[databases.shard_002.inbox]]\ntable = 'orders'";
    let run = async |arguments: &[&str]| shards.inboxd(arguments, settings).run().await;
    run(&["init"]).await.success();
    let all = run(&["status", "--json"]).await.success().json()["databases"].take();
    let inbox = |number| all[name(number)]["inboxes"][0]["name"].clone();
    assert_eq!(
        [0, 1, 2].map(inbox),
        ["public.inbox", "public.inbox", "public.orders"]
    );

    run(&["pause", "--for=9d"])
        .await
        .fails(1, "--database with one of shard_000, shard_001");
    run(&["plan", "--database=other"])
        .await
        .fails(1, "no database named other is configured");
    run(&["pause", "--for=9d", "--database=shard_002"])
        .await
        .success();
    shards.servers[1].stop();
    shards.set_day(1);
    let output = run(&["run"]).await;
    assert_eq!(output.code, Some(1));
    assert!(
        output
            .stdout
            .starts_with("== shard_001 ==\nUsing shard_001 (database ")
            && output.stdout.contains(").\nERROR connect"),
        "{output:?}"
    );
    assert!(
        output
            .stdout
            .contains("create inboxd_partitions.inbox_2027_03_09")
    );
    let output = run(&["status"]).await;
    assert_eq!(output.code, Some(2));
    for text in [
        "Run `inboxd --database shard_002 resume`",
        "Problems in 2 of 3 databases: shard_001, shard_002",
    ] {
        assert!(output.stdout.contains(text), "{output:?}");
    }

    let config = "databases.other.url = 'postgres://elsewhere'";
    let both = inboxd(&shards.databases[0], &["run"])
        .config(config)
        .run()
        .await;
    both.fails(1, "DATABASE_URL and [databases] are both set");
}

#[tokio::test]
async fn the_service_starts_without_a_database_and_its_api_and_webhook_name_it() {
    let shards = Shards::new(2).await;
    let mut receiver = crate::health::webhook::Receiver::start().await;
    shards.servers[1].stop();
    let program = shards.inboxd(&["serve", "--init"], &receiver.config);
    let service = program.start();
    // The first post, which is about the other database, may come before this one.
    let message = receiver.wait_for("failing").await;
    assert_eq!(message["database"], "shard_001");
    assert!(
        message["text"]
            .as_str()
            .unwrap()
            .starts_with("inboxd, shard_001 (")
    );
    shards.wait_for(&service, &[name(1)].into()).await;

    shards.servers[1].resume();
    shards.wait_for(&service, &BTreeSet::new()).await;
    let started = service.send("POST", "/databases/shard_001/v1/runs").await;
    let location = started.headers()["location"].to_str().unwrap();
    assert!(location.starts_with("/databases/shard_001/v1/runs/"));
    assert_eq!(service.send("GET", location).await.status(), 200);
    let page = service.send("GET", "/databases/shard_001").await;
    assert_eq!(page.url().path(), "/databases/shard_001/");
    for path in ["/v1/runs", "/databases/other/v1/runs"] {
        let response = service.send("POST", path).await;
        assert_eq!(response.status(), 404);
        let problem = response.text().await.unwrap();
        for hint in ["/v1/status", "/healthz", "/databases/NAME/"] {
            assert!(problem.contains(hint), "{problem}");
        }
    }
}

#[tokio::test]
async fn each_database_needs_a_token() {
    let shards = Shards::new(2).await;
    let token = "0123456789abcdef";
    let program = shards.inboxd(&["serve", "--init"], "");
    let service = program
        .without_token()
        .env("INBOXD_READ_TOKEN", token)
        .start();
    let is_up = async || service.request("GET", "/livez").send().await.ok();
    crate::support::eventually("the service answers", is_up).await;
    for path in [
        "/",
        "/v1/status",
        "/databases/shard_001/",
        "/databases/shard_001/v1/status",
    ] {
        assert_eq!(service.send("GET", path).await.status(), 401, "{path}");
        let allowed = service.request("GET", path).bearer_auth(token).send().await;
        assert_eq!(allowed.unwrap().status(), 200, "{path}");
    }
}
