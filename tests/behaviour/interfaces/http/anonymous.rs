//! Without a token, nobody reads messages or the history.

use std::collections::BTreeSet;

use super::*;
use crate::support::{
    scenario::{GUARDED, Scenario, UUIDV7, message_id},
    shards::Shards,
};

const READ_TOKEN: &str = "a-token-that-reads";

const PAGES: [&str; 5] = [
    "/",
    "/inbox?name=inbox",
    "/history",
    "/run?id=1",
    "/message",
];

/// Sends every reading request of the OpenAPI document, and asks for every page. Returns the path,
/// the status code and the body of each.
async fn read_everything(service: &Service, token: &str) -> Vec<(String, u16, String)> {
    let document = get(service, "/openapi.json").await;
    let paths = document["paths"].as_object().unwrap().iter();
    let reads = paths.filter_map(|(path, methods)| methods.get("get").and(Some(path.as_str())));

    let mut responses = Vec::new();
    for path in reads.chain(PAGES) {
        let mut url = path.replace("{name}", "inbox").replace("{id}", "1");
        if path.contains("message") {
            url += &format!("?key={}", message_id(1));
        }
        let response = service.request("GET", &url).bearer_auth(token).send();
        let response = response.await.unwrap();
        let status = response.status().as_u16();
        if let Some(security) = document["paths"][path]["get"].get("security")
            && status == 403
        {
            assert_eq!(*security, json!([{ "token": [] }]), "{path}");
        }
        responses.push((path.to_owned(), status, response.text().await.unwrap()));
    }
    responses
}

/// The paths whose responses contain this text.
fn paths_with<'a>(responses: &'a [(String, u16, String)], text: &str) -> BTreeSet<&'a str> {
    let with_text = responses.iter().filter(|(_, _, body)| body.contains(text));
    with_text.map(|(path, _, _)| path.as_str()).collect()
}

/// Starts a service without tokens, and one with a read token.
async fn serve_both(scenario: &Scenario) -> [Service; 2] {
    let serve = || scenario.inboxd(&["serve"]).without_token();
    let services = [serve(), serve().env("INBOXD_READ_TOKEN", READ_TOKEN)].map(|it| it.start());
    for service in &services {
        service.wait_for_listener().await;
    }
    services
}

#[tokio::test]
async fn no_response_has_a_message_or_a_forgotten_key_and_each_refusal_names_the_remedy() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = Scenario::inbox_with(&[mode]).await;
        scenario.deliver(2).await.unwrap();
        let secret = "update inbox set topic = 'confidential'";
        scenario.app.execute(secret).await;
        let forgotten = message_id(2).to_string();
        let forget = ["message", &forgotten, "--forget", "--reason=x"];
        scenario.ok(&forget).await;
        let [open, protected] = serve_both(&scenario).await;

        let responses = read_everything(&open, "any-token-at-all").await;
        assert_eq!(paths_with(&responses, "confidential"), [].into());
        assert_eq!(paths_with(&responses, &forgotten), [].into());
        let refused = ["/v1/messages", "/v1/events", "/v1/runs", "/v1/runs/{id}"];
        let refused = BTreeSet::from_iter(refused.into_iter().chain(PAGES[2..].to_vec()));
        for (path, status, _) in &responses {
            let is_refused = refused.contains(path.as_str());
            assert_eq!(*status, if is_refused { 403 } else { 200 }, "{path}");
        }
        let explained = paths_with(&responses, "INBOXD_READ_TOKEN");
        assert_eq!(explained, &refused | &PAGES.into());

        let responses = read_everything(&protected, READ_TOKEN).await;
        let with_message = ["/message", "/v1/messages"];
        assert_eq!(paths_with(&responses, "confidential"), with_message.into());
        let with_events = ["/", "/history", "/v1/events", "/v1/status"];
        assert_eq!(paths_with(&responses, &forgotten), with_events.into());
    }
}

/// Every route that can be read: those of the OpenAPI document, and those that the source code adds
/// without documenting them.
async fn all_routes(service: &Service) -> BTreeSet<String> {
    let document = get(service, "/openapi.json").await;
    let paths = document["paths"].as_object().unwrap().iter();
    let reads = paths.filter(|(_, methods)| methods.get("get").is_some());
    let mut routes = BTreeSet::from_iter(reads.map(|(path, _)| path.clone()));

    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/service/server/http");
    for file in std::fs::read_dir(folder).unwrap() {
        let source = std::fs::read_to_string(file.unwrap().path()).unwrap();
        for arguments in source.split(".route(").skip(1) {
            if let Some(literal) = arguments.trim_start().strip_prefix('"') {
                routes.insert(literal.split('"').next().unwrap().to_owned());
            }
        }
    }
    routes
}

