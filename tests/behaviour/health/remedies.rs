//! A remedy keeps the partitions that a pause or a hold has protected, and does not hide that
//! `keep_while` has stopped a removal.

use crate::support::scenario::{FIRST_DAY, FIRST_PARTITION, Scenario, assert_warns_first};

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

/// The partition that has messages 2 to 9, and has not expired in [`paused_for_an_export`].
const RECENT_PARTITION: &str = "inbox_2027_03_03";

/// An inbox whose first partition is due for removal, and is kept only by a pause.
async fn paused_for_an_export() -> Scenario {
    let scenario = Scenario::inbox_with(&SHORT_LIFE).await;
    scenario.live_days(1).await;
    scenario.ok(&["pause", "--for=3d", "--reason=export"]).await;
    scenario.skip_days(1);
    for message in 2..=9 {
        assert_eq!(scenario.deliver(message).await, Ok(1));
    }
    scenario.skip_days(1);
    assert!(plans_to_drop_first_partition(&scenario).await);
    scenario
}

async fn plans_to_drop_first_partition(scenario: &Scenario) -> bool {
    let plan = scenario.ok(&["plan"]).await.stdout;
    plan.contains(&format!("drop inboxd_partitions.{FIRST_PARTITION}"))
}

/// Causes a defect of the guard, whose title has these words, and follows its remedy.
async fn assert_repair_keeps_the_pause(scenario: &Scenario, damage: &str, title: &str) {
    scenario.admin.execute(damage).await;
    let problems = scenario.problems().await;
    assert!(problems[0].contains(title), "{damage}: {problems:?}");
    let remedy = "Unless the pause protects a logical replication, or the problem is intended, run \
                  `inboxd repair --inbox public.inbox`. The pause continues.";
    assert_eq!(scenario.remedy().await, remedy, "{damage}");
    scenario.follow_remedy().await;

    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    assert_ne!(status["status"], "failing", "{damage}: {status}");
    assert_eq!(status["paused"]["reason"], "export", "{damage}");
    let expired = format!("select count(*) from inbox where inbox_day = '{FIRST_DAY}'");
    assert_eq!(scenario.admin.value::<i64>(&expired).await, 1, "{damage}");
}

