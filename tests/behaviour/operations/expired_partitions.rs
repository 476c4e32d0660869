//! When the service removes an expired partition, and how such a partition is archived.

use chrono::{TimeZone, Utc};

use crate::support::{
    docs::scripts,
    scenario::{FIRST_PARTITION, Scenario, commit},
    succeeded,
};

#[tokio::test]
async fn the_service_removes_a_partition_only_at_the_times_of_its_schedule() {
    let scenario = Scenario::first_partition_due().await;
    let set_clock = |day_of_month, hour| {
        let time = Utc
            .with_ymd_and_hms(2027, 3, day_of_month, hour, 0, 0)
            .unwrap();
        scenario.server.clock.set(time);
    };
    // The schedule is 03:00, and it is noon. Creating and closing partitions cannot wait.
    let service = scenario.serve().await;
    service.wait_for_status("healthy").await;
    scenario.wait_for_closing().await;
    assert!(scenario.is_attached("inbox_2027_03_18").await);
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    drop(service);

    // A removal that has failed stays a warning during the runs in between.
    let reader = scenario
        .open_transaction(&format!("table {FIRST_PARTITION}"))
        .await;
    assert_eq!(scenario.run().await.failures().len(), 1);
    commit(reader).await;
    let service = scenario.serve().await;
    let status = service.wait_for_status("warning").await;
    assert_eq!(status["problems"][0]["kind"], "removal");

    set_clock(12, 3);
    let is_gone = format!("select where to_regclass('{FIRST_PARTITION}') is null");
    scenario.wait_for(&is_gone).await;
}

#[tokio::test]
async fn the_recipe_archives_and_drops_only_the_partitions_that_inboxd_has_let_go() {
    let scripts = scripts("archiving.md", "Keeping expired days");
    let (keep, archive) = (&scripts[0], &scripts[1]);

    let scenario = Scenario::first_partition_due().await;
    succeeded(scenario.shell(keep, &[]).await);
    scenario.run().await;
    let by_hand = "alter table inbox detach partition inbox_2027_03_03";
    scenario.app.execute(by_hand).await;
    for _ in 0..2 {
        succeeded(scenario.shell(archive, &[]).await);
    }
    assert!(!scenario.exists(FIRST_PARTITION).await);
    assert!(scenario.exists("inbox_2027_03_03").await);
    assert!(scenario.is_attached("inbox_2027_03_10").await);

    let restore = format!("pg_restore --dbname \"$DATABASE_URL\" *.{FIRST_PARTITION}.dump");
    succeeded(scenario.shell(&restore, &[]).await);
    assert!(
        !scenario.shell(archive, &[]).await.status.success(),
        "an archive is not replaced"
    );
    let rows = format!("select count(*) from {FIRST_PARTITION} where topic = 'test'");
    assert_eq!(scenario.app.value::<i64>(&rows).await, 1);
}

#[tokio::test]
async fn the_recipe_archives_only_the_tables_of_one_inbox_in_one_schema() {
    let archive = &scripts("archiving.md", "Keeping expired days")[1];
    let scenario = Scenario::empty().await;
    let schemas = "create schema public_reports; create schema inboxd_partitions;
        create schema inboxd_partitions_archive";
    scenario.app.execute(schemas).await;
    let others = [
        "public.sales_2026_12_01",
        "public_reports.revenue_2026_12_01",
        "public_reports.inbox_2026_12_01",
        "inboxd_partitions_archive.inbox_2026_11_30",
        "inboxd_partitions.inbox_backup_2027_01_09",
        "inboxd_partitions.old_inbox_adopted",
    ];
    let kept = ["public.inbox_2026_12_01", "inboxd_partitions.inbox_adopted"];
    for table in others.iter().chain(&kept) {
        scenario
            .app
            .execute(&format!("create table {table} ()"))
            .await;
    }

    for script in [archive, &archive.replace("inboxd_partitions", "public")] {
        succeeded(scenario.shell(script, &[]).await);
    }
    for table in others.iter().chain(&kept) {
        assert_eq!(
            scenario.exists(table).await,
            others.contains(table),
            "{table}"
        );
    }
}