#[tokio::test]
async fn a_route_needs_a_token_unless_it_is_listed_here() {
    let probes = ["/livez", "/readyz", "/healthz", "/metrics"];
    let files = ["/openapi.json", "/page.css", "/page.js"];
    let open = BTreeSet::from_iter(probes.into_iter().chain(files));
    let local = BTreeSet::from([
        "/",
        "/inbox",
        "/v1/status",
        "/v1/plan",
        "/v1/inboxes",
        "/v1/inboxes/{name}",
        "/v1/inboxes/{name}/partitions",
        "/v1/inboxes/{name}/policy",
    ]);
    let scenario = Scenario::inbox().await;
    let [without_tokens, with_token] = serve_both(&scenario).await;
    let routes = all_routes(&with_token).await;
    assert!(routes.contains("/history"), "{routes:?}");

    for (service, host, refusal, expected) in [
        (&with_token, "localhost", 401, &open),
        (&without_tokens, "example.org", 403, &open),
        (&without_tokens, "localhost", 403, &(&open | &local)),
    ] {
        let mut answered = BTreeSet::new();
        for route in &routes {
            let request = service.request("GET", &route.replace("{name}", "inbox"));
            let response = request.header("host", host).send().await.unwrap();
            if response.status() != refusal {
                answered.insert(route.as_str());
            }
        }
        assert_eq!(answered, *expected, "{host}, {refusal}");
    }
}

#[tokio::test]
async fn an_error_that_quotes_a_row_is_shown_only_with_a_token() {
    let scenario = Scenario::first_partition_due().await;
    let trigger = "update inbox set topic = 'confidential';
        create function complain() returns trigger language plpgsql
          as $$ begin raise E'bad topic:\\n%', new.topic; end $$;
        create trigger complain before insert on inbox for each row execute function complain()";
    // The condition fails in a removal, and the trigger in the test insert.
    let condition = "--keep-while=topic::int > 0";
    let set_policy = ["policy", condition, "--removal-delay=0s"];
    scenario.app.execute("update inbox set topic = '0'").await;
    scenario.ok(&set_policy).await;
    scenario.app.execute(trigger).await;
    scenario.inboxd(&["run"]).run().await;
    let [open, protected] = serve_both(&scenario).await;

    let responses = read_everything(&protected, READ_TOKEN).await;
    let quoting = paths_with(&responses, "confidential");
    let usually_open = ["/", "/inbox?name=inbox", "/v1/status"].into();
    assert!(quoting.is_superset(&usually_open), "{quoting:?}");

    let responses = read_everything(&open, "").await;
    assert_eq!(paths_with(&responses, "confidential"), [].into());
    assert_eq!(paths_with(&responses, "may quote a message"), usually_open);
}

#[tokio::test]
async fn the_reasons_for_a_hold_and_a_pause_are_shown_only_with_a_token() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario
        .ok(&["hold", "2027-03-01", "--reason=lawsuit"])
        .await;
    let reason = "--reason=merger\n\nafter the merger";
    scenario.ok(&["pause", "--for=3d", reason]).await;
    // A problem gives the pause as the cause of a missing partition.
    scenario.skip_days(1);
    let [open, protected] = serve_both(&scenario).await;

    let responses = read_everything(&protected, READ_TOKEN).await;
    let of_hold = ["/inbox?name=inbox", "/v1/inboxes/{name}/partitions"].into();
    assert!(paths_with(&responses, "lawsuit").is_superset(&of_hold));
    assert!(paths_with(&responses, "merger").contains("/v1/plan"));
    assert!(paths_with(&responses, "merger").contains("/v1/status"));

    let responses = read_everything(&open, "").await;
    assert_eq!(paths_with(&responses, "lawsuit"), [].into());
    assert_eq!(paths_with(&responses, "merger"), [].into());
    let status = get(&open, "/v1/status").await;
    assert_eq!(status["inboxes"][0]["holds"], json!({ "2027-03-01": "" }));
    assert_eq!(status["paused"]["reason"], "");
}

#[tokio::test]
async fn an_error_that_concerns_no_row_is_shown_without_a_token() {
    let scenario = Scenario::inbox().await;
    let program = scenario.inboxd_as("stranger", &["serve"]).without_token();
    let status = program.start().wait_for_status("failing").await.to_string();
    assert!(status.contains("does not exist (28000)"), "{status}");
}

#[tokio::test]
async fn the_status_of_many_databases_has_their_events_only_with_a_token() {
    let shards = Shards::new(2).await;
    let serve = || shards.inboxd(&["serve", "--init"], "");
    for (program, has_token) in [(serve(), true), (serve().without_token(), false)] {
        let service = program.start();
        shards.wait_for(&service, &BTreeSet::new()).await;
        let all = get(&service, "/v1/status").await;
        let one = get(&service, "/databases/shard_001/v1/status").await;
        for status in [&all["databases"]["shard_001"], &one] {
            assert_eq!(status["events"] != json!([]), has_token, "{status}");
        }
        let code = if has_token { 200 } else { 403 };
        call(&service, "GET", "/databases/shard_001/v1/events", code).await;
    }
}
