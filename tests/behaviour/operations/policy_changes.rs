//! What changes a stored policy, and what must not.

use serde_json::Value;

use crate::support::scenario::{FIRST_PARTITION, Scenario};

/// A file that differs from what `inboxd init` stores by default.
const LONGER: &str = "[[inbox]]\nretention = '30d'\nahead = 9";

/// The retention of each inbox, as `inboxd policy` shows it.
async fn retentions(scenario: &Scenario) -> Vec<Value> {
    let policies = scenario.ok(&["policy", "--json"]).await.json();
    let policies = policies.as_array().unwrap().iter();
    policies.map(|policy| policy["retention"].clone()).collect()
}

/// The comment with the policy, and its copy in the schema `inboxd`.
async fn stored(scenario: &Scenario) -> String {
    let query = "select col_description('inbox'::regclass, 4) || policy::text from inboxd.inboxes";
    scenario.admin.value(query).await
}

#[tokio::test]
async fn with_several_inboxes_a_change_needs_a_name_or_all() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox=mail"]).await;

    let unnamed = scenario.inboxd(&["policy", "--retention=30d"]).run().await;
    unnamed.fails(1, "--inbox: public.inbox, public.mail");
    unnamed.fails(1, "add --all");
    assert_eq!(retentions(&scenario).await, ["7days", "7days"]);

    let arguments = ["policy", "--inbox=mail", "--retention=30d"];
    let text = scenario.ok(&arguments).await.stdout;
    assert!(text.contains("retention changes from"), "{text}");
    assert_eq!(retentions(&scenario).await, ["7days", "30days"]);

    let all = scenario.ok(&["policy", "--all", "--retention=9d"]).await;
    assert_eq!(
        all.stdout
            .matches("keeps less data than the previous one")
            .count(),
        1,
        "{all:?}"
    );
    assert_eq!(retentions(&scenario).await, ["9days", "9days"]);
}

#[tokio::test]
async fn the_warning_about_a_shorter_retention_names_the_delay_that_now_applies() {
    let scenario = Scenario::inbox().await;
    for (retention, delay, expected) in [
        ("--retention=5d", "--removal-delay=2d", "delay of 2 days"),
        ("--retention=4d", "--removal-delay=1s", "delay of 1 second"),
        ("--retention=3d", "--removal-delay=0s", "delay of 0 seconds"),
    ] {
        let text = scenario.ok(&["policy", retention, delay]).await.stdout;
        assert!(text.contains(expected), "{text}");
        assert!(text.contains("`inboxd pause --for 1h`"), "{text}");
    }
    scenario.ok(&["pause", "--for", "1h"]).await;
}

#[tokio::test]
async fn the_command_warns_of_a_file_or_a_variable_that_will_override_it() {
    let scenario = Scenario::inbox().await;
    let change = || scenario.inboxd(&["policy", "--retention=20d"]);
    for program in [
        change().config(LONGER),
        change().env("INBOXD_RETENTION", "30d"),
    ] {
        let text = program.run().await.success().stdout;
        assert!(text.contains("from 20 days to 30 days"), "{text}");
        assert_eq!(retentions(&scenario).await, ["20days"]);
    }

    let agreeing = change().env("INBOXD_RETENTION", "20d").run().await;
    assert!(!agreeing.success().stdout.contains("WARNING"));
}

#[tokio::test]
#[ignore = "slow"]
async fn other_commands_store_nothing_from_a_file_that_differs() {
    let scenario = Scenario::second_day().await;
    let lose_partition = format!("truncate {FIRST_PARTITION}");
    scenario.app.execute(&lose_partition).await;
    let before = stored(&scenario).await;

    for command in [
        &["acknowledge", "2027-03-01"][..],
        &["plan"],
        &["policy"],
        &["hold", "2027-03-02"],
        &["release", "2027-03-02"],
        &["init", "--dry-run"],
        &["repair"],
    ] {
        let program = scenario.inboxd(command).config(LONGER);
        program.run().await.success();
        assert_eq!(stored(&scenario).await, before, "{command:?}");
    }

    let status = scenario.inboxd(&["status", "--json"]).config(LONGER);
    let status = status.run().await.json();
    assert_eq!(status["inboxes"][0]["retention_days"], 7);
    assert_eq!(status["problems"][0]["kind"], "policy_mismatch");
    let plan = scenario.inboxd(&["plan"]).config(LONGER).run().await;
    assert!(plan.stdout.contains("inbox_2027_03_11"), "{plan:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_that_starts_while_its_database_is_down_removes_nothing_by_the_old_retention() {
    let scenario = Scenario::first_partition_due().await;
    scenario.server.stop();
    let config = format!("observer.interval = '200ms'\nschedule.cron = '* * * * * *'\n{LONGER}");
    let service = scenario.inboxd(&["serve"]).config(&config).start();
    service.wait_for_status("failing").await;

    scenario.server.resume();
    // A run removes partitions before it closes yesterday.
    scenario.wait_for_closing().await;
    assert_eq!(retentions(&scenario).await, ["30days"]);
    assert!(scenario.is_attached(FIRST_PARTITION).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn settings_that_cannot_be_stored_are_a_warning_and_still_keep_their_partitions() {
    let scenario = Scenario::first_partition_due().await;
    let file = "[[inbox]]\nretention = '30d'\nconsumer_roles = ['late']";
    let run = || scenario.inboxd(&["run", "--json"]).config(file).run();

    let failed = run().await;
    assert_eq!(failed.code, Some(1));
    assert!(
        failed.stdout.contains("there is no role late"),
        "{failed:?}"
    );
    assert_eq!(failed.done("create").len(), 1);
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    assert_eq!(
        scenario.problems().await,
        ["inbox: the policy or privileges cannot be changed"]
    );

    let repair = scenario.inboxd(&["repair"]).config(file).run().await;
    repair.success();
    assert!(scenario.is_attached(FIRST_PARTITION).await);

    scenario.admin.execute("create role late").await;
    run().await.success();
    assert_eq!(retentions(&scenario).await, ["30days"]);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_setting_for_new_inboxes_is_refused_or_logged_and_never_stored() {
    let scenario = Scenario::inbox().await;
    let before = stored(&scenario).await;
    for (flag, variable, value) in [
        ("--partition-schema", "INBOXD_PARTITION_SCHEMA", "elsewhere"),
        ("--partition-by", "INBOXD_PARTITION_BY", "message_id"),
    ] {
        for command in ["init", "policy"] {
            let program = scenario.inboxd(&[command, flag, value, "--retention=30d"]);
            program.run().await.fails(1, "cannot change");
        }
        let run = scenario.inboxd(&["run"]).env(variable, value).run().await;
        assert!(run.success().stderr.contains("cannot change"));
        assert_eq!(stored(&scenario).await, before);
    }
}

#[tokio::test]
async fn a_change_survives_the_loss_of_the_comment_before_the_next_run() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["policy", "--retention=30d"]).await;
    let lose_comment = "comment on column inbox.inbox_day is null";
    scenario.app.execute(lose_comment).await;
    scenario.run().await;
    assert_eq!(retentions(&scenario).await, ["30days"]);
}
