//! Foreign keys to and from an inbox hold up neither other partitions nor the users of the other
//! table.

use crate::support::scenario::{FIRST_PARTITION, Scenario, commit, message_id};

const BY_ID: &str = "[[inbox]]\npartition_by = 'message_id'\nremoval_delay = '0s'";

#[tokio::test]
#[ignore = "slow"]
async fn a_foreign_key_of_the_inbox_does_not_hold_up_the_referenced_table() {
    let scenario = Scenario::first_partition_due().await;
    let topics = "create table topics (name varchar(255) primary key);
                  insert into topics values ('test'), ('inboxd'), ('old');
                  alter table inbox add foreign key (topic) references topics";
    scenario.app.execute(topics).await;
    let plan = scenario.ok(&["plan"]).await.stdout;
    assert!(plan.contains("briefly locks public.topics"), "{plan}");

    let writer = scenario
        .open_transaction("update topics set name = name where name = 'old'")
        .await;
    assert_eq!(scenario.run().await.done("create"), [""; 0]);
    commit(writer).await;

    // Inserts read the referenced table. They would queue behind a drop that waits for its reader.
    let reader = scenario
        .open_transaction("select count(*) from topics")
        .await;
    let insert = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'test')";
    let run = scenario.run_beside(insert).await;
    assert_eq!(
        (run.done("create").len(), run.done("drop").len()),
        (1, 0),
        "{run:?}"
    );
    commit(reader).await;
    assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
}

#[tokio::test]
async fn a_partition_that_another_table_references_stays_and_the_other_expired_partitions_go() {
    let scenario = Scenario::empty().await;
    let command = async |name| scenario.inboxd(&[name, "--json"]).config(BY_ID).run().await;
    command("init").await.success();
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario
        .app
        .execute("create table orders (message_id uuid references inbox)")
        .await;
    scenario
        .app
        .execute(&format!("insert into orders values ('{}')", message_id(1)))
        .await;
    scenario.skip_days(9);
    let run = command("run").await;
    assert!(
        matches!(&run.failures()[..], [error] if error.contains("orders")),
        "{run:?}"
    );
    assert_eq!(run.done("drop").len(), 8, "{run:?}");

    scenario.app.execute("delete from orders").await;
    assert_eq!(command("run").await.done("drop"), [FIRST_PARTITION]);
}

#[tokio::test]
async fn a_foreign_key_to_the_inbox_does_not_hold_up_the_writers_of_its_table() {
    let scenario = Scenario::inbox_with(&["--partition-by", "message_id"]).await;
    scenario
        .app
        .execute("create table orders (message_id uuid references inbox)")
        .await;
    scenario.skip_days(1);
    let order = "insert into orders values (null)";
    let open = scenario.open_transaction(order).await;
    let run = scenario.run_beside(order).await;
    // In PostgreSQL 14, an attach does not lock the referencing table against writes.
    if scenario.admin.major_version().await == 14 {
        assert_eq!(run.done("create").len(), 1);
        return;
    }
    assert!(run.failures()[0].contains("has a transaction open"));
    commit(open).await;
    assert_eq!(scenario.run().await.done("create").len(), 1);
}
