//! Transactions that a framework or a test owns, and their isolation level.

use inboxd::consumer::{Failure, Isolation};
use sqlx::Executor;

use super::*;

#[tokio::test]
async fn a_claim_works_in_the_transaction_of_another_owner_and_is_refused_outside_one() {
    let database = database().await;
    let (inbox, message) = (create_tables(&database).await, message("order-1"));
    let mut connection = database.connect().await;
    let error = inbox.claim(&mut connection, &message).await.unwrap_err();
    assert!(error.to_string().contains("open transaction"), "{error}");
    for (claim, end) in [
        (Claim::New, "rollback"),
        (Claim::New, "commit"),
        (Claim::Duplicate, "commit"),
    ] {
        connection.execute("begin").await.unwrap();
        assert_eq!(inbox.claim(&mut connection, &message).await.unwrap(), claim);
        connection.execute(end).await.unwrap();
    }
}

#[tokio::test]
async fn a_handler_can_be_tested_without_an_inbox() {
    let database = database().await;
    database
        .execute("create table work (message_id uuid)")
        .await;
    let id = &message("order-1").id;
    let sound = HandlerTransaction::run(&database.pool, |transaction| work(transaction, id));
    sound.await.unwrap();
    let rejected = HandlerTransaction::run(&database.pool, async |transaction| {
        work(transaction, id).await?;
        Err::<(), BoxError>(Failure::reject("no stock").into())
    });
    assert_eq!(rejected.await.unwrap_err().kind(), ErrorKind::Rejected);
    assert_eq!(database.value::<i64>("select count(*) from work").await, 1);
}

#[tokio::test]
async fn every_transaction_of_a_busy_consumer_has_the_isolation_level_of_its_inbox() {
    use inboxd::consumer::broker::{Consumer, Delivery, IdSource, MemorySource};
    let database = database().await;
    let inbox = create_tables(&database)
        .await
        .with_isolation(Isolation::Serializable);
    let message = |id: i32| Delivery::new("orders", "").with_header("id", id.to_string());
    let (source, levels) = (
        MemorySource::new((0..20).map(message)),
        std::sync::Mutex::new(Vec::new()),
    );
    let consumer = Consumer::new(
        "billing",
        inbox,
        database.pool.clone(),
        IdSource::header("id"),
    );
    let handler = async |mut transaction: HandlerTransaction, _| {
        let row = transaction.fetch_one("show transaction_isolation").await?;
        levels.lock().unwrap().push(row.get::<String, _>(0));
        anyhow::Ok(())
    };
    let limit = tokio::time::sleep(crate::support::PATIENCE);
    consumer
        .with_concurrency(1)
        .run(source, limit, handler)
        .await
        .unwrap();
    assert_eq!(levels.into_inner().unwrap(), ["serializable"; 20]);
}
