//! A copy of an inbox becomes an inbox only through `adopt`, unless it has functions of its own.

use super::*;

/// Restores the inbox and its partitions as `copy`, which uses the inbox's functions.
async fn copy_everything(scenario: &Scenario) {
    let tables = ["--table=inbox", "--table=inbox_2027*"];
    let dump = scenario.app.schema(&tables).await;
    let dump = dump
        .replace("public.inbox", "public.copy")
        .replace("inbox_pkey", "copy_pkey")
        .replace("inbox_2027", "copy_2027");
    scenario.app.psql(&dump).await.unwrap();
}

/// The inbox `shop.inbox`, and the dump from which a tenant is created.
async fn template(mode: &str, partition_schema: &str) -> (Scenario, String) {
    let scenario = Scenario::empty().await;
    scenario.app.execute("create schema shop").await;
    let flags = [mode, "--retention=3d", "--ahead=1", partition_schema];
    let init = [&["init", "--inbox=shop.inbox"], &flags[..]].concat();
    scenario.ok(&init).await;
    let dump = scenario.app.schema(&["--schema=shop*"]).await;
    (scenario, dump.replace("shop", "acme"))
}

#[tokio::test]
async fn a_whole_copy_is_named_and_untouched_after_its_inbox_is_dropped_or_unmanaged() {
    for (mode, is_dropped) in [(GUARDED, true), (UUIDV7, true), (GUARDED, false)] {
        let scenario = Scenario::inbox_with(&[mode, "--ahead=1"]).await;
        copy_everything(&scenario).await;
        if is_dropped {
            scenario.app.execute("drop table inbox").await;
        } else {
            scenario.ok(&["unmanage", "--inbox=inbox"]).await;
        }

        let before = scenario.app.schema(&[]).await;
        endure_days(&scenario, 1).await;
        assert_eq!(scenario.app.schema(&[]).await, before);
        assert_named(&scenario, "public.copy").await;

        if is_dropped {
            adopt(&scenario, "copy").await;
            // The copy lacks whatever the inbox has received since.
            scenario.follow_remedy().await;
            assert_takes_message(&scenario, "copy", 1).await;
            assert_eq!(scenario.problems().await, [""; 0]);
        } else {
            assert_eq!(scenario.deliver(1).await, Ok(0));
            scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
        }
    }
}

#[tokio::test]
async fn a_tenant_that_shares_the_functions_is_named_until_an_adoption_gives_it_its_own() {
    for mode in MODES {
        let (scenario, dump) = template(mode, "--partition-schema=days").await;
        scenario.app.psql(&dump).await.unwrap();
        scenario.live_days(1).await;
        assert_eq!(named(&scenario).await, ["acme.inbox"]);
        // The copy does not make the choice of an inbox ambiguous.
        scenario.ok(&["policy", "--ahead=1"]).await;

        adopt(&scenario, "acme.inbox").await;
        assert_eq!(
            policy_of(&scenario, "acme.inbox").await["retention"],
            "3days"
        );
        scenario.live_days(2).await;
        for inbox in ["acme.inbox", "shop.inbox"] {
            assert_takes_message(&scenario, inbox, 3).await;
        }
        assert_eq!(scenario.problems().await, [""; 0], "{mode}");
    }
}

#[tokio::test]
async fn a_tenant_with_its_own_functions_and_only_past_days_is_maintained() {
    for mode in MODES {
        let (scenario, dump) = template(mode, "--partition-schema=shop_days").await;
        scenario.live_days(3).await;
        scenario.app.psql(&dump).await.unwrap();
        endure_days(&scenario, 1).await;
        for inbox in ["acme.inbox", "shop.inbox"] {
            assert_takes_message(&scenario, inbox, 4).await;
        }
    }
}

#[tokio::test]
async fn a_table_with_the_former_name_of_an_inbox_is_named_until_it_is_unmanaged() {
    for has_run_after_rename in [true, false] {
        let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
        scenario
            .app
            .execute("alter table inbox rename to events")
            .await;
        if has_run_after_rename {
            scenario.live_days(2).await;
        }
        let copy = "create table inbox (like events including all)";
        scenario.app.execute(copy).await;
        assert_named(&scenario, "public.inbox").await;
        if has_run_after_rename {
            endure_days(&scenario, 1).await;
            assert_eq!(named(&scenario).await, ["public.inbox"]);
        }

        scenario.ok(&["unmanage", "--inbox=inbox"]).await;
        scenario.live_days(1).await;
        let keyless = "inbox: the table is a copy of an inbox, and its message key is not unique";
        assert_eq!(scenario.problems().await, [keyless]);
    }
}

#[tokio::test]
async fn a_service_names_a_table_with_a_former_name_without_waiting_for_a_run() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario
        .app
        .execute("alter table inbox rename to events")
        .await;
    scenario.run().await;
    let service = scenario.serve().await;
    service
        .status_after("/observed_at", scenario.server.clock.now())
        .await;
    scenario
        .app
        .execute("create table inbox (like events)")
        .await;
    service.wait_for_status("failing").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn beside_a_copy_an_inbox_needs_nobody_after_a_rename_a_restore_or_a_loss() {
    for mode in MODES {
        let mut scenario = Scenario::inbox_with(&[mode, "--ahead=1", "--retention=30d"]).await;
        copy_everything(&scenario).await;
        let column = mode.trim_start_matches("--partition-by=");
        let lose_comment = format!("comment on column shop.events.{column} is null");
        let changes = [
            ("alter table inbox rename to events", "events"),
            (
                "create schema shop; alter table events set schema shop",
                "shop.events",
            ),
            (&lose_comment, "shop.events"),
            ("drop schema inboxd cascade", "shop.events"),
            ("restore", "shop.events"),
        ];
        for (day, (change, inbox)) in (1..).zip(changes) {
            if change == "restore" {
                let dump = scenario.app.dump(&[]).await;
                scenario = scenario.in_new_database("").await;
                scenario.app.psql(&dump).await.unwrap();
            } else {
                scenario.app.execute(change).await;
            }
            scenario.live_days(1).await;
            assert_takes_message(&scenario, inbox, day).await;
            assert_eq!(named(&scenario).await, ["public.copy"], "{mode}: {change}");
            assert_eq!(policy_of(&scenario, inbox).await["retention"], "30days");
        }
    }
}
