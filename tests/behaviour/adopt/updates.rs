//! An adoption says what an inbox costs a table whose rows a worker updates.

use super::*;
use crate::support::{Output, scenario::attempt_on};

const WARNING: &str = "WARNING  the table's rows are updated";
const FILL: &str = "insert into inbox select gen_random_uuid() from generate_series(1, 500)";
const WORK: &str = "update inbox set done_at = now()";

fn text(output: Output) -> String {
    output.stdout + &output.stderr
}

async fn adopt(scenario: &Scenario, flags: &[&str]) -> String {
    let arguments = [&["adopt", "--inbox=inbox", "--ahead=2"], flags].concat();
    text(scenario.ok(&arguments).await)
}

/// Runs statements, and waits until the counters of the inbox's tables satisfy the condition.
async fn execute_and_count(scenario: &Scenario, statements: &str, condition: &str) {
    scenario.app.psql(statements).await.unwrap();
    let query =
        format!("select from pg_stat_user_tables where relname ~ '^inbox($|_)' having {condition}");
    scenario.wait_for(&query).await;
}

/// Adopts the table while a consumer repeats these statements.
async fn adopt_beside(scenario: &Scenario, statements: &str) -> String {
    let arguments = ["adopt", "--inbox=inbox", "--yes", "--ahead=2", "--watch=2s"];
    let adoption = tokio::spawn(scenario.inboxd(&arguments).run());
    let mut session = scenario.app.connect().await;
    let statements = format!("insert into inbox values (gen_random_uuid()); {statements}");
    // The program has a time limit.
    while !adoption.is_finished() {
        attempt_on(&mut session, &statements).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    text(adoption.await.unwrap().success())
}

#[tokio::test]
async fn the_updates_of_a_worker_are_one_warning_but_a_correction_is_none() {
    let scenario = table_with_a_message().await;
    let correction = format!("{FILL}; {WORK} where topic = 'test'");
    // On PostgreSQL 14, the idle session that inserted the first message may never report it.
    execute_and_count(
        &scenario,
        &correction,
        "sum(n_tup_upd) = 1 and sum(n_tup_ins) >= 500",
    )
    .await;
    let text = adopt(&scenario, &["--dry-run"]).await;
    assert!(!text.contains("updated"), "{text}");

    execute_and_count(&scenario, WORK, "sum(n_tup_upd) = 502").await;
    let text = adopt(&scenario, &["--dry-run", "--keep-while=done_at is null"]).await;
    assert!(
        text.contains(WARNING) && !text.contains("Unfinished rows"),
        "{text}"
    );

    let dry_run = adopt(&scenario, &["--dry-run"]).await;
    let adoption = adopt_beside(&scenario, &format!("{WORK} where topic = 'test'")).await;
    for text in [dry_run, adoption] {
        for part in [
            WARNING,
            "all 11 partitions",
            "40001",
            "--keep-while",
            "docs/webhooks.md",
        ] {
            assert_eq!(text.matches(part).count(), 1, "{part}: {text}");
        }
    }
}

#[tokio::test]
async fn the_observation_period_finds_updates_that_the_statistics_lack_and_ignores_deletes() {
    for (statement, warns) in [(WORK, true), ("delete from inbox", false)] {
        let scenario = table_with_a_message().await;
        scenario
            .admin
            .execute("alter role app set track_counts = off")
            .await;
        let text = adopt_beside(&scenario, statement).await;
        for part in [WARNING, "during the observation period", "40001"] {
            assert_eq!(text.contains(part), warns, "{part}: {text}");
        }
    }
}

#[tokio::test]
async fn a_recommendation_to_adopt_names_the_cost_of_updates() {
    let scenario = table_with_a_message().await;
    // The statistics now show a rate at which an adoption is recommended.
    let enlarge = "analyze inbox; update pg_class set reltuples = 1e8 where relname = 'inbox'";
    scenario.admin.execute(enlarge).await;
    let recommendation = async || {
        let text = adopt(&scenario, &["--dry-run"]).await;
        let line = text
            .lines()
            .find(|line| line.starts_with("Recommendation: use inboxd"));
        line.expect(&text).to_owned()
    };
    assert!(!recommendation().await.contains("updated"));

    execute_and_count(&scenario, WORK, "sum(n_tup_upd) = 1").await;
    assert!(
        recommendation()
            .await
            .contains("can cost more than it saves")
    );
}

#[tokio::test]
async fn updates_count_in_every_partition_but_the_moves_of_the_guard_and_of_an_undo_do_not() {
    let scenario = Scenario::second_day().await;
    execute_and_count(&scenario, &insert(1), "sum(n_tup_del) > 0").await;
    scenario.live_days(1).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--undo"]).await;
    let text = adopt(&scenario, &["--yes"]).await;
    assert!(!text.contains(WARNING), "{text}");

    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    execute_and_count(
        &scenario,
        "update inbox set topic = 'done'",
        "sum(n_tup_upd) > 0",
    )
    .await;
    let text = adopt(&scenario, &["--dry-run"]).await;
    assert!(text.contains(WARNING), "{text}");
}

#[tokio::test]
async fn the_warning_for_a_uuidv7_inbox_names_no_error_because_its_rows_never_move() {
    let scenario = table_with_a_message().await;
    execute_and_count(&scenario, WORK, "sum(n_tup_upd) = 1").await;
    let text = adopt(&scenario, &["--dry-run", "--partition-by=message_id"]).await;
    assert!(text.contains(WARNING) && !text.contains("40001"), "{text}");
}
