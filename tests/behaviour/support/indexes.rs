//! Two ways to damage the indexes of an inbox.

use super::scenario::{Scenario, attempt};

pub(crate) const NOT_RECOGNISED: &str = "inbox: duplicates are not recognised";

/// Runs inserts whose rows enter no index of this partition, even if they are duplicates.
pub(crate) async fn without_index(scenario: &Scenario, partition: &str, inserts: &str) {
    let set_ready = |is_ready| {
        format!(
            "update pg_index set indisready = {is_ready} where indrelid = '{partition}'::regclass"
        )
    };
    scenario.admin.execute(&set_ready(false)).await;
    let inserts = inserts.replace(" on conflict do nothing", "");
    attempt(&scenario.app, &inserts).await.unwrap();
    scenario.admin.execute(&set_ready(true)).await;
}

/// A failing inbox whose indexes a change of the collation has damaged. It has the messages 1 to
/// 1,000 in its adopted table, and 1,001 to 2,000 in today's partition. `None` without ICU.
///
/// Only new sessions use the new collation, so a test must not insert through the pools.
pub(crate) async fn with_changed_collation() -> Option<Scenario> {
    let scenario = Scenario::empty().await;
    if scenario.admin.lacks_icu().await {
        return None;
    }
    let icu = "locale_provider icu icu_locale 'en'";
    let scenario = scenario.in_new_database(icu).await;
    let table = "create table inbox (consumer int, message_id text,
        primary key (consumer, message_id))";
    scenario.app.execute(table).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes", "--ahead=2"];
    scenario.ok(&adopt).await;
    deliver_text_ids(&scenario, 1, 1000).await;
    scenario.live_days(2).await;
    deliver_text_ids(&scenario, 1001, 2000).await;

    let column = match scenario.admin.major_version().await {
        ..17 => "daticulocale",
        _ => "datlocale",
    };
    let sort_digits_as_numbers =
        format!("update pg_database set {column} = 'en-u-kn-true' where datname = 'shop'");
    scenario.admin.execute(&sort_digits_as_numbers).await;
    // The test insert tries the oldest row, so redeliver messages until that row cannot be found.
    for number in 1..100 {
        if !scenario.problems().await.is_empty() {
            break;
        }
        assert_eq!(deliver_text_ids(&scenario, number, number).await, 0);
    }
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
    Some(scenario)
}

/// Delivers the messages with these numbers, and returns how many were accepted as new. Two
/// consumers use each id.
pub(crate) async fn deliver_text_ids(scenario: &Scenario, first: u32, last: u32) -> u64 {
    let insert = format!(
        "insert into inbox (consumer, message_id) select number % 2, md5((number / 2)::text)
         from generate_series({first}, {last}) as number on conflict do nothing"
    );
    attempt(&scenario.app, &insert).await.unwrap()
}