#[tokio::test]
async fn the_remedy_for_a_disabled_guard_keeps_the_pause_and_an_expired_partition() {
    let scenario = paused_for_an_export().await;
    let disable = "alter table inbox disable trigger inboxd_guard";
    assert_repair_keeps_the_pause(&scenario, disable, "missing or disabled").await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repair_during_a_pause_cures_the_other_defects_of_the_guard_except_a_lost_privilege() {
    let scenario = paused_for_an_export().await;
    let bulk_load = "set local session_replication_role = replica;
        insert into inbox (message_id, topic, inbox_day)
        values (gen_random_uuid(), 'load', '2027-03-05')";
    let disable_for_a_time = "alter table inbox disable trigger inboxd_guard;
        alter table inbox enable always trigger inboxd_guard";
    // The first case renames this column back, so that the consumer's insert fits again.
    let rename = "alter table inbox rename message_id to id";
    scenario.app.execute(rename).await;
    scenario.follow_remedy().await;

    let cases = [
        ("alter table inbox rename id to message_id", "a name"),
        ("alter table inbox alter inbox_day drop default", "default"),
        ("alter function inbox_guard stable", "the function"),
        ("drop sequence inbox_latest", "the sequence"),
        ("drop table inbox_filter", "the duplicate filter"),
        (disable_for_a_time, "disabled for a time"),
        (bulk_load, "bypassed"),
        ("alter schema inboxd_partitions rename to days", "a name"),
    ];
    // A duplicate moves its row into today's partition, so each case needs another message.
    for ((damage, title), message) in cases.into_iter().zip(2..) {
        assert_repair_keeps_the_pause(&scenario, damage, title).await;
        assert_eq!(scenario.deliver(message).await, Ok(0), "{damage}");
    }
}

/// Damages a paused inbox, and follows the remedy for a problem that needs a run.
async fn resume_after(damage: &str) -> Scenario {
    let scenario = paused_for_an_export().await;
    scenario.app.execute(damage).await;

    let remedy = "If the pause protects a logical replication, or the problem is intended, keep \
                  the pause. Otherwise check `inboxd plan`, because a run can remove the expired \
                  partitions of every inbox in this database, and put a retention hold on those \
                  that must stay, even if the plan does not list them. Then run `inboxd resume` \
                  and `inboxd run`, and follow any further remedy. Pause again afterwards if the \
                  reason remains.";
    assert_eq!(scenario.remedy().await, remedy);
    assert!(plans_to_drop_first_partition(&scenario).await);
    scenario.ok(&["hold", FIRST_DAY]).await;
    scenario.ok(&["resume"]).await;
    scenario.inboxd(&["run"]).run().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn a_detached_partition_or_a_lost_privilege_needs_a_run_from_which_a_hold_protects() {
    let detach = format!("alter table inbox detach partition {RECENT_PARTITION}");
    let revoke = "revoke all on inbox_latest from app";
    // The disabled guard is the reported defect, but a repair alone would leave inserts failing.
    let both = format!("{revoke}; alter table inbox disable trigger inboxd_guard");
    for damage in [&detach, revoke, &both] {
        let scenario = resume_after(damage).await;
        assert_eq!(scenario.problems().await, [""; 0], "{damage}");
        assert_eq!(scenario.deliver(2).await, Ok(0), "{damage}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_statements_that_a_detached_partition_needs_are_offered_once_the_pause_has_ended() {
    let damage = format!(
        "alter table inbox detach partition {RECENT_PARTITION}; alter table inbox add note text"
    );
    let scenario = resume_after(&damage).await;
    scenario.follow_remedy().await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_remedy_for_a_replaced_comment_keeps_a_partition_that_must_stay() {
    let scenario = Scenario::inbox_with(&SHORT_LIFE).await;
    let comment = format!("comment on table {FIRST_PARTITION} is 'Legal hold'");
    scenario.app.execute(&comment).await;
    for _ in 0..3 {
        scenario.skip_days(1);
        scenario.inboxd(&["run"]).run().await;
    }

    let remedy = scenario.remedy().await;
    let steps = "With inboxd's comment, a run can remove the partition. If it must stay, make sure \
                 that maintenance is paused, run the following statement, and only then put a \
                 retention hold on it.";
    assert!(remedy.starts_with(steps), "{remedy}");
    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.follow_remedy().await;

    // A run at this moment would drop the partition, if it were not for the pause.
    assert!(plans_to_drop_first_partition(&scenario).await);
    scenario.run().await;
    scenario.ok(&["hold", FIRST_DAY]).await;

    scenario.live_days(1).await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);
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

#[tokio::test]
async fn the_remedy_for_unfinished_work_has_the_query_that_finds_its_rows() {
    let scenario = inbox_with_condition("topic = 'failed' or topic = 'new' -- unfinished").await;
    let fail = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'failed')";
    scenario.app.execute(fail).await;
    let remedy = remedy_after_expiry(&scenario).await;
    // This row keeps no expired partition.
    scenario.app.execute(fail).await;

    let query = remedy.split('`').nth(1).unwrap();
    assert!(query.starts_with("select"), "{remedy}");
    let topics = format!("select array_agg(topic::text) from ({query}\n) as kept");
    assert_eq!(scenario.app.value::<Vec<String>>(&topics).await, ["failed"]);
    let status = scenario.inboxd(&["status"]).run().await.stdout;
    assert!(status.contains(query), "{status}");
}

/// The remedy names the stored condition, and its command with the new one cures the removal.
async fn assert_is_cured(scenario: &Scenario, stored: &str, new: &str) {
    let remedy = remedy_after_expiry(scenario).await;
    let name = format!("keep_while condition ({stored})");
    assert!(remedy.contains(&name), "{remedy}");
    assert_warns_first(&remedy, "drop rows whose work is unfinished");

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
async fn the_remedy_names_a_condition_that_has_lost_its_function() {
    let scenario = inbox_with_condition("topic = 'open'").await;
    let function = "select oid::regproc::text from pg_proc where proname ~ '^keep_while_'";
    let function: String = scenario.app.value(function).await;
    let drop = format!("drop function {function}");
    scenario.app.execute(&drop).await;
    assert_is_cured(&scenario, "topic = 'open'", "topic = 'open'").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_condition_needs_no_remedy_after_another_table_has_taken_the_inboxs_name() {
    let scenario = inbox_with_condition("topic = 'open'").await;
    let replace = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'open');
        alter table inbox rename to former; create table inbox (id int)";
    scenario.app.execute(replace).await;
    for _ in 0..3 {
        scenario.skip_days(1);
        scenario.inboxd(&["run"]).run().await;
    }
    assert!(scenario.exists(FIRST_PARTITION).await);

    scenario.app.execute("update former set topic = ''").await;
    scenario.inboxd(&["run"]).run().await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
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
