//! The replacements for common statements, as `docs/consumers.md` prints them.

use sqlx::PgConnection;

use super::replay::statements;
use crate::support::scenario::{Scenario, attempt_on, commit, message_id};

/// Sends the statements of a recipe until one changes a row, and returns whether one has.
async fn claim(session: &mut PgConnection, recipe: &str, number: u32) -> bool {
    let id = format!("'{}'", message_id(number));
    let recipe = recipe.replace("$1", &id).replace("$2", "'orders'");
    for statement in recipe.trim().split_terminator(';') {
        if attempt_on(session, statement).await.unwrap() == 1 {
            return true;
        }
    }
    false
}

/// Delivers a message twice at the same time. Only the first delivery may claim it.
async fn assert_claimed_once(scenario: &Scenario, recipe: &str, number: u32) {
    let mut first = scenario.open_transaction("").await;
    let mut second = scenario.open_transaction("").await;
    assert!(claim(&mut first, recipe, number).await, "{recipe}");

    let commit_first = async {
        scenario
            .wait_for("select from pg_locks where not granted")
            .await;
        commit(first).await;
    };
    let (is_claimed_again, ()) = tokio::join!(claim(&mut second, recipe, number), commit_first);
    assert!(!is_claimed_again, "{recipe}");
    commit(second).await;
}

#[tokio::test]
async fn each_replacement_claims_a_message_once_before_and_after_an_adoption() {
    let fail = format!(
        "update inbox set status = 'failed' where message_id = '{}'",
        message_id(100)
    );
    let recipes = statements("Replacing common statements");
    let upsert = recipes[2];
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text, status text)";
    scenario.app.execute(table).await;

    for (number, recipe) in (0..).zip(&recipes) {
        assert_claimed_once(&scenario, recipe, number).await;
    }
    assert_claimed_once(&scenario, upsert, 100).await;
    scenario.app.execute(&fail).await;
    assert_claimed_once(&scenario, upsert, 100).await;

    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(2).await;
    let mut session = scenario.app.connect().await;
    for (number, recipe) in (0..).zip(&recipes) {
        assert!(!claim(&mut session, recipe, number).await, "{recipe}");
        assert_claimed_once(&scenario, recipe, 10 + number).await;
    }
    // This message is still in the original table, so the guard has to move it.
    scenario.app.execute(&fail).await;
    assert_claimed_once(&scenario, upsert, 100).await;
}
