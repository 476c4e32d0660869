//! A partition is like its table: row-level security, replica identity and storage parameters.

use crate::support::scenario::{Scenario, attempt};

const TENANTS: &str = "alter table inbox enable row level security;
    create policy own on inbox using (tenant = current_user)";

/// The rows that a member of `pg_read_all_data` finds in all tables of the inbox.
async fn visible_rows(scenario: &Scenario) -> u64 {
    let query = "select string_agg('select from ' || oid::regclass, ' union all ') from pg_class
                 where relname ~ '^(inbox|old)' and relkind in ('r', 'p')
                   and relnamespace <> 'inboxd'::regnamespace";
    let query: String = scenario.admin.value(query).await;
    attempt(&scenario.admin.as_role("analyst"), &query)
        .await
        .unwrap()
}

#[tokio::test]
#[ignore = "slow"]
async fn no_partition_shows_the_rows_that_a_policy_hides() {
    let ordinary = "create table inbox (id int primary key, tenant text default 'other')";
    let partitioned =
        "create table inbox (id int, tenant text default 'other', at date default now())
        partition by range (at); create table old partition of inbox default";
    for (table, is_set_later) in [(ordinary, false), (ordinary, true), (partitioned, false)] {
        let scenario = Scenario::empty().await;
        scenario
            .admin
            .execute("create role analyst login in role pg_read_all_data")
            .await;
        scenario
            .app
            .execute(&format!("{table}; insert into inbox values (1)"))
            .await;
        if !is_set_later {
            scenario.app.execute(TENANTS).await;
        }
        scenario
            .ok(&["adopt", "--inbox=inbox", "--yes", "--key=id", "--ahead=1"])
            .await;
        if is_set_later {
            scenario.app.execute(TENANTS).await;
            let problem = "inbox: row-level security is not enabled on some partitions";
            assert_eq!(scenario.problems().await, [problem]);
            scenario.follow_remedy().await;
        }
        for id in 2..5 {
            assert_eq!(visible_rows(&scenario).await, 0);
            scenario.live_days(1).await;
            let claim = format!("insert into inbox values (1), ({id}) on conflict do nothing");
            assert_eq!(attempt(&scenario.app, &claim).await, Ok(1));
        }
        scenario
            .app
            .execute("alter table inbox disable row level security")
            .await;
        scenario.run().await;
        let protected = "select count(*) from pg_class where relrowsecurity";
        assert_eq!(scenario.admin.value::<i64>(protected).await, 0);
    }
}

#[tokio::test]
async fn an_inbox_without_a_guard_may_force_row_security() {
    let scenario = Scenario::inbox_with(&["--partition-by=message_id"]).await;
    let force = "alter table inbox enable row level security, force row level security;
                 create policy own on inbox using (topic = 'test')";
    scenario.app.execute(force).await;
    scenario.live_days(1).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_published_inbox_gets_the_full_identity_unless_that_would_refuse_its_updates() {
    let by_id = "unique (topic, message_id)) partition by range (message_id)";
    for (rest, columns, identity) in [
        ("primary key (message_id))", "", "f"),
        (by_id, "", "f"),
        ("primary key (message_id))", "(message_id, inbox_day)", "d"),
    ] {
        let scenario = Scenario::empty().await;
        if !columns.is_empty() && scenario.admin.lacks("published columns", 15).await {
            continue;
        }
        let table = format!("create table inbox (message_id uuid not null, topic text, {rest}");
        scenario.app.execute(&table).await;
        scenario
            .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=2d"])
            .await;
        scenario.deliver(1).await.unwrap();
        let publish = format!(
            "create publication feed for table inbox {columns} with (publish_via_partition_root)"
        );
        scenario.app.execute(&publish).await;
        scenario.run().await;
        let parent = "select relreplident::text from pg_class where relname = 'inbox'";
        assert_eq!(scenario.app.value::<String>(parent).await, identity);
        assert_eq!(
            attempt(&scenario.app, "update inbox set topic = ''").await,
            Ok(1)
        );
        let status = scenario.inboxd(&["status"]).run().await.stdout;
        assert_eq!(
            status.contains("column list"),
            !columns.is_empty(),
            "{status}"
        );
        if rest != by_id {
            scenario
                .ok(&["adopt", "--inbox=inbox", "--undo", "--accept-moves"])
                .await;
            assert_eq!(scenario.app.value::<String>(parent).await, "d");
            scenario
                .wait_for("select from pg_publication_tables where tablename = 'inbox'")
                .await;
        }
    }
}

#[tokio::test]
async fn every_partition_follows_the_replica_identity_without_a_rewrite() {
    let scenario = Scenario::second_day().await;
    let of_partitions = |what| {
        format!(
            "select string_agg(distinct {what}::text, '') from pg_class
             where relname ~ '^inbox_2' and relkind = 'r'"
        )
    };
    let files: String = scenario.app.value(&of_partitions("relfilenode")).await;
    for identity in ["default", "nothing", "full"] {
        scenario
            .app
            .execute(&format!("alter table inbox replica identity {identity}"))
            .await;
        scenario.run().await;
        assert_eq!(
            scenario
                .app
                .value::<String>(&of_partitions("relreplident"))
                .await,
            identity[..1]
        );
    }
    assert_eq!(
        scenario
            .app
            .value::<String>(&of_partitions("relfilenode"))
            .await,
        files
    );
}

#[tokio::test]
async fn a_new_partition_has_the_storage_parameters_of_the_newest_one() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id text primary key)
                 with (fillfactor = 70, toast.autovacuum_enabled = off)";
    scenario.app.execute(table).await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--ahead=2"])
        .await;
    scenario
        .app
        .execute("alter table inbox_2027_03_03 set (parallel_workers = 3)")
        .await;
    scenario.live_days(1).await;
    let options = "select array(select unnest(heap.reloptions || toast.reloptions) order by 1)
        from pg_class as heap join pg_class as toast on toast.oid = heap.reltoastrelid
        where heap.relname = 'inbox_2027_03_04'";
    assert_eq!(
        scenario.app.value::<Vec<String>>(options).await,
        [
            "autovacuum_enabled=off",
            "autovacuum_vacuum_insert_threshold=-1",
            "fillfactor=70",
            "parallel_workers=3",
            "vacuum_truncate=false"
        ]
    );
}
