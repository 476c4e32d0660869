//! How the work of a command grows with the partitions. valgrind counts its instructions, so a
//! busy machine gives the same result.

use crate::support::{
    Server,
    scenario::{GUARDED, Scenario, UUIDV7},
};

/// The instructions of `inboxd status` for an inbox with this many past partitions.
async fn instructions_of_status(mode: &str, days: i64) -> u64 {
    let server = Server::start(&[("max_locks_per_transaction", "256")]);
    let scenario = Scenario::on(server).await;
    let retention = format!("--retention={days}d");
    if mode == UUIDV7 {
        scenario.ok(&["init", mode, &retention]).await;
    } else {
        let ahead = format!("--ahead={days}");
        scenario.ok(&["init", mode, &retention, &ahead]).await;
        scenario.skip_days(days);
        scenario.ok(&["policy", "--ahead=7"]).await;
        scenario.run().await;
    }

    // inboxd executes itself once more.
    let count = "valgrind --tool=cachegrind --cache-sim=no --cachegrind-out-file=counts \
        --trace-children=yes inboxd status >&2; sed -n 's/^summary: //p' counts";
    let output = scenario.shell(count, &[]).await;
    assert!(output.status.success(), "{output:?}");
    let summary = String::from_utf8(output.stdout).unwrap();
    summary.trim().parse().unwrap()
}

#[tokio::test]
async fn four_times_the_partitions_cost_the_status_at_most_six_times_the_instructions() {
    for mode in [GUARDED, UUIDV7] {
        let few = instructions_of_status(mode, 40).await;
        let many = instructions_of_status(mode, 160).await;
        assert!(few < many && many <= 6 * few, "{mode}: {few} and {many}");
    }
}
