//! The kind of an error decides what becomes of a message.

use inboxd::consumer::Failure;

use super::*;
use crate::support::{Server, scenario::Scenario};

#[tokio::test]
async fn an_error_names_its_cause_and_repeats_what_the_server_and_the_handler_say() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let message = message("order-1");
    let result = inbox.process(&database.pool, &message, async |_| Err::<(), _>("no stock"));
    let error = result.await.unwrap_err();
    assert_eq!(
        (error.kind(), error.disposition()),
        (ErrorKind::Handler, Disposition::Retry)
    );
    assert_eq!(error.to_string(), "the handler failed: no stock");

    let result = inbox.process(&database.pool, &message, async |mut transaction| {
        sqlx::query("insert into work values (null)")
            .execute(&mut *transaction)
            .await?;
        Ok::<_, BoxError>(())
    });
    let text = result.await.unwrap_err().to_string();
    assert!(
        text.contains("(23502); Failing row contains (null)"),
        "{text}"
    );

    database.execute("drop table work").await;
    let error = process(&inbox, &database.pool, &message).await.unwrap_err();
    assert!(error.to_string().ends_with("(42P01)"), "{error}");

    // The first call fails at its insert, and the second when it reads the columns again.
    database.execute("drop table inbox").await;
    for _ in 0..2 {
        let error = process(&inbox, &database.pool, &message).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.disposition()),
            (ErrorKind::Blocked, Disposition::Pause),
            "{error}"
        );
        let remedy = "create the inbox with `inboxd init`, or correct the name given to Inbox::new";
        assert!(error.to_string().ends_with(remedy), "{error}");
    }
}

#[tokio::test]
async fn a_missing_partition_is_distinguished_from_a_message_that_is_too_old() {
    let database = database().await;
    database
        .execute(
            "create table inbox (message_id uuid primary key, topic text)
             partition by range (message_id)",
        )
        .await;
    let inbox = Inbox::new("inbox").unwrap().partitioned_by_message_id(7);
    let [now, old]: [chrono::DateTime<chrono::Utc>; 2] = [
        database.value("select clock_timestamp()").await,
        database
            .value("select clock_timestamp() - interval '8 days'")
            .await,
    ];
    for (message, kind, disposition) in [
        (
            MessageId::from_event(now, "a"),
            ErrorKind::NoPartition,
            Disposition::Pause,
        ),
        (
            MessageId::from_event(old, "a"),
            ErrorKind::Rejected,
            Disposition::Reject,
        ),
        (
            MessageId::new("not a UUIDv7"),
            ErrorKind::Rejected,
            Disposition::Reject,
        ),
    ] {
        let error = process(&inbox, &database.pool, &Message::new(message.unwrap(), "a"))
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), error.disposition()),
            (kind, disposition),
            "{error}"
        );
    }
}

#[tokio::test]
async fn without_any_setting_good_ids_wait_for_partitions_and_only_a_range_of_ids_rejects_others() {
    let database = database().await;
    let tables = "create table by_id (message_id uuid primary key) partition by range (message_id);
        create table by_hash (message_id uuid primary key) partition by hash (message_id);
        create table audited (like by_id including all) partition by range (message_id);
        create table all_ids partition of audited default;
        create function audit() returns trigger language plpgsql
            as $$ begin insert into by_hash values (new.message_id); return new; end $$;
        create trigger audit after insert on audited for each row execute function audit()";
    database.execute(tables).await;
    let now_ms: i64 = database
        .value("select extract(epoch from now())::bigint * 1000")
        .await;
    let ulid = format!("{now_ms:012x}{}", "2".repeat(20));
    let uuidv4 = "3f2b8c1e-5d47-4a9b-8e60-7c1d2a9f4b35";
    for (table, id, kind) in [
        ("by_id", ulid.as_str(), ErrorKind::NoPartition),
        ("by_id", uuidv4, ErrorKind::Rejected),
        ("by_hash", uuidv4, ErrorKind::NoPartition),
        ("audited", uuidv4, ErrorKind::NoPartition),
    ] {
        let inbox = Inbox::new(table).unwrap();
        let error = process(&inbox, &database.pool, &message(id))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), kind, "{table} {id}: {error}");
    }
}

#[tokio::test]
async fn a_batch_that_is_split_logs_its_error_although_every_message_succeeds() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let (log, _capturing) = capture_log();
    let batch = ["a", "b", "c", "d"].map(message);
    let handler = async |_, new: Vec<usize>| {
        if new.len() > 1 {
            Err("too many")
        } else {
            Ok(())
        }
    };
    let results = inbox.process_batch(&database.pool, &batch, handler).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(logged(&log, "the handler failed: too many").len(), 1);
}

