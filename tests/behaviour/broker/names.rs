//! Two services get the same messages, as from a fanout, and use one inbox.

use inboxd::consumer::{Error, broker::MemorySource};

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
    database
        .execute("create table second (message_id uuid unique)")
        .await;
    consume(named("stock", "second", &other), numbered(0..100, 1), work).await;
    assert_eq!(rows(&database).await, 200);
}

/// Creates a role that may only insert into the inbox, and connects as it.
async fn with_own_role(database: &Database, name: &str) -> Database {
    let role = format!("{name}_of_{}", database.name());
    let create = format!("create role {role} login; grant insert on inbox to {role}");
    database.execute(&create).await;
    database.as_role(&role)
}

async fn start_and_stop(name: &str, database: &Database) -> Result<(), Error> {
    let consumer = named(name, "inbox", &database.pool);
    let source = MemorySource::new([]);
    consumer.run(source, pending::<()>(), work).await
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_with_a_role_of_its_own_keeps_an_adopted_table_while_it_restarts() {
    let database = database().await;
    database
        .execute("create table inbox (message_id uuid primary key)")
        .await;
    let billing = with_own_role(&database, "billing").await;
    let mail = with_own_role(&database, "mail").await;

    // The consumer runs since before the adoption, when there was no place for its name.
    let consumer = named("billing", "inbox", &billing.pool).as_only_consumer();
    let health = consumer.health();
    let adopt = async {
        working(&health).await;
        let arguments = [
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--watch",
            "0s",
            "--retention",
            "7d",
        ];
        inboxd(&database, &arguments).run().await.success();
        database.wait_for("select from inboxd.consumers").await;
    };
    let run = consumer.run(health::trickle(Vec::new()), adopt, work);
    run.await.unwrap();

    let error = start_and_stop("mail", &mail).await.unwrap_err().to_string();
    assert!(error.contains(r#"with the consumer "billing""#), "{error}");
    start_and_stop("billing", &billing).await.unwrap();
    database.execute("delete from inboxd.consumers").await;
    start_and_stop("invoices", &billing).await.unwrap();
}

#[tokio::test]
async fn only_a_role_that_may_insert_into_the_inbox_can_register_a_name() {
    let database = prepared().await;
    let role = format!("stranger_of_{}", database.name());
    database.execute(&format!("create role {role} login")).await;
    let register = "select inboxd.register_consumer('inbox', 'stranger')";

    let logged_in = database.as_role(&role).psql(register).await;
    let with_set_role = database.psql(&format!("set role {role}; {register}")).await;
    for result in [logged_in, with_set_role] {
        assert!(result.unwrap_err().contains("may not insert"));
    }
}

#[tokio::test]
async fn a_consumer_that_may_not_register_is_refused_until_a_run_grants_that_again() {
    let database = prepared().await;
    let billing = with_own_role(&database, "billing").await;
    for revoke in [
        "revoke usage on schema inboxd from public",
        "revoke execute on function inboxd.register_consumer from public",
    ] {
        database.execute(revoke).await;
        let error = start_and_stop("billing", &billing).await.unwrap_err();
        assert!(error.to_string().contains("`inboxd run`"), "{error}");

        inboxd(&database, &["run"]).run().await.success();
        start_and_stop("billing", &billing).await.unwrap();
    }
}

#[tokio::test]
async fn without_the_control_schema_a_consumer_starts_only_if_it_needs_no_check() {
    let database = database().await;
    let tables = "create table inbox (message_id uuid primary key);
        create table shared (consumer text, message_id uuid, unique (consumer, message_id));
        create table work (id text, key bytea, attempt int)";
    database.execute(tables).await;
    let only = named("billing", "inbox", &database.pool).as_only_consumer();
    consume(only, numbered(0..20, 1), work).await;

    let source = MemorySource::new(numbered(0..20, 1));
    let error = refusal(named("mail", "inbox", &database.pool), source.clone()).await;
    for remedy in ["as_only_consumer", "column `consumer`", "`inboxd adopt`"] {
        assert!(error.contains(remedy), "{error}");
    }
    assert_eq!(source.acknowledged(), 0);

    let with_name_in_key = named("mail", "shared", &database.pool);
    consume(with_name_in_key, numbered(0..20, 1), work).await;
    assert_eq!(rows(&database).await, 40);
}

#[tokio::test]
async fn a_consumer_that_claims_to_be_the_only_one_is_still_checked_where_that_is_possible() {
    let database = prepared().await;
    start_and_stop("billing", &database).await.unwrap();

    let mistaken = named("mail", "inbox", &database.pool).as_only_consumer();
    let error = refusal(mistaken, MemorySource::new([])).await;
    assert!(error.contains(r#"with the consumer "billing""#), "{error}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_running_consumer_continues_if_its_name_can_no_longer_be_checked() {
    let database = prepared().await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPool::connect_lazy_with(database.options.clone().port(proxy.port));
    let consumer = consumer(&pool);
    let health = consumer.health();
    let script = async {
        working(&health).await;
        let remove = "drop function inboxd.register_consumer";
        database.execute(remove).await;
        proxy.expect("register_consumer");
        let is_checked = async || proxy.has_seen_expected().then_some(());
        eventually("the next check", is_checked).await;
        never_pauses(&health, Duration::from_secs(3)).await;
    };
    let run = consumer.run(health::trickle(Vec::new()), script, work);
    run.await.unwrap();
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
