//! Holds that are placed at once all succeed, and a hold names the other partitions of its day.

use super::*;
use crate::support::gate::Gate;

#[tokio::test]
#[ignore = "slow"]
async fn six_holds_that_are_placed_at_once_all_succeed() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text)";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;

    // Three days share the adopted table's comment, and all six share a function.
    let days =
        ["02-10", "02-11", "02-12", "03-03", "03-04", "03-05"].map(|it| format!("2027-{it}"));
    let gate = Gate::before_ddl(&scenario, "current_query() ~ 'prepare_table'").await;
    let holds = days.each_ref().map(|day| {
        let hold = scenario.inboxd(&["hold", day]);
        tokio::spawn(hold.run())
    });
    let have_begun = "select from inboxd.events where description ~ '^hold .*2027-03' offset 2";
    scenario.wait_for(have_begun).await;
    let are_waiting = "select from pg_locks where locktype = 'advisory' and not granted offset 1";
    scenario.wait_for(are_waiting).await;
    gate.open().await;
    for hold in holds {
        hold.await.unwrap().success();
    }

    let status = scenario.ok(&["status", "--json"]).await.json();
    let held = status["inboxes"][0]["holds"].as_object().unwrap();
    assert!(held.keys().eq(&days), "{held:?}");
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_hold_names_the_earlier_partition_that_took_the_rows_of_its_day() {
    // The last partition is that of 8 March. After nine days, 9 March gets none.
    for (days_without_run, today) in [(8, "2027-03-09"), (9, "2027-03-10")] {
        let scenario = Scenario::inbox().await;
        scenario.skip_days(days_without_run);
        assert_eq!(scenario.deliver(2).await, Ok(1));
        let too_early = scenario.inboxd(&["hold", today]).run().await;
        too_early.fails(1, "inbox_2027_03_08 still took new rows");
        scenario.run().await;

        let text = scenario.ok(&["hold", today]).await.stdout;
        assert!(text.contains("inbox_2027_03_08 still took"), "{text}");
        assert_eq!(text.matches("still took").count(), 1, "{text}");
        let command = text.split('`').nth(1).unwrap();
        assert!(scenario.shell(command, &[]).await.status.success());

        scenario.live_days(1).await;
        let next_day = scenario.server.clock.now().date_naive().to_string();
        for day in [&next_day, "2027-03-05"] {
            let text = scenario.ok(&["hold", day]).await.stdout;
            assert!(!text.contains("still took"), "{text}");
        }
        assert!(scenario.exists("inbox_held_20270308").await);
        assert_eq!(
            attempt(&scenario.app, "table inbox_2027_03_08").await,
            Ok(1)
        );
    }
}
