//! A remedy ends a pause neither too early nor too late, and does not hide that `keep_while` has
//! stopped a removal.

use crate::support::scenario::{FIRST_PARTITION, Scenario};

/// With these flags, the first partition is due for removal two days later.
const SHORT_LIFE: [&str; 2] = ["--retention=1d", "--removal-delay=0s"];

#[tokio::test]
async fn the_status_says_to_resume_only_once_the_reason_for_the_pause_has_ended() {
    let scenario = Scenario::inbox().await;
    let pause = ["pause", "--for=3d", "--reason=move to the new server"];
    scenario.ok(&pause).await;
    scenario.skip_days(1);

    // The command is in the remedy for the missing partition, and in the last line.
    let status = scenario.inboxd(&["status"]).run().await.stdout;
    let advice = "`inboxd resume` once the reason for the pause has ended";
    assert_eq!(status.matches("resume").count(), 2, "{status}");
    assert_eq!(status.matches(advice).count(), 2, "{status}");
}

/// Damages a paused inbox on its second day, and follows the remedy for an unneeded pause.
async fn resume_after(damage: &str) -> Scenario {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    scenario.ok(&["pause", "--for=3d"]).await;
    scenario.app.execute(damage).await;

    let status = scenario.inboxd(&["status"]).run().await.stdout;
    let remedy = "  If the pause protects a logical replication, or the problem is intended, keep \
                  the pause. Otherwise run `inboxd resume` and `inboxd run` now.\n";
    assert!(status.contains(remedy), "{status}");
    assert!(!status.contains("once the reason"), "{status}");
    assert!(!status.contains("inboxd repair"), "{status}");

    scenario.ok(&["resume"]).await;
    scenario.inboxd(&["run"]).run().await;
    scenario
}

#[tokio::test]
async fn a_disabled_guard_does_not_wait_for_the_end_of_a_pause() {
    let scenario = resume_after("alter table inbox disable trigger inboxd_guard").await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_detached_partition_does_not_wait_for_the_end_of_a_pause() {
    let detach = format!("alter table inbox detach partition {FIRST_PARTITION}");
    let scenario = resume_after(&detach).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn the_statements_that_a_detached_partition_needs_are_offered_once_the_pause_has_ended() {
    let damage = format!(
        "alter table inbox detach partition {FIRST_PARTITION}; alter table inbox add note text"
    );
    let scenario = resume_after(&damage).await;
    scenario.follow_remedy().await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

async fn inbox_with_condition(condition: &str) -> Scenario {
    let flag = format!("--keep-while={condition}");
    Scenario::inbox_with(&[&SHORT_LIFE[..], &[&flag]].concat()).await
}

/// Lets the first partition expire, and returns the remedy for its failed removal.
async fn remedy_after_expiry(scenario: &Scenario) -> String {
    for _ in 0..3 {
        scenario.skip_days(1);
        scenario.inboxd(&["run"]).run().await;
    }
    assert!(scenario.exists(FIRST_PARTITION).await);

    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let mut problems = status["problems"].as_array().unwrap().iter();
    let removal = problems.find(|problem| problem["kind"] == "removal");
    let removal = removal.unwrap_or_else(|| panic!("{status}"));
    removal["remedy"].as_str().unwrap().to_owned()
}

/// The remedy names the stored condition, and its command with the new one cures the removal.
async fn assert_is_cured(scenario: &Scenario, stored: &str, new: &str) {
    let remedy = remedy_after_expiry(scenario).await;
    let name = format!("keep_while condition ({stored})");
    assert!(remedy.contains(&name), "{remedy}");

    let command = remedy.split('`').nth(1).unwrap();
    let words = command.split(' ').skip(1);
    let words = words.map(|word| if word == "CONDITION" { new } else { word });
    scenario.ok(&Vec::from_iter(words)).await;
    scenario.inboxd(&["run"]).run().await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn the_remedy_names_a_condition_whose_column_was_renamed() {
    let scenario = inbox_with_condition("topic = 'open'").await;
    let rename = "alter table inbox rename topic to subject";
    scenario.app.execute(rename).await;
    assert_is_cured(&scenario, "topic = 'open'", "subject = 'open'").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_remedy_names_an_inherited_condition_whose_column_is_missing() {
    let scenario = Scenario::inbox_with(&SHORT_LIFE).await;
    let add_column = "alter table inbox add is_open boolean";
    scenario.app.execute(add_column).await;
    scenario.ok(&["policy", "--keep-while=is_open"]).await;
    scenario.app.execute("drop table inbox").await;
    scenario.inboxd(&["init"]).run().await;
    scenario.ok(&["acknowledge", "2027-03-01"]).await;
    assert_is_cured(&scenario, "is_open", "").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_remedy_names_a_condition_that_has_lost_its_function_to_a_rename() {
    let scenario = inbox_with_condition("topic = 'open'").await;
    let replace = "alter table inbox rename to former; create table inbox (id int)";
    scenario.app.execute(replace).await;
    assert_is_cured(&scenario, "topic = 'open'", "topic = 'open'").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_remedy_names_a_condition_that_fails_for_a_row() {
    let scenario = inbox_with_condition("topic::int > 0").await;
    assert_is_cured(&scenario, "topic::int > 0", "topic = '1'").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_remedy_does_not_blame_the_condition_for_a_view_on_the_partition() {
    let scenario = inbox_with_condition("topic = 'open'").await;
    let view = format!("create view report as table {FIRST_PARTITION}");
    scenario.app.execute(&view).await;
    let remedy = remedy_after_expiry(&scenario).await;
    assert!(remedy.starts_with("Fix the cause"), "{remedy}");
}
