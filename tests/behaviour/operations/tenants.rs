//! What inboxd says about inboxes of the same name tells them apart.

use crate::support::scenario::{GUARDED, Scenario, UUIDV7, message_id};

#[tokio::test]
async fn the_history_names_the_tenant_and_a_search_says_how_far_back_each_remembers() {
    let scenario = Scenario::empty().await;
    scenario
        .app
        .execute("create schema acme; create schema bolt")
        .await;
    for flags in [
        ["--inbox=acme.events", GUARDED, "--retention=1d"],
        ["--inbox=bolt.events", UUIDV7, "--retention=2d"],
    ] {
        let init = ["init", "--removal-delay=0s", "--ahead=1"];
        scenario.ok(&[&init[..], &flags].concat()).await;
    }
    // A held day that is followed by a gap does not extend the time that is remembered.
    scenario
        .ok(&["hold", "2027-03-01", "--inbox=acme.events"])
        .await;
    scenario.live_days(4).await;

    let history = scenario.ok(&["history", "--json"]).await.stdout;
    for tenant in ["acme", "bolt"] {
        for event in [
            format!("created events_2027_03_05 of {tenant}.events"),
            format!("dropped events_2027_03_02 of {tenant}.events"),
        ] {
            assert!(history.contains(&event), "{history}");
        }
    }
    assert!(history.contains("filter of acme.events"), "{history}");

    let id = message_id(1).to_string();
    let search = scenario.inboxd(&["message", &id]).run().await;
    search.fails(1, "acme.events are remembered from 2027-03-04");
    search.fails(1, "bolt.events are remembered from 2027-03-03");
}
