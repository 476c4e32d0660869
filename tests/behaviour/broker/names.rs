//! Two services get the same messages, as from a fanout, and use one inbox.

use inboxd::consumer::broker::MemorySource;

use super::{rules::consume, *};

async fn rows(database: &Database) -> i64 {
    database.value("select count(*) from work").await
}

fn own_pool(database: &Database) -> PgPool {
    PgPoolOptions::new().connect_lazy_with(database.options.clone())
}

#[tokio::test]
async fn a_second_name_is_refused_and_a_replica_shares_the_work() {
    let database = prepared().await;
    let [first, replica, other] = [(); 3].map(|()| own_pool(&database));
    consume(named("billing", "inbox", &first), numbered(0..60, 1), work).await;
    let source = MemorySource::new(numbered(0..100, 1));
    let error = refusal(named("mail", "inbox", &other), source.clone()).await;
    assert!(error.contains("its own inbox"), "{error}");
    assert_eq!(source.acknowledged(), 0);

    consume(
        named("billing", "inbox", &replica),
        numbered(0..100, 1),
        work,
    )
    .await;
    assert_eq!(rows(&database).await, 100);
    let own_ids = named("mail", "inbox", &other).with_own_ids();
    consume(own_ids, numbered(0..100, 1), work).await;
    database
        .execute("create table second (message_id uuid unique)")
        .await;
    consume(named("stock", "second", &other), numbered(0..100, 1), work).await;
    assert_eq!(rows(&database).await, 300);
}

#[tokio::test]
async fn a_second_name_is_refused_after_the_first_has_stopped() {
    let database = prepared().await;
    let role = format!("consumer_of_{}", database.name());
    database.execute(&format!("create role {role} login")).await;
    let run = inboxd(&database, &["init", "--consumer-roles", &role]);
    run.run().await.success();
    let start = async |name| {
        let pool = own_pool(&database.as_role(&role));
        let consumer = named(name, "inbox", &pool);
        let result = consumer
            .run(MemorySource::new([]), pending::<()>(), work)
            .await;
        pool.close().await;
        let ended = format!("select from pg_stat_activity having every(usename <> '{role}')");
        database.wait_for(&ended).await;
        result
    };
    start("billing").await.unwrap();
    let error = start("mail").await.unwrap_err().to_string();
    assert!(error.contains(r#"with the consumer "billing""#), "{error}");
    start("billing").await.unwrap();
    database.execute("delete from inboxd.consumers").await;
    start("invoices").await.unwrap();
}

#[tokio::test]
async fn of_two_names_that_start_together_exactly_one_is_accepted() {
    let database = prepared().await;
    for round in 0..10 {
        let inbox = format!("inbox{round}");
        database
            .execute(&format!("create table {inbox} (message_id uuid unique)"))
            .await;
        let pools = [(); 2].map(|()| own_pool(&database));
        let run = |name, pool| {
            named(name, &inbox, pool).run(MemorySource::new([]), pending::<()>(), work)
        };
        let (first, second) = tokio::join!(run("billing", &pools[0]), run("mail", &pools[1]));
        assert_ne!(first.is_ok(), second.is_ok(), "{first:?} {second:?}");
    }
}

#[tokio::test]
async fn each_name_processes_every_message_if_the_key_has_a_column_for_it() {
    let database = prepared().await;
    let tables =
        "create table shared (consumer text, message_id uuid, unique (consumer, message_id));
        create table other (who varchar(7), message_id uuid, unique (who, message_id))";
    database.execute(tables).await;
    let other = |name| named(name, "other", &database.pool).with_name_column("who");
    for name in ["billing", "mail", "billing"] {
        consume(
            named(name, "shared", &database.pool),
            numbered(0..100, 1),
            work,
        )
        .await;
        consume(other(name), numbered(0..100, 1), work).await;
    }
    assert_eq!(rows(&database).await, 400);
    let error = refusal(other("accounting"), MemorySource::new([])).await;
    assert!(error.contains("too long"), "{error}");
}
