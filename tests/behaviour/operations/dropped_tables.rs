//! What follows when an inbox's table is dropped by mistake.

use crate::support::{scenario::Scenario, succeeded};

#[tokio::test]
async fn the_remedy_for_a_dropped_table_states_its_former_policy_but_no_condition_or_name() {
    let scenario = Scenario::empty().await;
    let table = "create table jobs (id text primary key, done_at timestamptz)";
    scenario.app.execute(table).await;
    let adopt = "inboxd adopt --inbox jobs --yes --watch 0s --retention 90d --removal-delay 36h \
        --on-expiry keep --keep-while 'done_at is null' --partition-schema our_days";
    succeeded(scenario.shell(adopt, &[]).await);

    for change in ["drop table jobs", table] {
        scenario.app.execute(change).await;
        let status = scenario.inboxd(&["status"]).run().await.stdout;
        let values = "retention = 90d, removal_delay = 1d12h and on_expiry = keep. It also had a \
            keep_while condition";
        assert!(status.contains(values), "{status}");
        assert!(!status.contains("done_at") && !status.contains("our_days"));
    }

    // A table that was never an inbox has no former policy.
    let status = scenario
        .inboxd(&["status"])
        .config("[[inbox]]\ntable = 'typo'");
    let status = status.run().await.stdout;
    assert!(
        status.contains("typo: the table does not exist"),
        "{status}"
    );
    assert_eq!(status.matches("is recorded as").count(), 1);
}
