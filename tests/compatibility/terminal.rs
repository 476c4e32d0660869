//! The output on a real terminal, which `script` from util-linux provides.

use crate::support::scenario::Scenario;

const WIDTH: usize = 70;

async fn on_terminal(scenario: &Scenario, command: &str) -> String {
    // A terminal without rows counts as one of unknown size.
    let resize = format!("stty rows 24 cols {WIDTH}");
    let script = format!("script --quiet --command '{resize}; {command}' /dev/null");
    let output = scenario.shell(&script, &[]).await;
    String::from_utf8(output.stdout).unwrap().replace('\r', "")
}

#[tokio::test]
async fn text_is_wrapped_on_a_terminal_but_json_and_sql_are_not() {
    let scenario = Scenario::empty().await;
    let script = scenario.ok(&["init", "--dry-run"]).await.stdout;
    let shown = on_terminal(&scenario, "inboxd init --dry-run").await;
    assert!(script.lines().any(|line| line.len() > WIDTH));
    assert_eq!(shown.lines().count(), script.lines().count(), "{shown}");

    let table = "create table inbox (id uuid primary key)";
    scenario.app.execute(table).await;
    let redirected = scenario
        .ok(&["adopt", "--inbox=inbox", "--dry-run"])
        .await
        .stdout;
    assert!(redirected.lines().any(|line| line.len() > WIDTH));

    let text = on_terminal(&scenario, "inboxd adopt --inbox inbox --dry-run").await;
    let opening = redirected.lines().nth(1).unwrap();
    assert!(text.contains(&opening[..20]), "{text}");
    for line in text.lines().filter(|line| !line.contains('`')) {
        assert!(line.chars().count() <= WIDTH, "{line}");
    }

    let json = on_terminal(&scenario, "inboxd adopt --inbox inbox --dry-run --json").await;
    serde_json::from_str::<serde_json::Value>(&json).unwrap();
}

#[tokio::test]
async fn the_status_and_the_history_fit_a_narrow_terminal() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init", "--inbox=processed_events"]).await;
    scenario.ok(&["hold", "2027-03-01"]).await;

    let status = on_terminal(&scenario, "inboxd status").await;
    assert!(status.contains("holds: 2027-03-01"), "{status}");
    let history = on_terminal(&scenario, "inboxd history").await;
    assert!(history.contains("info\n    Maintenance run 1"), "{history}");
    for line in status.lines().chain(history.lines()) {
        assert!(line.chars().count() <= WIDTH, "{line}");
    }
}
