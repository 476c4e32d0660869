//! The database knows its inboxes and their policies. No default replaces a missing setting.

use chrono::TimeDelta;

use crate::support::scenario::{FIRST_PARTITION, Scenario, assert_warns_first, attempt};

/// An inbox that keeps 30 days, 20 days after its first message.
async fn twenty_days_of_thirty() -> Scenario {
    let scenario = Scenario::inbox_with(&["--retention", "30d"]).await;
    scenario.live_days(2).await;
    scenario.skip_days(17);
    scenario.live_days(1).await;
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn a_retention_from_any_source_outlives_runs_without_it() {
    let scenario = Scenario::empty().await;
    let init = || scenario.inboxd(&["init"]);
    for program in [
        scenario.inboxd(&["init", "--inbox", "a", "--retention", "30d"]),
        init().config("[[inbox]]\ntable = 'b'\nretention = '30d'"),
        init()
            .env("INBOXD_TABLE", "c")
            .env("INBOXD_RETENTION", "30d"),
        scenario.inboxd(&["init", "--inbox", "d"]),
        init(),
    ] {
        program.run().await.success();
    }
    scenario.live_days(1).await;
    scenario.skip_days(20);
    scenario.live_days(3).await;
    for (inbox, is_kept) in [("a", true), ("b", true), ("c", true), ("d", false)] {
        assert_eq!(
            scenario.exists(&format!("{inbox}_2027_03_01")).await,
            is_kept,
            "{inbox}"
        );
    }
}

#[tokio::test]
async fn an_inbox_that_the_file_leaves_out_is_maintained() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox", "mail"]).await;
    scenario.skip_days(9);
    scenario
        .inboxd(&["run"])
        .config("[[inbox]]\ntable = 'mail'")
        .run()
        .await
        .success();
    assert!(scenario.is_attached("inbox_2027_03_17").await);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_policy_survives_the_loss_of_either_copy() {
    let scenario = twenty_days_of_thirty().await;
    for loss in [
        "drop schema inboxd cascade",
        "drop table inboxd.inboxes",
        "truncate inboxd.inboxes, inboxd.partitions",
        "comment on column inbox.inbox_day is 'mine'",
    ] {
        scenario.app.execute(loss).await;
        assert_eq!(
            scenario.run().await.json()["status"]["inboxes"][0]["retention_days"],
            30,
            "{loss}"
        );
    }
    scenario
        .wait_for("select from pg_description where description like 'mine_Managed by%'")
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unknown_policy_removes_nothing_until_a_retention_is_given() {
    let scenario = twenty_days_of_thirty().await;
    scenario
        .app
        .execute("drop schema inboxd cascade; comment on column inbox.inbox_day is null")
        .await;
    scenario.ok(&["init"]).await;
    scenario.live_days(3).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_eq!(
        scenario.problems().await,
        ["inbox: the retention period is unknown"]
    );
    assert_warns_first(&scenario.remedy().await, "runs remove the expired");
    scenario.follow_remedy().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_shortened_retention_is_a_warning_with_its_cost_and_can_be_undone() {
    let scenario = twenty_days_of_thirty().await;
    scenario.ok(&["policy", "--retention", "15d"]).await;
    scenario.run().await;
    let warning = "inbox: the retention period was shortened from 30 days to 15 days";
    assert_eq!(scenario.problems().await, [warning]);
    let service = scenario.inboxd(&["serve"]).start();
    let detail = service.wait_for_status("warning").await["problems"][0]["detail"].to_string();
    assert!(detail.contains("2027-03-01 to 2027-03-02"), "{detail}");
    drop(service);

    scenario.follow_remedy().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario.live_days(3).await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);
}

#[tokio::test]
async fn the_warning_after_a_second_shortening_still_names_what_the_first_one_removes() {
    let scenario = twenty_days_of_thirty().await;
    scenario.ok(&["policy", "--retention", "15d"]).await;
    scenario.ok(&["policy", "--retention", "14d"]).await;
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let detail = status["problems"][0]["detail"].to_string();
    assert!(detail.contains("messages of 2027-03-01 to "), "{detail}");
}

#[tokio::test]
async fn a_shortened_retention_takes_effect_after_the_removal_delay() {
    let scenario = twenty_days_of_thirty().await;
    scenario.ok(&["policy", "--retention", "15d"]).await;
    scenario.run().await;
    scenario.server.clock.step(TimeDelta::hours(23));
    scenario.run().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);

    scenario.live_days(1).await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_stores_its_settings_once_for_each_inbox() {
    let scenario = Scenario::inbox().await;
    let _service = scenario
        .inboxd(&["serve"])
        .env("INBOXD_RETENTION", "30d")
        .start();
    let has_retention = async |table: &str, days: &str| {
        let query = format!("select where col_description('{table}'::regclass, 4) ~ '{days}days'");
        scenario.wait_for(&query).await;
    };
    has_retention("inbox", "30").await;

    // A later change holds, so two replicas do not change the policy back and forth.
    scenario.ok(&["policy", "--retention=20d"]).await;
    scenario.ok(&["init", "--inbox=mail"]).await;
    has_retention("mail", "30").await;
    has_retention("inbox", "20").await;
}

#[tokio::test]
async fn an_empty_variable_is_no_setting_and_a_flag_outranks_a_variable() {
    let scenario = Scenario::inbox_with(&["--retention=30d"]).await;
    for (arguments, variable, days) in [
        (&["run", "--json"][..], "", 30),
        (&["run", "--json"], "40d", 40),
        (&["init", "--json", "--retention=50d"], "40d", 50),
    ] {
        let run = scenario.inboxd(arguments).env("INBOXD_RETENTION", variable);
        let output = run.config("[[inbox]]").run().await.success().json();
        assert_eq!(output["status"]["inboxes"][0]["retention_days"], days);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_removed_partition_of_uuidv7_ids_is_never_created_again() {
    let scenario =
        Scenario::inbox_with(&["--partition-by", "message_id", "--retention", "2d"]).await;
    scenario.live_days(6).await;
    scenario.app.execute("drop schema inboxd cascade").await;
    scenario.ok(&["init", "--retention", "14d"]).await;
    assert_eq!(scenario.deliver(1).await, Err("23514".into()));
}

#[tokio::test]
async fn a_dump_without_data_becomes_a_working_inbox() {
    let scenario = Scenario::second_day().await;
    let schema = scenario.app.dump(&["--schema-only"]).await;
    let empty = "drop schema inboxd, inboxd_partitions, public cascade;
                 create schema public authorization app";
    scenario.admin.execute(empty).await;
    scenario.app.psql(&schema).await.unwrap();
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn nothing_is_planned_for_a_table_that_does_not_fit() {
    let scenario = Scenario::inbox().await;
    for (name, definition) in [
        ("plain", "(like inbox)"),
        ("by_topic", "(like inbox) partition by range (topic)"),
        (
            "archive",
            "(like inbox including all) partition by range (inbox_day)",
        ),
    ] {
        scenario
            .app
            .execute(&format!("create table {name} {definition}"))
            .await;
        let run = scenario
            .inboxd(&["run", "--json", "--inbox", name])
            .run()
            .await;
        assert_eq!(
            (run.code, run.steps(), run.failures()),
            (Some(1), vec![], vec![]),
            "{name}"
        );
        assert_eq!(scenario.run().await.steps(), [""; 0], "{name}");
    }
}

#[tokio::test]
async fn a_dropped_inbox_is_failing_until_it_is_unmanaged() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox", "mail"]).await;
    scenario.app.execute("drop table mail").await;
    assert_eq!(
        scenario.problems().await,
        ["mail: the table does not exist"]
    );
    scenario.ok(&["unmanage", "--inbox", "mail"]).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn keywords_and_odd_characters_in_names_change_nothing() {
    let scenario = Scenario::empty().await;
    scenario
        .app
        .execute(r#"create schema "json"; create schema "My '; Schema""#)
        .await;
    let long = format!("\"{}x\"", "é".repeat(23));
    let names = [
        "json.inbox",
        r#""user""#,
        "\"My '; Schema\".\"$body$ \"\"{inbox}\\\n%s\"",
        &long,
    ];
    let insert =
        |name| format!("insert into {name} values (md5('')::uuid, '') on conflict do nothing");
    for name in names {
        scenario
            .ok(&[
                "init",
                "--inbox",
                name,
                "--retention",
                "1d",
                "--removal-delay",
                "0s",
            ])
            .await;
        scenario
            .ok(&["hold", "2027-03-01", "--inbox", name, "--reason", name])
            .await;
        assert_eq!(attempt(&scenario.app, &insert(name)).await, Ok(1));
    }
    scenario.live_days(2).await;
    scenario.skip_days(1);
    scenario.run().await;
    scenario.skip_days(1);
    let run = scenario
        .inboxd_as("postgres", &["run", "--json"])
        .run()
        .await
        .success();
    assert_eq!(
        (run.done("drop").len(), run.failures()),
        (names.len(), vec![])
    );
    for name in names {
        assert_eq!(attempt(&scenario.app, &insert(name)).await, Ok(0));
    }
}
