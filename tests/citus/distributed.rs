//! The life cycle of a distributed inbox, and the commands and the library on it.

use inboxd::consumer::{Claim, Inbox, Message, MessageId, Outcome};

use crate::{
    cluster::{Cluster, FIRST_PARTITION, TENANTS, documented},
    support::{docs::scripts, scenario::attempt, succeeded},
};

#[tokio::test]
async fn the_documented_inbox_deduplicates_and_expires_for_twelve_days() {
    let cluster = Cluster::with_inbox().await;
    let mut ids = Vec::new();
    for _ in 0..12 {
        ids.push(cluster.new_id());
        assert_eq!(
            cluster.deliver_to_all(*ids.last().unwrap()).await,
            Ok(TENANTS)
        );
        cluster.live_days(1).await;
        let oldest_retained = ids[ids.len().saturating_sub(7)];
        assert_eq!(cluster.deliver_to_all(oldest_retained).await, Ok(0));
    }

    assert!(!cluster.exists(FIRST_PARTITION).await);
    assert!(cluster.is_attached("tenant_inbox_2027_03_20").await);
    let rows: i64 = cluster.app.value("select count(*) from tenant_inbox").await;
    // With one run a day, an expired partition stays for two more days.
    assert_eq!(rows.unsigned_abs(), (7 + 2) * TENANTS);
    assert_eq!(cluster.problems().await, [""; 0]);
}