#[tokio::test]
async fn an_error_of_the_server_decides_what_becomes_of_the_message() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let trigger = "create function fail() returns trigger language plpgsql as
        $$ begin raise exception using errcode = new.topic, message = 'raised'; end $$;
        create trigger zz_fail before insert on inbox for each row execute function fail()";
    database.execute(trigger).await;
    for (code, kind, disposition) in [
        ("55P03", ErrorKind::Locked, Disposition::Retry),
        ("40P01", ErrorKind::Conflict, Disposition::Retry),
        ("53200", ErrorKind::Blocked, Disposition::Pause),
        ("53100", ErrorKind::Unavailable, Disposition::Pause),
        ("57014", ErrorKind::Unavailable, Disposition::Pause),
        ("IX002", ErrorKind::Blocked, Disposition::Pause),
        ("42501", ErrorKind::Blocked, Disposition::Pause),
        ("23502", ErrorKind::Blocked, Disposition::Pause),
        ("2200H", ErrorKind::Blocked, Disposition::Pause),
        ("XX001", ErrorKind::Blocked, Disposition::Pause),
        ("XX002", ErrorKind::Blocked, Disposition::Pause),
        ("23514", ErrorKind::NoPartition, Disposition::Pause),
        ("P0001", ErrorKind::Database, Disposition::Retry),
    ] {
        let message = Message::new(message("order-1").id, code);
        let error = process(&inbox, &database.pool, &message).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.disposition()),
            (kind, disposition),
            "{error}"
        );
        assert!(
            error.to_string().ends_with(&format!("raised ({code})")),
            "{error}"
        );
    }
}

#[derive(Debug, thiserror::Error)]
enum Own {
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    #[error(transparent)]
    Decided(#[from] Failure),
}

fn wrappers<E: std::error::Error + Into<Own> + Send + Sync + 'static>() -> [fn(E) -> BoxError; 5] {
    [
        |error| Box::new(error),
        |error| anyhow::Error::new(error).into(),
        |error| anyhow::Error::new(error).context("booking").into(),
        |error| Box::<Own>::new(error.into()),
        |error| anyhow::Error::new::<Own>(error.into()).into(),
    ]
}

#[tokio::test]
async fn a_cause_is_recognised_however_the_handler_wraps_it() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let message = message("order-1");
    for (statement, kind) in [
        (
            "do $$ begin raise deadlock_detected; end $$",
            ErrorKind::Conflict,
        ),
        (
            "select pg_terminate_backend(pg_backend_pid())",
            ErrorKind::Unavailable,
        ),
        (
            "do $$ begin raise disk_full; end $$",
            ErrorKind::Unavailable,
        ),
        (
            "do $$ begin raise query_canceled; end $$",
            ErrorKind::Blocked,
        ),
        ("select missing()", ErrorKind::Blocked),
        (
            "do $$ begin raise insufficient_privilege; end $$",
            ErrorKind::Handler,
        ),
        ("select to_tsquery('a b')", ErrorKind::Handler),
        (
            "do $$ begin raise check_violation; end $$",
            ErrorKind::Handler,
        ),
        ("select 1 / 0", ErrorKind::Handler),
    ] {
        for wrap in wrappers() {
            let result = inbox.process(&database.pool, &message, async |mut transaction| {
                sqlx::raw_sql(statement)
                    .execute(&mut *transaction)
                    .await
                    .map_err(wrap)
            });
            assert_eq!(result.await.unwrap_err().kind(), kind, "{statement}");
        }
    }
    for wrap in wrappers() {
        let too_many = async |mut transaction: HandlerTransaction| {
            let query = (0..80_000).fold(sqlx::query("select"), |query, n| query.bind(n));
            query.execute(&mut *transaction).await.map_err(wrap)
        };
        let result = inbox.process(&database.pool, &message, too_many).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Handler);
        for error in [
            || sqlx::Error::PoolTimedOut,
            || std::io::Error::other("reset").into(),
        ] {
            let away = async |_| Err::<(), _>(wrap(error()));
            let result = inbox.process(&database.pool, &message, away).await;
            assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
        }
    }
    for wrap in wrappers() {
        let reject = async |_| Err::<(), _>(wrap(Failure::reject("no stock")));
        let error = inbox
            .process(&database.pool, &message, reject)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Rejected);
        assert_eq!(error.to_string().matches("no stock").count(), 1, "{error}");
    }
}

