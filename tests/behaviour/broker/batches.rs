//! The rules for a handler of whole batches.

use std::{
    panic::resume_unwind,
    sync::{
        Mutex, Once,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use inboxd::consumer::broker::MemorySource;
use sqlx::Executor;

use super::*;

/// What has happened in a run.
struct Run {
    calls: Vec<Call>,
    /// The ids of the dead letters.
    dead: Vec<String>,
}

struct Call {
    ids: Vec<usize>,
    at: Instant,
}

impl Run {
    fn sizes(&self) -> Vec<usize> {
        self.calls.iter().map(|call| call.ids.len()).collect()
    }
}

/// Consumes all messages in batches of 100. The handler records its work, and then calls `finish`.
async fn consume(
    consumer: Consumer,
    messages: Vec<RawDelivery>,
    finish: impl AsyncFn(HandlerTransaction, Vec<Delivery>) -> anyhow::Result<()>,
) -> Run {
    let (count, source) = (messages.len(), MemorySource::new(messages));
    let calls = Mutex::new(Vec::new());
    let handler = async |mut transaction, batch: Vec<Delivery>| {
        let number = |delivery: &Delivery| delivery.id.as_str().parse().unwrap();
        calls.lock().unwrap().push(Call {
            ids: batch.iter().map(number).collect(),
            at: Instant::now(),
        });
        record_batch(&mut transaction, &batch).await?;
        finish(transaction, batch).await
    };
    let consumer = consumer.ordered_by(key).with_batches(100, PATIENCE);
    let run = consumer.run_batches(source.clone(), pending::<()>(), handler);
    timeout(PATIENCE, run).await.unwrap().unwrap();

    assert_eq!(source.acknowledged(), count);
    let id = |letter: &RawDelivery| letter.header(ID_HEADER).unwrap().to_owned();
    Run {
        calls: calls.into_inner().unwrap(),
        dead: source.dead_letters().iter().map(id).collect(),
    }
}

fn contains(batch: &[Delivery], id: &str) -> bool {
    batch.iter().any(|delivery| delivery.id == id)
}

#[tokio::test]
async fn the_handler_gets_each_new_message_once_and_in_order_and_never_an_empty_batch() {
    let database = prepared().await;
    let calls_for = async |messages| {
        let run = consume(consumer(&database.pool), messages, async |_, _| Ok(())).await;
        Vec::from_iter(run.calls.into_iter().map(|call| call.ids))
    };

    assert_eq!(calls_for(numbered(2..5, 2)).await, [[2, 3, 4]]);
    let twice = [numbered(0..8, 2), numbered(0..8, 2)].concat();
    assert_eq!(calls_for(twice.clone()).await, [[0, 1, 5, 6, 7]]);
    assert!(calls_for(twice).await.is_empty());
    assert_eq!(database.value::<i64>("select count(*) from work").await, 8);
}

#[tokio::test]
async fn one_bad_message_in_a_hundred_is_the_only_dead_letter_and_uses_attempts_only_alone() {
    let database = prepared().await;
    for (fault, expected_calls_alone) in [
        ("fails", 3..=3),
        ("rejects", 1..=1),
        ("panics", 3..=3),
        ("ignores an error", 3..=3),
        // Up to 8 lost connections use up no attempt.
        ("ends its session", 4..=11),
    ] {
        let finish = async |mut transaction: HandlerTransaction, batch: Vec<Delivery>| {
            match fault {
                _ if !contains(&batch, "37") => {}
                "fails" => anyhow::bail!("a failure"),
                "rejects" => return Err(Failure::reject("malformed").into()),
                "panics" => resume_unwind(Box::new("a panic without a backtrace")),
                "ignores an error" => drop(transaction.execute("select 1 / 0").await),
                _ => {
                    let crash = "select pg_terminate_backend(pg_backend_pid())";
                    transaction.execute(crash).await?;
                }
            }
            Ok(())
        };
        let consumer = consumer(&database.pool).with_attempts(3);
        let run = consume(consumer, numbered(0..100, 7), finish).await;

        assert_eq!(run.dead, ["37"], "{fault}");
        assert_worked_once_in_order(&database, 99).await;
        let attempts: i32 = database.value("select max(attempt) from work").await;
        assert_eq!(attempts, 1, "{fault}");
        let alone = run.calls.iter().filter(|call| call.ids == [37]).count();
        assert!(expected_calls_alone.contains(&alone), "{fault}: {alone}");
        let sizes = run.sizes();
        assert!(sizes[0] == 100 && sizes.len() < 50, "{fault}: {sizes:?}");
        database
            .execute("delete from inbox; delete from work")
            .await;
    }
}

#[tokio::test]
async fn a_postponed_batch_waits_whole_and_if_that_recurs_both_halves_wait() {
    let database = prepared().await;
    let delay = Duration::from_millis(400);
    let calls = AtomicUsize::new(0);
    let finish = async |_, _| match calls.fetch_add(1, Ordering::SeqCst) {
        0 | 1 => Err(Failure::retry_after(delay, "not yet").into()),
        _ => Ok(()),
    };
    let consumer = consumer(&database.pool).with_attempts(1);
    let run = consume(consumer, numbered(0..100, 100), finish).await;

    assert_eq!(run.sizes(), [100, 100, 50, 50]);
    for (earlier, later) in [(0, 1), (1, 2), (1, 3)] {
        assert!(run.calls[later].at - run.calls[earlier].at >= delay);
    }
    assert_worked_once_in_order(&database, 100).await;
}

#[tokio::test]
async fn a_message_that_keeps_postponing_its_batch_holds_up_only_its_own_key_in_the_end() {
    let database = prepared().await;
    let finish = async |_, batch: Vec<Delivery>| {
        // Six later messages have the key of message 37.
        let committed: i64 = database.value("select count(*) from work").await;
        if contains(&batch, "37") && committed < 93 {
            return Err(Failure::retry_after(Duration::from_millis(20), "not yet").into());
        }
        Ok(())
    };
    let consumer = consumer(&database.pool)
        .with_attempts(1)
        .with_concurrency(1);
    consume(consumer, numbered(0..100, 10), finish).await;
    assert_worked_once_in_order(&database, 100).await;
}

#[tokio::test]
async fn a_batch_stays_whole_through_an_outage_of_the_database() {
    let database = prepared().await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPoolOptions::new()
        .acquire_timeout(Duration::from_millis(500))
        .connect_lazy_with(database.options.clone().port(proxy.port));
    let consumer = consumer(&pool).with_attempts(1);
    let (health, once) = (consumer.health(), Once::new());
    let finish = async |mut transaction: HandlerTransaction, _| {
        once.call_once(|| proxy.cut());
        transaction.execute("select").await?;
        Ok(())
    };
    let restore = async {
        eventually("the outage", async || once.is_completed().then_some(())).await;
        paused(&health, "not available").await;
        proxy.restore();
    };

    let (run, ()) = tokio::join!(consume(consumer, numbered(0..100, 7), finish), restore);
    assert_eq!(run.sizes(), [100, 100]);
    assert_worked_once_in_order(&database, 100).await;
}

#[tokio::test]
async fn if_every_batch_fails_the_consumer_pauses_and_dead_letters_nothing() {
    let database = prepared().await;
    let consumer = consumer(&database.pool);
    let (health, repaired) = (consumer.health(), CancellationToken::new());
    let finish = async |_, _| {
        anyhow::ensure!(repaired.is_cancelled(), "a broken deployment");
        Ok(())
    };
    let repair = async {
        paused(&health, "a broken deployment").await;
        repaired.cancel();
    };

    tokio::join!(consume(consumer, numbered(0..30, 30), finish), repair);
    assert_worked_once_in_order(&database, 30).await;
}

#[tokio::test]
async fn a_handler_that_gives_up_by_attempt_loses_no_neighbour_of_a_postponed_message() {
    let database = prepared().await;
    let finish = async |_, batch: Vec<Delivery>| {
        if batch.iter().any(|delivery| delivery.attempt > 5) {
            return Err(Failure::reject("too many attempts").into());
        }
        if contains(&batch, "37") {
            return Err(Failure::retry_after(Duration::from_millis(10), "not yet").into());
        }
        Ok(())
    };
    let run = consume(consumer(&database.pool), numbered(0..100, 100), finish).await;

    assert_eq!(run.dead, ["37"]);
    assert_eq!(run.calls.iter().filter(|call| call.ids == [37]).count(), 6);
    assert_worked_once_in_order(&database, 99).await;
    let attempts: i32 = database.value("select max(attempt) from work").await;
    assert_eq!(attempts, 1);
}

#[tokio::test]
async fn in_an_outage_of_a_dependency_each_message_waits_as_requested_and_none_is_lost() {
    let database = prepared().await;
    let (delay, calls) = (Duration::from_millis(50), AtomicUsize::new(0));
    let finish = async |_, _| {
        // By then, the messages have been postponed alone several times.
        if calls.fetch_add(1, Ordering::SeqCst) < 100 {
            return Err(Failure::retry_after(delay, "503").into());
        }
        Ok(())
    };
    let consumer = consumer(&database.pool).with_attempts(1);
    let run = consume(consumer, numbered(0..20, 20), finish).await;

    assert_eq!(run.dead, [""; 0]);
    assert_worked_once_in_order(&database, 20).await;
    for id in 0..20 {
        let calls = Vec::from_iter(run.calls.iter().filter(|call| call.ids.contains(&id)));
        assert!(
            calls
                .windows(2)
                .all(|pair| pair[1].at - pair[0].at >= delay)
        );
    }
}

#[tokio::test]
async fn a_batch_that_fails_only_as_a_batch_gives_one_warning_with_its_error_and_a_count() {
    let database = prepared().await;
    database
        .execute("create table totals (key int primary key)")
        .await;
    let upsert = "insert into totals values (1), (1) on conflict (key) do update set key = 1";
    for (statement, reason, error) in [
        (upsert, "handler", "cannot affect row a second time"),
        ("select from missing", "blocked", "42P01"),
        (
            "do $$ begin raise deadlock_detected; end $$",
            "conflict",
            "40P01",
        ),
        (
            "do $$ begin raise lock_not_available; end $$",
            "locked",
            "55P03",
        ),
        (
            "do $$ begin raise disk_full; end $$",
            "unavailable",
            "53100",
        ),
    ] {
        let (log, _capturing) = capture_log();
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let finish = async |mut transaction: HandlerTransaction, batch: Vec<Delivery>| {
            if batch.len() > 1 {
                transaction.execute(statement).await?;
            }
            Ok(())
        };
        let run = consume(consumer(&database.pool), numbered(0..4, 1), finish).await;

        assert_eq!(run.dead, [""; 0]);
        let warnings = logged(&log, "retried in smaller parts");
        assert_eq!(warnings.len(), 1, "{reason}: {warnings:?}");
        assert!(
            warnings[0].contains("WARN") && warnings[0].contains(error),
            "{warnings:?}"
        );
        let series = format!(r#"batch_splits_total{{inbox="public.inbox",reason="{reason}"}} 3"#);
        let metrics = recorder.handle().render();
        assert!(metrics.contains(&series), "{metrics}");
        database.execute("delete from inbox").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_that_hangs_is_halved_with_a_warning_and_the_server_ends_its_statement() {
    let database = prepared().await;
    for hangs_in_sql in [false, true] {
        let (log, _capturing) = capture_log();
        let hang_if_whole = async |mut transaction: HandlerTransaction, batch: Vec<Delivery>| {
            if batch.len() == 100 && hangs_in_sql {
                transaction.execute("select pg_sleep(600)").await?;
            } else if batch.len() == 100 {
                pending::<()>().await;
            }
            Ok(())
        };
        let consumer = consumer(&database.pool).with_timeout(Duration::from_secs(3));
        let run = consume(consumer, numbered(0..100, 1), hang_if_whole).await;

        assert_eq!(run.sizes(), [100, 50, 50]);
        assert_worked_once_in_order(&database, 100).await;
        let warnings = logged(&log, "retried in smaller parts");
        let error = "the handler was too slow: the transaction exceeded its time limit of 3s";
        assert!(warnings[0].contains(error), "{warnings:?}");
        database
            .execute("delete from inbox; delete from work")
            .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_whose_claim_keeps_taking_too_long_is_halved() {
    let database = database().await;
    // With this type of key, each message has a statement of its own, which ends within its limit.
    let tables = "create table inbox (message_id numeric primary key);
        create table work (step serial, id text, key bytea, attempt int);
        create function delay() returns trigger language plpgsql
            as $$ begin perform pg_sleep(0.55); return new; end $$;
        create trigger delay before insert on inbox for each row execute function delay()";
    database.execute(tables).await;

    let consumer = consumer(&database.pool)
        .as_only_consumer()
        .with_timeout(Duration::from_secs(2));
    let run = consume(consumer, numbered(0..4, 1), async |_, _| Ok(())).await;
    assert_eq!(run.dead, [""; 0]);
    assert_worked_once_in_order(&database, 4).await;
}
