//! The rehearsal of production: ten days in the life of a shop's table, on a site of real parts.
//! `main` tells the story, and so lists what inboxd promises.
//!
//! `cargo test --all-features --test rehearsal`. It takes under three minutes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod billing;
mod consumers;
mod dump;
mod messages;
mod pooler;
mod replica;
mod site;
#[path = "../behaviour/support/mod.rs"]
mod support;
mod webhook;

use std::time::Duration;

use site::Site;

/// The shop's table after its adoption, as long as it is a partition.
const OLD_TABLE: &str = "inboxd_partitions.processed_events_adopted";

#[tokio::main]
async fn main() {
    // An ordinary table with a week of history. Consumers work on it from now on, and every fourth
    // message that they get is one of the last five days again.
    let mut site = Site::open().await;
    let definition = site.definition_of_the_table().await;

    adopt_as_the_readme_says(&mut site).await;
    night(&mut site).await;

    slow_handlers_queue_for_one_account(&mut site).await;
    night(&mut site).await;

    rotate_the_password(&mut site).await;
    night(&mut site).await;
    night(&mut site).await;

    restart_one_replica_after_the_other(&mut site).await;
    night(&mut site).await;

    fail_over(&mut site).await;
    night(&mut site).await;
    night(&mut site).await;

    a_migration_locks_the_consumers_out(&mut site).await;
    night(&mut site).await;
    night(&mut site).await;

    the_old_table_expires_during_a_long_dump(&mut site).await;

    undo(&mut site).await;
    assert_eq!(site.definition_of_the_table().await, definition);
    site.close().await;
}

/// The consumers notice nothing. Afterwards an operator can log in to the web UI.
async fn adopt_as_the_readme_says(site: &mut Site) {
    site.tell("The table is adopted, and two replicas of the service start");
    let commands = include_str!("../../README.md").lines();
    let commands: Vec<&str> = commands
        .filter(|line| line.starts_with("inboxd adopt "))
        .collect();
    assert_eq!(commands.len(), 2, "a dry run, and the adoption");
    for command in commands {
        site.run(command).await;
    }
    assert!(site.has_table(OLD_TABLE).await);

    site.start_replicas().await;
    site.webhook.wait_for("healthy").await;
    assert_eq!(site.webhook.take_posts().len(), 1, "the first post");
    let page = site.replicas[0].open_web_ui_in_browser().await;
    assert!(page.contains("<h1>Healthy</h1>"), "{page}");
    site.assert_all_is_well().await;
}

/// The backup runs on the standby over midnight, while inboxd creates a partition and closes
/// another. The standby keeps up with the primary, and the backup succeeds.
async fn night(site: &mut Site) {
    let dump = site.start_dump().await;
    site.pass_half_a_day().await;
    site.wait_for_the_new_partition().await;
    site.wait_for_replay().await;
    dump.finish().await;

    site.pass_half_a_day().await;
    site.assert_all_is_well().await;
}

/// For seconds, one consumer waits and none commits. That is a queue, and no stall.
async fn slow_handlers_queue_for_one_account(site: &mut Site) {
    site.tell("Only the slow consumer has work");
    let pause = site.consumers.pause().await;
    let handler = Duration::from_secs(5);
    site.consumers.deliver_two_slow_messages(handler).await;
    drop(pause);
    site.assert_all_is_well().await;
}

/// Nobody restarts the service. The next night shows that it has the new password.
async fn rotate_the_password(site: &mut Site) {
    site.tell("The service's password is rotated");
    site.set_password("the-second-password").await;
}

async fn restart_one_replica_after_the_other(site: &mut Site) {
    site.tell("A rolling restart");
    for _ in 0..site.replicas.len() {
        site.replicas.remove(0).stop().await;
        site.start_replica().await;
    }
    site.assert_all_is_well().await;
}

/// The outage is an alarm. The service finds the new primary by itself, and gives the all-clear.
async fn fail_over(site: &mut Site) {
    site.tell("The primary goes down, and the standby takes over");
    let outage = site.begin_trouble().await;
    site.primary.stop();
    site.webhook.wait_for("failing").await;

    site.promote_the_standby().await;
    site.end_trouble(outage).await;
}

/// A real incident is at the webhook, in the metrics and in the web UI, with a remedy that works.
async fn a_migration_locks_the_consumers_out(site: &mut Site) {
    site.tell("A migration revokes the consumers' right to insert");
    let incident = site.begin_trouble().await;
    let migration = "revoke insert on processed_events from inbox_consumer";
    site.admin().execute(migration).await;

    let alarm = site.webhook.wait_for("failing").await;
    let problem = &alarm["problems"][0];
    assert_eq!(problem["kind"], "access", "{alarm}");
    for replica in &site.replicas {
        let series = r#"inboxd_status{database="shop",status="failing"} 1"#;
        replica.wait_for_metric(series).await;
    }
    let page = site.replicas[1].open_web_ui_in_browser().await;
    assert!(page.contains("<h1>Failing</h1>"), "{page}");
    assert!(page.contains(problem["title"].as_str().unwrap()), "{page}");

    let remedy = problem["remedy"].as_str().unwrap();
    let statement = remedy.split('`').nth(1).unwrap();
    site.admin().execute(statement).await;
    site.end_trouble(incident).await;
}

/// The standby would have to replay the drop, and so cancel the dump. The drop therefore waits.
async fn the_old_table_expires_during_a_long_dump(site: &mut Site) {
    site.tell("The old table expires tonight, and the backup takes longer than a run waits");
    let dump = site.start_dump().await;
    site.pass_half_a_day().await;
    site.wait_for_the_new_partition().await;
    site.wait_for_the_postponed_drop_of(OLD_TABLE).await;
    site.wait_for_replay().await;
    dump.finish().await;

    site.pass_half_a_day().await;
    site.assert_all_is_well().await;
    assert!(!site.has_table(OLD_TABLE).await);
}

/// The consumers notice nothing of this either.
async fn undo(site: &mut Site) {
    site.tell("The service is retired, and the adoption is undone");
    for replica in site.replicas.drain(..) {
        replica.stop().await;
    }
    site.run("inboxd adopt --undo --inbox processed_events --yes")
        .await;
}