#[tokio::test]
async fn a_handler_that_rejects_on_every_error_rejects_no_message_during_an_outage() {
    let database = database().await;
    let tables = "create table inbox (message_id text unique);
        create table ledger (month int) partition by list (month)";
    database.execute(tables).await;
    let (inbox, message) = (Inbox::new("inbox").unwrap(), message("order-1"));
    for (statement, disposition) in [
        ("raise disk_full", Disposition::Pause),
        ("raise read_only_sql_transaction", Disposition::Pause),
        ("perform from missing", Disposition::Pause),
        ("insert into ledger values (1)", Disposition::Pause),
        ("raise lock_not_available", Disposition::Retry),
        (
            "raise idle_in_transaction_session_timeout",
            Disposition::Retry,
        ),
        ("perform 1 / 0", Disposition::Reject),
    ] {
        let result = inbox.process(&database.pool, &message, async |mut transaction| {
            let block = sqlx::AssertSqlSafe(format!("do $$ begin {statement}; end $$"));
            let result = sqlx::raw_sql(block).execute(&mut *transaction).await;
            result.map_err(Failure::reject)
        });
        let error = result.await.unwrap_err();
        assert_eq!(error.disposition(), disposition, "{statement}: {error}");
    }
}

#[tokio::test]
async fn a_query_of_the_handler_that_fails_with_the_error_of_the_library_is_still_its_own() {
    async fn helper(connection: &mut sqlx::PgConnection, query: &'static str) -> Result<(), Error> {
        sqlx::query(query).fetch_one(connection).await?;
        Ok(())
    }

    let database = database().await;
    let (inbox, message) = (create_tables(&database).await, message("order-1"));
    for (query, kind) in [
        ("select where false", ErrorKind::Handler),
        ("select 1 / 0", ErrorKind::Handler),
        ("insert into work values (null)", ErrorKind::Handler),
        ("select from missing", ErrorKind::Blocked),
    ] {
        let handler =
            async |mut transaction: HandlerTransaction| helper(&mut transaction, query).await;
        let result = inbox.process(&database.pool, &message, handler).await;
        let error = result.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        let text = error.to_string();
        let summary = text.split(':').next().unwrap();
        assert_eq!(text.matches(summary).count(), 1, "{text}");
    }
}

#[tokio::test]
async fn a_report_of_the_whole_chain_has_the_error_of_the_database_once() {
    let database = database().await;
    let (inbox, message) = (create_tables(&database).await, message("order-1"));
    let result = inbox.process(&database.pool, &message, async |mut transaction| {
        let result = sqlx::query("select missing()")
            .execute(&mut *transaction)
            .await;
        result.map_err(|error| anyhow::Error::new(Failure::retry(error)).context("booking"))
    });
    let error = result.await.unwrap_err();
    let report = format!("{:#}", anyhow::Error::new(error.clone()));
    assert_eq!(report.matches("does not exist").count(), 1, "{report}");

    // A fault of the handler's second pool is not the message's.
    let no_tls = async |_| Err::<(), _>(anyhow::Error::new(sqlx::Error::Tls("expired".into())));
    let result = inbox.process(&database.pool, &message, no_tls).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Blocked);

    // The library's own error keeps its kind when a handler passes it on.
    let nested = async |_| Err::<(), _>(anyhow::Error::new(error.clone()));
    let result = inbox.process(&database.pool, &message, nested).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Blocked);
}

#[tokio::test]
async fn a_constraint_that_fails_at_commit_is_named_and_the_handler_is_not_blamed() {
    let database = database().await;
    let (inbox, message) = (create_tables(&database).await, message("order-1"));
    let table = "create table late (id int unique initially deferred); insert into late values (1)";
    database.execute(table).await;
    let result = inbox.process(&database.pool, &message, async |mut transaction| {
        sqlx::query("insert into late values (1)")
            .execute(&mut *transaction)
            .await
    });
    let text = result.await.unwrap_err().to_string();
    assert!(
        text.contains("late_id_key") && !text.contains("handler"),
        "{text}"
    );
}

