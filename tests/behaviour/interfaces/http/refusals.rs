//! The API does only what an authorised client has asked for. The operations come from the OpenAPI
//! document, so that a new one is tested without being listed.

use std::collections::BTreeSet;

use reqwest::RequestBuilder;

use super::*;
use crate::support::{
    Database,
    scenario::{FIRST_DAY, Scenario, message_id},
    shards::Shards,
};

struct Operation {
    method: String,
    /// Ends with `?` or `&`.
    url: String,
    body: Value,
    declaration: Value,
}

impl Operation {
    fn request(&self, service: &Service, more_query: &str) -> RequestBuilder {
        let url = format!("{}{more_query}", self.url);
        service.request(&self.method, &url).json(&self.body)
    }
}

/// The operations under `/v1`, each with input that it would accept.
async fn operations(service: &Service) -> Vec<Operation> {
    let document = get(service, "/openapi.json").await;
    let paths = document["paths"].as_object().unwrap();
    let mut operations = Vec::new();
    for (path, methods) in paths.iter().filter(|(path, _)| path.contains("/v1/")) {
        let path = path
            .replace("{database}", "shard_000")
            .replace("{name}", "inbox")
            .replace("{day}", FIRST_DAY)
            .replace("{id}", "1");
        for (method, declaration) in methods.as_object().unwrap() {
            let (query, body) = match declaration["operationId"].as_str().unwrap() {
                "forget_message" => (format!("key={}&reason=x&", message_id(1)), json!({})),
                "change_policy" => (String::new(), json!({ "retention": "1d" })),
                "pause" => (String::new(), json!({ "until": "2027-03-03T00:00:00Z" })),
                _ => (String::new(), json!({})),
            };
            let schema = &declaration["requestBody"]["content"]["application/json"]["schema"];
            if let Some(reference) = schema["$ref"].as_str() {
                let schema = document.pointer(&reference[1..]).unwrap();
                assert_eq!(schema["additionalProperties"], false, "{reference}");
            }
            operations.push(Operation {
                method: method.to_uppercase(),
                url: format!("{path}?{query}"),
                body,
                declaration: declaration.clone(),
            });
        }
    }
    assert!(operations.len() > 20);
    operations
}

/// Every change over HTTP is in the history, with its author.
async fn changes(database: &Database) -> i64 {
    let query = "select count(*) from inboxd.events where actor in ('local', 'read', 'admin')";
    database.value(query).await
}

async fn assert_refused(request: RequestBuilder, status: u16, cause: &str) {
    let place = format!("{request:?}");
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), status, "{place}");
    let detail = json(response).await["detail"].to_string();
    assert!(detail.contains(cause), "{place}: {detail}");
}

#[tokio::test]
async fn every_change_needs_an_admin_token() {
    let scenario = Scenario::inbox().await;
    let reader = "a-token-that-reads";
    let serve = || scenario.inboxd(&["serve"]).without_token();
    let open = serve().start();
    let protected = serve().env("INBOXD_READ_TOKEN", reader).start();
    for service in [&open, &protected] {
        eventually("the service answers", async || service.status().await).await;
    }

    for change in operations(&open)
        .await
        .iter()
        .filter(|it| it.method != "GET")
    {
        assert_eq!(change.declaration["security"], json!([{ "token": [] }]));
        assert_refused(change.request(&open, ""), 403, "INBOXD_ADMIN_TOKEN").await;
        assert_refused(change.request(&protected, ""), 401, "token").await;
        let of_reader = change.request(&protected, "").bearer_auth(reader);
        assert_refused(of_reader, 403, "admin token").await;
    }
    assert_eq!(changes(&scenario.admin).await, 0);
}

async fn assert_unknown_input_changes_nothing(service: &Service, database: &Database) {
    for mut operation in operations(service).await {
        assert_refused(operation.request(service, "dry_run=true"), 400, "`dry_run`").await;
        for body in ["dry_run=true", "[]", "null"] {
            assert_refused(operation.request(service, "").body(body), 400, body).await;
        }
        let with_reason = operation.request(service, "").body(r#"{"reason": "a"}"#);
        assert_refused(with_reason, 422, "field `reason` is unknown").await;
        operation.body["dry_run"] = true.into();
        assert_refused(operation.request(service, ""), 422, "`dry_run`").await;
    }
    assert_eq!(changes(database).await, 0);
}

#[tokio::test]
async fn every_operation_refuses_input_that_it_does_not_declare() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    assert_unknown_input_changes_nothing(&service, &scenario.admin).await;

    // Other operations accept each of these.
    for (method, path, body, status, name) in [
        ("GET", "/v1/plan?retention=3d", "{}", 400, "retention"),
        ("GET", "/v1/messages?inbox=a&inbox=b", "", 400, "repeated"),
        ("PUT", "/v1/pause", r#"{"inbox": "a"}"#, 422, "`inbox`"),
    ] {
        assert_refused(service.request(method, path).body(body), status, name).await;
    }

    call(&service, "HEAD", "/v1/status", 200).await;
    call(&service, "GET", "/history?utm_source=chat", 200).await;
    let run = service.request("POST", "/v1/runs").json(&json!({}));
    assert_eq!(run.send().await.unwrap().status(), 202);
    assert_eq!(changes(&scenario.admin).await, 1);
}

#[tokio::test]
async fn the_api_for_many_databases_refuses_unknown_input_too() {
    let shards = Shards::new(2).await;
    let service = shards.inboxd(&["serve", "--init"], "").start();
    shards.wait_for(&service, &BTreeSet::new()).await;
    assert_unknown_input_changes_nothing(&service, &shards.databases[0]).await;
}
