//! Foreign keys to and from an inbox: neither holds up other days, nor the users of the other table.

use std::time::{Duration, Instant};

use inboxd::{
    maintenance::Outcome,
    partition::{Action, PartitionBy, Policy},
};
use sqlx::Connection;
use tokio_util::sync::CancellationToken;

use super::{
    maintenance::{add_expired, done, inbox, policy, run_once},
    support::inboxd,
};

#[tokio::test]
async fn a_foreign_key_of_the_inbox_does_not_hold_up_the_referenced_table() {
    let database = inbox(&policy()).await;
    let expired = add_expired(&database, 20).await;
    database
        .execute(
            "create table topics (name varchar(255) primary key); insert into topics values ('test'), ('inboxd'), ('old');
             alter table inbox add foreign key (topic) references topics",
        )
        .await;
    let longer = Policy {
        ahead: 8,
        ..policy()
    };
    let plan = inboxd(&database, &["plan"]).run().await.success().stdout;
    assert!(
        plan.contains("waits up to 100 ms for a lock on public.topics"),
        "{plan}"
    );

    let mut other = database.connect().await;
    let mut transaction = other.begin().await.unwrap();
    let update = "update topics set name = name where name = 'old'";
    sqlx::query(update)
        .execute(&mut *transaction)
        .await
        .unwrap();
    let report = run_once(&database, &longer).await;
    assert!(done(&report, Action::Create).is_empty(), "{report:?}");
    transaction.rollback().await.unwrap();

    // Inserts look into the referenced table. They would queue behind a drop that waits for its reader.
    let mut transaction = other.begin().await.unwrap();
    let read = "select count(*) from topics";
    sqlx::query(read).execute(&mut *transaction).await.unwrap();
    let ended = CancellationToken::new();
    let run = async {
        let _ended = ended.clone().drop_guard();
        run_once(&database, &longer).await
    };
    let inserts = async {
        let mut longest = Duration::ZERO;
        while !ended.is_cancelled() {
            let start = Instant::now();
            let insert = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'test')";
            sqlx::query(insert).execute(&database.pool).await.unwrap();
            longest = longest.max(start.elapsed());
        }
        longest
    };
    let (report, longest) = tokio::join!(run, inserts);
    assert_eq!(done(&report, Action::Create).len(), 1, "{report:?}");
    assert!(done(&report, Action::Drop).is_empty(), "{report:?}");
    assert!(
        longest < Duration::from_secs(1),
        "an insert took {longest:?}"
    );

    transaction.rollback().await.unwrap();
    assert_eq!(
        done(&run_once(&database, &longer).await, Action::Drop),
        [expired]
    );
}

#[tokio::test]
async fn a_day_that_another_table_references_stays_and_the_other_expired_days_go() {
    let remembering = Policy {
        partition_by: PartitionBy::MessageId,
        ..policy()
    };
    let database = inbox(&remembering).await;
    // An id of the first day that has a partition.
    database
        .execute(
            "create table orders (message_id uuid references inbox);
             with first as (
                 select overlay(min(message_id::text) placing '1' from 36 for 1)::uuid as id
                 from inbox where message_id <> 'ffffffff-ffff-ffff-ffff-ffffffffffff'
             ), message as (insert into inbox (message_id, topic) select id, 'test' from first returning message_id)
             insert into orders select message_id from message",
        )
        .await;
    let shorter = Policy {
        retention: Duration::from_secs(86_400),
        removal_delay: Duration::ZERO,
        ..remembering
    };
    let report = run_once(&database, &shorter).await;
    let failed: Vec<_> = report
        .steps
        .iter()
        .filter(|step| step.outcome != Outcome::Done)
        .collect();
    let [step] = failed.as_slice() else {
        panic!("{report:?}")
    };
    let Outcome::Failed(error) = &step.outcome else {
        panic!()
    };
    assert!(error.to_string().contains("orders"), "{error}");
    assert_eq!(done(&report, Action::Drop).len(), 5, "{report:?}");

    database.execute("delete from orders").await;
    assert_eq!(
        done(&run_once(&database, &shorter).await, Action::Drop).len(),
        1
    );
}
