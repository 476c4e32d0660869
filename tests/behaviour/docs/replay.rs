//! The recipe for planned replays, with the statements that `docs/consumers.md` prints.

use std::ops::Range;

use sqlx::PgConnection;
use uuid::Uuid;

use crate::support::scenario::{Scenario, commit, message_id};

/// The SQL blocks in one section of the page.
pub(super) fn statements(heading: &str) -> Vec<&'static str> {
    let page = include_str!("../../../docs/consumers.md");
    let section = page.split("## ").find(|text| text.starts_with(heading));
    let parts = section.expect(heading).split("```");
    parts.filter_map(|part| part.strip_prefix("sql")).collect()
}

fn ids(numbers: Range<u32>) -> Vec<Uuid> {
    numbers.map(message_id).collect()
}

async fn send(session: &mut PgConnection, statement: &'static str, ids: &[Uuid]) -> Vec<Uuid> {
    let query = sqlx::query_scalar(statement).bind(ids);
    query.fetch_all(session).await.unwrap()
}

/// Follows the recipe for one batch, and returns the messages to process.
async fn replay(session: &mut PgConnection, lookup: &'static str, batch: Range<u32>) -> Vec<Uuid> {
    let mut batch = ids(batch);
    let stored = send(session, lookup, &batch).await;
    batch.retain(|id| !stored.contains(id));
    let insert = sqlx::query_scalar(statements("Processing a batch")[0]).bind(&batch);
    let positions: Vec<i32> = insert.fetch_all(session).await.unwrap();
    positions.iter().map(|at| batch[*at as usize - 1]).collect()
}

/// Stores the messages up to 100, and replays those up to 400 at the end of the next day.
async fn assert_replay_processes_once(scenario: &Scenario, lookup: &'static str) {
    let mut second = scenario.app.connect().await;
    let mut processed = replay(&mut second, lookup, 0..100).await;
    let places = format!(
        "select array(select (tableoid, ctid, message_id)::text from inbox
                      where inbox_day = '{}' order by 1)",
        scenario.server.clock.now().date_naive()
    );
    let before: Vec<String> = scenario.app.value(&places).await;
    assert!(before.len() >= 100);
    scenario.live_days(1).await;

    // The first batch stays uncommitted over midnight, so the second lookup misses its messages.
    let mut first = scenario.open_transaction("").await;
    processed.extend(replay(&mut first, lookup, 50..200).await);
    scenario.skip_days(1);
    let commit_first = async {
        let waiting = "select from pg_locks where not granted";
        scenario.wait_for(waiting).await;
        commit(first).await;
    };
    let (new, ()) = tokio::join!(replay(&mut second, lookup, 0..300), commit_first);
    processed.extend(new);

    scenario.run().await;
    processed.extend(replay(&mut second, lookup, 0..400).await);

    processed.sort();
    assert_eq!(processed, ids(0..400));
    assert_eq!(scenario.app.value::<Vec<String>>(&places).await, before);
}

#[tokio::test]
async fn a_planned_replay_processes_each_message_once_and_moves_no_stored_row() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init"]).await;
    assert_replay_processes_once(&scenario, statements("Planned replays")[0]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_planned_replay_skips_no_message_that_shares_only_a_part_of_its_key() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (topic text, message_id uuid, primary key (topic, message_id))";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.skip_days(2);

    let other_topic = "insert into inbox select 'refunds', unnest($1::uuid[])";
    send(
        &mut scenario.app.connect().await,
        other_topic,
        &ids(150..350),
    )
    .await;
    assert_replay_processes_once(&scenario, statements("Planned replays")[1]).await;
}
