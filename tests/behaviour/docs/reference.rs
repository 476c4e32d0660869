//! docs/reference.md: what the program says about itself.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::{Database, Server, eventually, inboxd};

fn endpoints(document: &Value) -> String {
    let mut rows = String::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let queries = operation["parameters"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|one| one["in"] == "query");
            let query: Vec<String> = queries
                .map(|one| format!("{}=…", one["name"].as_str().unwrap()))
                .collect();
            let query = if query.is_empty() {
                String::new()
            } else {
                format!("?{}", query.join("&"))
            };
            let summary = operation["summary"]
                .as_str()
                .unwrap()
                .trim_end_matches('.')
                .replace('\n', " ");
            rows += &format!(
                "| `{} {path}{query}` | {summary} |\n",
                method.to_uppercase()
            );
        }
    }
    rows
}

async fn commands(database: &Database) -> String {
    let help = async |command: &[&str]| {
        inboxd(database, &[command, &["--help"]].concat())
            .run()
            .await
            .success()
            .stdout
    };
    let program = help(&[]).await;
    let (_, commands) = program.split_once("Commands:\n").unwrap();
    let mut rows = String::new();
    // The descriptions of long ones go on in further lines, which are indented.
    for line in commands
        .lines()
        .take_while(|line| !line.is_empty())
        .filter(|line| !line.starts_with("   ") && !line.starts_with("  help"))
    {
        let name = line.split_whitespace().next().unwrap();
        let help = help(&[name]).await;
        let Some((description, usage)) = help.split_once("Usage: ") else {
            continue;
        };
        let first_paragraph = description.split("\n\n").next().unwrap();
        let summary = Vec::from_iter(first_paragraph.split_whitespace()).join(" ");
        let options = options(usage);
        let usage = usage.lines().next().unwrap().replace(" [OPTIONS]", "");
        rows += &format!(
            "| `{usage}` | {} | {options} |\n",
            summary.trim_end_matches('.')
        );
    }
    rows
}

/// The options of a command, without those that the page describes once for all.
fn options(usage: &str) -> String {
    const COMMON: [&str; 5] = ["config", "database", "help", "json", "reason"];
    let own = usage.split("\nPolicy").next().unwrap();
    // A description is indented further than an option, and a line of it can begin with a flag.
    let lines = own
        .lines()
        .filter(|line| line.trim().starts_with('-') && !line.starts_with("       "));
    let mut options: Vec<_> = lines
        .filter_map(|line| line.split_once("--")?.1.split("  ").next())
        .filter(|option| !COMMON.iter().any(|common| option.starts_with(common)))
        .map(|option| format!("`--{option}`"))
        .collect();
    options.extend((own != usage).then(|| "policy flags".to_owned()));
    options.join(", ")
}

fn metrics(text: &str) -> String {
    let described = text
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let rows = described.map(|(name, help)| {
        let sample = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('{')?.split_once('}'));
        let labels = sample
            .into_iter()
            .flat_map(|(labels, _)| labels.split(','))
            .map(|label| label.split('=').next().unwrap());
        let labels = labels.collect::<Vec<_>>().join(", ");
        format!("| `{name}` | {labels} | {} |\n", help.trim_end_matches('.'))
    });
    rows.collect::<BTreeSet<_>>().into_iter().collect()
}

/// `UPDATE=1` rewrites the page.
#[tokio::test]
async fn the_reference_is_what_the_program_says() {
    let server = Server::start(&[]);
    let database = server.database().await;
    inboxd(&database, &["init"]).run().await.success();
    let service = inboxd(&database, &["serve"]).start();
    let read = async |path| {
        service
            .request("GET", path)
            .send()
            .await
            .ok()?
            .text()
            .await
            .ok()
    };
    let samples = eventually("all metrics have a value", async || {
        read("/metrics").await.filter(|text| {
            text.contains("inboxd_duplicates_total{") && text.contains("inboxd_last_run")
        })
    });
    let samples = samples.await;
    let document = serde_json::from_str(&read("/openapi.json").await.unwrap()).unwrap();
    let parts = [
        (
            "<!-- commands -->",
            "Command | Description | Options",
            commands(&database).await,
        ),
        (
            "<!-- endpoints -->",
            "Request | Description",
            endpoints(&document),
        ),
        (
            "<!-- metrics -->",
            "Metric | Labels | Meaning",
            metrics(&samples),
        ),
    ];
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference.md");
    let page = std::fs::read_to_string(path).unwrap();
    let current = parts
        .into_iter()
        .fold(page.clone(), |page, (start, columns, part)| {
            let (before, rest) = page.split_once(start).expect(start);
            let (_, after) = rest.split_once("<!-- end -->").unwrap();
            let rule = "--- | ".repeat(columns.split('|').count());
            let head = format!("| {columns} |\n| {}\n", rule.trim_end());
            format!("{before}{start}\n\n{head}{part}\n<!-- end -->{after}")
        });
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, current).unwrap();
    } else {
        assert!(
            page == current,
            "docs/reference.md is out of date: run this test with UPDATE=1"
        );
    }
}