#[tokio::test]
async fn keep_while_delays_a_removal_and_on_expiry_keep_leaves_the_table() {
    let cluster = Cluster::with_inbox().await;
    let id = cluster.new_id();
    assert_eq!(cluster.deliver_to_all(id).await, Ok(TENANTS));
    // An equality would select one shard, and Citus sends any query to a single shard unchanged.
    cluster
        .ok(&["policy", "--keep-while=tenant_id > 10", "--on-expiry=keep"])
        .await;
    cluster.make_first_partition_due().await;

    let run = cluster.run().await;
    assert!(run.stdout.contains("has unfinished work"), "{run:?}");
    assert_eq!(cluster.deliver_to_all(id).await, Ok(0));

    let finish = "delete from tenant_inbox where tenant_id > 10";
    cluster.app.execute(finish).await;
    assert_eq!(cluster.run().await.done("keep"), [FIRST_PARTITION]);
    assert!(!cluster.is_attached(FIRST_PARTITION).await);
    let count = format!("select count(*) from {FIRST_PARTITION}");
    let rows: i64 = cluster.app.value(&count).await;
    assert_eq!(rows.unsigned_abs(), TENANTS - 1);
    assert_eq!(cluster.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_commands_work_on_a_distributed_inbox() {
    let cluster = Cluster::with_inbox().await;
    let id = cluster.new_id();
    assert_eq!(cluster.deliver_to_all(id).await, Ok(TENANTS));

    let key = id.to_string();
    let found = cluster.ok(&["message", "3", &key, "--json"]).await;
    let partition = format!(".{FIRST_PARTITION}\"");
    assert!(found.stdout.contains(&partition), "{found:?}");
    cluster
        .ok(&["message", "3", &key, "--forget", "--reason=replay"])
        .await;
    assert_eq!(cluster.deliver_to_all(id).await, Ok(1));

    let hold = cluster.ok(&["hold", "2027-03-01", "--reason=audit"]).await;
    assert!(hold.stdout.contains("is not saved"), "{hold:?}");
    cluster.make_first_partition_due().await;
    assert_eq!(cluster.run().await.done("drop"), [""; 0]);
    cluster.ok(&["release", "2027-03-01"]).await;
    cluster.ok(&["plan", "--keep-while=tenant_id < 0"]).await;
    cluster.ok(&["repair"]).await;

    // A second adoption finds rows, and partitions that it has not created.
    assert_eq!(cluster.deliver_to_all(cluster.new_id()).await, Ok(TENANTS));
    cluster.ok(&["unmanage", "--inbox=tenant_inbox"]).await;
    let adopt = ["adopt", "--yes", "--inbox=tenant_inbox"];
    let without_retention = cluster.inboxd(&adopt).without_test_defaults().run().await;
    assert!(format!("{without_retention:?}").contains("table has rows, and no retention"));
    cluster.ok(&adopt).await;
    assert_eq!(cluster.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_library_processes_each_message_once_alone_and_in_batches() {
    let cluster = Cluster::with_inbox().await;
    let pool = &cluster.app.pool;
    let inbox = Inbox::new("tenant_inbox").unwrap();
    let id = MessageId::new(cluster.new_id()).unwrap();
    let message = |tenant| Message::new(id.clone(), "orders").with("tenant_id", tenant);
    let messages: Vec<Message> = (0..4).map(message).collect();
    let is_new = |outcome: Result<_, _>| outcome.unwrap() == Outcome::Processed(());

    for expected in [true, false] {
        let outcome = inbox.process(pool, &messages[1], async |_| anyhow::Ok(()));
        assert_eq!(is_new(outcome.await), expected);
    }
    let outcomes = inbox.process_batch(pool, &messages, async |_, _| anyhow::Ok(()));
    let new: Vec<bool> = outcomes.await.into_iter().map(is_new).collect();
    assert_eq!(new, [true, false, true, true]);
}

#[tokio::test]
async fn the_library_confirms_a_batch_of_duplicates_in_a_distributed_table_with_a_second_key() {
    let cluster = Cluster::empty().await;
    let table = "create table events (tenant_id int, id serial, message_id text,
          primary key (tenant_id, id), unique (tenant_id, message_id));
        select create_distributed_table('events', 'tenant_id')";
    cluster.app.execute(table).await;
    let inbox = Inbox::new("events").unwrap();
    let message = Message::new(MessageId::new("a").unwrap(), "orders");
    let batch = [1, 2].map(|tenant| message.clone().with("tenant_id", tenant));

    for expected in [Claim::New, Claim::Duplicate] {
        let mut transaction = cluster.app.pool.begin().await.unwrap();
        let claims = inbox.claim_batch(&mut transaction, &batch).await;
        assert_eq!(claims.unwrap(), [expected; 2]);
        transaction.commit().await.unwrap();
    }
}

#[tokio::test]
async fn an_inbox_with_a_foreign_key_to_a_reference_table_gets_and_loses_partitions() {
    let cluster = Cluster::with_inbox().await;
    for statement in [
        "create table tenants (id bigint primary key)",
        "select create_reference_table('tenants')",
        &format!("insert into tenants select generate_series(0, {TENANTS})"),
        "alter table tenant_inbox add foreign key (tenant_id) references tenants",
    ] {
        cluster.app.execute(statement).await;
    }
    assert_eq!(cluster.deliver_to_all(cluster.new_id()).await, Ok(TENANTS));
    cluster.make_first_partition_due().await;

    // A superuser sends each statement through a function of the owner.
    let run = cluster
        .inboxd_as("postgres", &["run", "--json"])
        .run()
        .await;

    assert_eq!(run.done("create"), ["tenant_inbox_2027_03_10"]);
    assert_eq!(run.done("drop"), [FIRST_PARTITION]);
    assert_eq!(cluster.problems().await, [""; 0]);
}

#[tokio::test]
async fn maintenance_continues_after_the_outage_of_a_worker_and_after_a_rebalance() {
    let mut cluster = Cluster::with_inbox().await;
    cluster.make_first_partition_due().await;
    let id = cluster.new_id();
    assert_eq!(cluster.deliver_to_all(id).await, Ok(TENANTS));

    cluster.workers[0].crash();
    let run = cluster.inboxd(&["run", "--json"]).run().await;
    assert_ne!(run.failures(), [""; 0]);
    let status = cluster.status().await;
    assert_eq!(status["status"], "failing");
    let worker = format!("127.0.0.1:{}", cluster.workers[0].port);
    assert!(status["problems"].to_string().contains(&worker), "{status}");
    assert_eq!(cluster.problems().await, ["tenant_inbox: inserts fail"]);

    cluster.workers[0].resume();
    assert_eq!(cluster.run().await.done("drop"), [FIRST_PARTITION]);
    assert_eq!(cluster.problems().await, [""; 0]);

    cluster.add_worker().await;
    let rebalance = "select rebalance_table_shards(rebalance_strategy := 'by_shard_count')";
    attempt(&cluster.admin, rebalance).await.unwrap();
    let nodes = "select distinct nodeport from pg_dist_shard_placement";
    assert_eq!(attempt(&cluster.admin, nodes).await, Ok(3));
    cluster.live_days(1).await;
    assert!(!cluster.exists("tenant_inbox_2027_03_02").await);
    assert_eq!(cluster.deliver_to_all(id).await, Ok(0));
    assert_eq!(cluster.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_recipe_changes_the_number_of_shards_and_keeps_messages_policy_and_holds() {
    let cluster = Cluster::with_inbox().await;
    let first = cluster.new_id();
    assert_eq!(cluster.deliver_to_all(first).await, Ok(TENANTS));
    let policy = ["policy", "--retention=3d", "--keep-while=tenant_id = 0"];
    cluster.ok(&policy).await;
    cluster.ok(&["hold", "2027-03-01", "--reason=audit"]).await;
    // Only the hold keeps the first partition.
    let finish = "delete from tenant_inbox where tenant_id = 0";
    cluster.app.execute(finish).await;
    cluster.live_days(6).await;
    let before = cluster.status().await;

    let recipe = documented("```sh\n", "```");
    succeeded(cluster.shell(recipe, &[]).await);

    let shards = "select from pg_dist_shard where logicalrelid = 'tenant_inbox'::regclass";
    assert_eq!(attempt(&cluster.admin, shards).await, Ok(8));
    let after = cluster.status().await;
    assert!(before["inboxes"][0]["policy"].is_object(), "{before}");
    assert_eq!(
        after["inboxes"][0]["policy"],
        before["inboxes"][0]["policy"]
    );

    cluster.live_days(3).await;
    assert!(cluster.is_attached(FIRST_PARTITION).await);
    assert!(!cluster.exists("tenant_inbox_2027_03_04").await);
    assert!(cluster.is_attached("tenant_inbox_2027_03_17").await);
    assert_eq!(cluster.deliver_to_all(first).await, Ok(1));
    assert_eq!(cluster.deliver_to_all(cluster.new_id()).await, Ok(TENANTS));
    assert_eq!(cluster.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_steps_remove_a_distributed_inbox_although_it_has_no_triggers() {
    let cluster = Cluster::with_inbox().await;
    cluster.ok(&["policy", "--keep-while=false"]).await;
    let script = |heading| scripts("removing.md", heading).remove(0);
    let remove_inbox = script("Removing an inbox").replace("public.inbox", "public.tenant_inbox");
    // The inbox has no guard, so the last command finds nothing.
    let output = cluster.shell(&remove_inbox, &[]).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("is not an inbox"), "{output:?}");
    assert!(!cluster.exists("tenant_inbox").await);

    succeeded(cluster.shell(&script("Uninstalling inboxd"), &[]).await);
}