#[tokio::test]
async fn a_lost_connection_is_distinguished_from_an_io_error_of_the_handler() {
    let direct = database().await;
    let inbox = create_tables(&direct).await;
    let proxy = Proxy::start(direct.options.get_port()).await;
    let pool = Database::on_port(proxy.port, direct.name()).pool;
    let message = message("order-1");
    let own = async |_| Err::<(), _>(std::io::Error::other("the mail server"));
    let error = inbox.process(&pool, &message, own).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Handler);
    let result = inbox.process(&pool, &message, async |mut transaction| {
        proxy.cut();
        anyhow::Ok(sqlx::query("select").execute(&mut *transaction).await?)
    });
    assert_eq!(result.await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn an_expired_or_poisonous_message_fails_alone_in_its_batch() {
    let database = database().await;
    inboxd(&database, &["init", "--partition-by", "message_id"])
        .run()
        .await
        .success();
    let inbox = Inbox::new("inbox").unwrap().partitioned_by_message_id(7);
    let now: chrono::DateTime<chrono::Utc> = database.value("select now()").await;
    let batch = [(0, "a"), (30, "b"), (0, "c"), (0, "poison"), (0, "e")].map(|(days, name)| {
        let id = MessageId::from_event(now - chrono::TimeDelta::days(days), name);
        Message::new(id.unwrap(), "orders")
    });
    let handler = async |_, new: Vec<usize>| if new.contains(&3) { Err("no") } else { Ok(()) };
    let results = inbox.process_batch(&database.pool, &batch, handler).await;
    let kinds: Vec<_> = results
        .iter()
        .map(|result| result.as_ref().err().map(Error::kind))
        .collect();
    assert_eq!(
        kinds,
        [
            None,
            Some(ErrorKind::Rejected),
            None,
            Some(ErrorKind::Handler),
            None
        ]
    );
    assert_eq!(database.value::<i64>("select count(*) from inbox").await, 3);
}

/// The kind of each message's error, or `None` if it was processed.
async fn errors_of_batch(database: &Database, ids: &[&str]) -> Vec<Option<ErrorKind>> {
    let inbox = Inbox::new("inbox").unwrap();
    let batch: Vec<_> = ids.iter().copied().map(message).collect();
    let results = inbox.process_batch(&database.pool, &batch, async |_, _| anyhow::Ok(()));
    let kind = |result: Result<_, Error>| result.err().map(|error| error.kind());
    results.await.into_iter().map(kind).collect()
}

#[tokio::test]
async fn an_overflow_in_the_inbox_rejects_a_message_only_for_its_own_value() {
    let database = database().await;
    let table = "create sequence numbers start 3000000000;
        create table inbox (message_id int unique, number int default nextval('numbers'))";
    database.execute(table).await;
    for (id, kind) in [
        ("1", ErrorKind::Blocked),
        ("3000000000", ErrorKind::Rejected),
    ] {
        assert_eq!(errors_of_batch(&database, &[id]).await, [Some(kind)]);
    }
}

#[tokio::test]
async fn a_message_that_a_policy_of_the_inbox_refuses_waits_alone() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id text unique);
        alter table inbox enable row level security, force row level security;
        create policy some_ids on inbox using (message_id <> 'b')";
    scenario.app.execute(table).await;
    let errors = errors_of_batch(&scenario.app, &["a", "b", "c"]).await;
    assert_eq!(errors, [None, Some(ErrorKind::Blocked), None]);
}

#[tokio::test]
async fn messages_wait_while_the_inbox_has_a_rule() {
    let database = database().await;
    let table = "create table inbox (message_id text unique);
        create rule ignored as on update to inbox do instead nothing";
    database.execute(table).await;
    let errors = errors_of_batch(&database, &["a"]).await;
    assert_eq!(errors, [Some(ErrorKind::Blocked)]);
}

#[tokio::test]
async fn messages_wait_while_the_server_prevents_a_wraparound() {
    let scenario = Scenario::on(Server::start(&[("autovacuum", "off")])).await;
    let admin = &scenario.admin;
    admin
        .execute("create table inbox (message_id text unique)")
        .await;
    // This makes a database look almost 2^31 transactions old, and the vacuum below notices it.
    let age = "update pg_database set datfrozenxid = (2 ^ 31 + 1e6)::bigint::text::xid
        where datname = 'template1'";
    admin.execute(age).await;
    // The lock keeps autovacuum from correcting that.
    let mut lock = admin.connect().await;
    let rename = "begin; alter database template1 rename to locked";
    sqlx::raw_sql(rename).execute(&mut lock).await.unwrap();
    admin.execute("vacuum freeze").await;
    let errors = errors_of_batch(admin, &["a"]).await;
    assert_eq!(errors, [Some(ErrorKind::Blocked)]);
}
