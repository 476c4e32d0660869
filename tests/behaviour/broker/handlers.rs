//! Handlers that use savepoints, ignore errors, cancel calls or end their transaction. Each message
//! must be done exactly once, or be a dead letter with no work.

use std::sync::atomic::{AtomicUsize, Ordering};

use fastrand::Rng;
use futures_util::FutureExt;
use inboxd::consumer::{Isolation, Message, MessageId, broker::MemorySource};
use sqlx::{Connection, Executor, PgConnection, PgTransaction};

use self::{Act::*, Savepoint::*};
use super::{rules::consume, *};
use crate::support::seed;

const BATCH: usize = 20;
const ATTEMPTS: u32 = 2;

/// The ways in which the library calls a handler.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Run,
    BatchedRun,
    RunBatches,
    Process,
}

const WAYS: [Way; 4] = [Way::Run, Way::BatchedRun, Way::RunBatches, Way::Process];

/// How a handler begins a savepoint.
#[derive(Debug, Clone, Copy)]
enum Savepoint {
    OnTransaction,
    /// As a function does that takes a `&mut PgConnection`.
    OnConnection,
}

/// One thing that a handler does. A *step* is a statement in a savepoint.
#[derive(Debug, Clone, Copy)]
enum Act {
    Work,
    WorkInStep(Savepoint),
    /// Sends a statement, and returns its error.
    Sql(&'static str),
    Fail,
    // The handler ignores the errors of the following acts.
    OptionalStep(Savepoint),
    FailedStep(Savepoint),
    FailedStatement,
    CancelledStatement,
    CancelledBegin(Savepoint),
    CancelledCommit(Savepoint),
    /// Cancels a `begin` inside a savepoint, and continues in that savepoint.
    CancelledInnerBegin,
}

async fn begin(
    transaction: &mut HandlerTransaction,
    savepoint: Savepoint,
) -> sqlx::Result<PgTransaction<'_>> {
    match savepoint {
        OnTransaction => transaction.begin().await,
        OnConnection => PgConnection::begin(transaction).await,
    }
}

async fn step(
    transaction: &mut HandlerTransaction,
    savepoint: Savepoint,
    statement: &str,
) -> sqlx::Result<()> {
    let mut savepoint = begin(transaction, savepoint).await?;
    savepoint.execute(sqlx::AssertSqlSafe(statement)).await?;
    savepoint.commit().await
}

/// What the handler does for one message.
#[derive(Debug)]
struct Script {
    acts: Vec<Act>,
    /// After this many calls, the handler only does its work.
    faulty_calls: usize,
    calls: AtomicUsize,
}

impl Script {
    fn always(acts: &[Act]) -> Self {
        Self {
            acts: acts.to_vec(),
            faulty_calls: usize::MAX,
            calls: AtomicUsize::new(0),
        }
    }

    /// The column `attempt` is null for the work, and numbers the optional steps.
    async fn play(&self, transaction: &mut HandlerTransaction, id: usize) -> anyhow::Result<()> {
        let is_faulty = self.calls.fetch_add(1, Ordering::Relaxed) < self.faulty_calls;
        let acts = if is_faulty { &self.acts[..] } else { &[Work] };
        let work = format!("insert into work (id) values ({id})");
        for (number, act) in acts.iter().copied().enumerate() {
            let optional = format!("insert into work (id, attempt) values ({id}, {number})");
            match act {
                Work => _ = transaction.execute(sqlx::AssertSqlSafe(&*work)).await?,
                WorkInStep(savepoint) => step(transaction, savepoint, &work).await?,
                Sql(statement) => _ = transaction.execute(statement).await?,
                Fail => anyhow::bail!("the script fails"),
                OptionalStep(savepoint) => _ = step(transaction, savepoint, &optional).await,
                FailedStep(savepoint) => _ = step(transaction, savepoint, "select 1 / 0").await,
                FailedStatement => _ = transaction.execute("select 1 / 0").await,
                CancelledStatement => _ = transaction.execute("select 1 / 0").now_or_never(),
                CancelledBegin(savepoint) => _ = begin(transaction, savepoint).now_or_never(),
                CancelledCommit(savepoint) => {
                    if let Ok(savepoint) = begin(transaction, savepoint).await {
                        savepoint.commit().now_or_never();
                    }
                }
                CancelledInnerBegin => {
                    if let Ok(mut outer) = transaction.begin().await {
                        outer.begin().now_or_never();
                        _ = outer.execute(sqlx::AssertSqlSafe(optional)).await;
                        _ = outer.commit().await;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Processes one message for each script. Returns the ids and the reasons of the dead letters.
async fn deliver(
    pool: &PgPool,
    inbox: Inbox,
    way: Way,
    scripts: &[Script],
) -> Vec<(usize, String)> {
    let play_all = async |mut transaction: HandlerTransaction, ids: Vec<usize>| {
        for id in ids {
            scripts[id].play(&mut transaction, id).await?;
        }
        anyhow::Ok(())
    };
    if way == Way::Process {
        let mut dead = Vec::new();
        for id in 0..scripts.len() {
            let message = Message::new(MessageId::new(id.to_string()).unwrap(), QUEUE);
            let process = || inbox.process(pool, &message, |it| play_all(it, vec![id]));
            if process().await.is_err() {
                dead.extend(process().await.err().map(|error| (id, error.to_string())));
            }
        }
        return dead;
    }

    let id_of = |delivery: &Delivery| delivery.id.as_str().parse().unwrap();
    let source = MemorySource::new(numbered(0..scripts.len(), 1));
    let consumer = consumer_of("billing", inbox, pool)
        .with_attempts(ATTEMPTS)
        .with_pause_threshold(None)
        .with_batches(if way == Way::Run { 1 } else { BATCH }, PATIENCE);
    let limit = tokio::time::sleep(PATIENCE);
    let result = if way == Way::RunBatches {
        let handler = |it, batch: Vec<_>| play_all(it, batch.iter().map(id_of).collect());
        consumer.run_batches(source.clone(), limit, handler).await
    } else {
        let handler = |it, delivery| play_all(it, vec![id_of(&delivery)]);
        consumer.run(source.clone(), limit, handler).await
    };
    result.unwrap();
    assert_eq!(source.acknowledged(), scripts.len(), "{way:?}");
    let describe = |letter: &RawDelivery| {
        let [id, reason] = [ID_HEADER, REASON_HEADER].map(|name| letter.header(name).unwrap());
        (id.parse().unwrap(), reason.to_owned())
    };
    source.dead_letters().iter().map(describe).collect()
}

/// Delivers the messages to an empty inbox, and checks their work. Returns the dead letters.
async fn assert_once_or_dead(
    database: &Database,
    inbox: Inbox,
    way: Way,
    scripts: &[Script],
) -> Vec<(usize, String)> {
    database
        .execute("delete from inbox; delete from work")
        .await;
    // The proxy shares this thread, so no answer arrives before a call has been cancelled.
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPool::connect_lazy_with(database.options.clone().port(proxy.port));
    let mut dead = deliver(&pool, inbox, way, scripts).await;
    pool.close().await;
    dead.sort();

    let rows = sqlx::query_as("select id::int, attempt, count(*) from work group by 1, 2");
    let rows: Vec<(i32, Option<i32>, i64)> = rows.fetch_all(&database.pool).await.unwrap();
    for (id, script) in scripts.iter().enumerate() {
        let rows: Vec<_> = rows.iter().filter(|row| row.0 == id as i32).collect();
        let is_right = if dead.iter().any(|letter| letter.0 == id) {
            rows.is_empty()
        } else {
            rows.iter().any(|row| row.1.is_none()) && rows.iter().all(|row| row.2 == 1)
        };
        assert!(is_right, "{way:?}, {id}: {script:?} has {rows:?}; {dead:?}");
    }
    dead
}

/// Plays a batch in which all handlers but the odd ones do their work in a step. Checks that
/// exactly the messages in `expected` become dead letters, with reasons that contain those texts.
async fn assert_dead(ways: &[Way], odd: &[(usize, &[Act])], expected: &[(usize, &str)]) {
    let database = prepared().await;
    for way in ways {
        let script = |id| match odd.iter().find(|odd| odd.0 == id) {
            Some((_, acts)) => Script::always(acts),
            None => Script::always(&[WorkInStep(OnConnection)]),
        };
        let scripts: Vec<_> = (0..BATCH).map(script).collect();
        let dead = assert_once_or_dead(&database, inbox("inbox"), *way, &scripts).await;
        assert_eq!(dead.len(), expected.len(), "{way:?}: {dead:?}");
        for ((id, reason), (expected_id, text)) in dead.iter().zip(expected) {
            let is_expected = id == expected_id && reason.contains(text);
            assert!(is_expected, "{way:?}: {dead:?}");
        }
    }
}

const ENDED: &str = "must not end its transaction";

#[tokio::test]
async fn an_ignored_error_before_the_next_savepoint_fails_only_its_own_message() {
    let next = [&[OptionalStep(OnConnection); 5][..], &[Work]].concat();
    let odd = [(9, &[Work, FailedStatement][..]), (10, &next)];
    assert_dead(&WAYS, &odd, &[(9, "must return any SQL error")]).await;
}

#[tokio::test]
async fn a_handler_that_continues_after_a_cancelled_begin_commits_nothing() {
    let begins = [OnTransaction, OnConnection].map(CancelledBegin);
    for begin in begins.into_iter().chain([CancelledInnerBegin]) {
        let acts = [begin, Work];
        let ways = [Way::Run, Way::BatchedRun, Way::Process];
        assert_dead(&ways, &[(2, &acts)], &[(2, "savepoint")]).await;
    }
}

#[tokio::test]
async fn a_handler_that_ignores_many_failed_savepoints_commits_nothing() {
    for savepoint in [OnTransaction, OnConnection] {
        let acts = [&[Work, FailedStatement][..], &[OptionalStep(savepoint); 9]].concat();
        assert_dead(&WAYS, &[(2, &acts)], &[(2, "savepoint")]).await;
    }
}

#[tokio::test]
async fn a_cancelled_commit_of_a_savepoint_does_not_undo_the_work_since_an_earlier_one() {
    let failed = [FailedStep(OnConnection), Work];
    let cancelled = [CancelledCommit(OnConnection), Work];
    let odd = [(2, &failed[..]), (17, &cancelled)];
    assert_dead(&[Way::BatchedRun], &odd, &[(17, "")]).await;

    let both = [
        FailedStep(OnConnection),
        Work,
        CancelledCommit(OnTransaction),
    ];
    assert_dead(&WAYS, &[(2, &both)], &[(2, ENDED)]).await;
}

#[tokio::test]
async fn a_handler_cannot_commit() {
    let odd = [(4, &[Work, Sql("commit")][..]), (9, &[Fail])];
    let expected = [(4, "must not send COMMIT"), (9, "the script fails")];
    assert_dead(&WAYS, &odd, &expected).await;
}

#[tokio::test]
async fn no_handler_runs_after_one_that_has_rolled_back() {
    let ways = [Way::Run, Way::BatchedRun, Way::Process];
    let odd = [(3, &[Work, Sql("rollback")][..]), (4, &[Work])];
    assert_dead(&ways, &odd, &[(3, ENDED)]).await;
}

#[tokio::test]
async fn a_transaction_that_a_handler_has_begun_is_not_committed() {
    for statement in ["rollback; begin", "rollback and chain"] {
        assert_dead(&WAYS, &[(3, &[Work, Sql(statement)])], &[(3, ENDED)]).await;
    }
}

#[tokio::test]
async fn random_handlers_leave_each_message_done_once_or_dead() {
    let rounds = std::env::var("PROPTEST_CASES").map_or(8, |rounds| rounds.parse().unwrap());
    let (database, mut random) = (prepared().await, Rng::with_seed(seed()));
    for way in WAYS.into_iter().cycle().take(rounds) {
        let scripts: Vec<_> = (0..BATCH)
            .map(|_| random_script(&mut random, way))
            .collect();
        let inbox = match random.u8(0..3) {
            0 => inbox("inbox").with_isolation(Isolation::RepeatableRead),
            _ => inbox("inbox"),
        };
        let dead = assert_once_or_dead(&database, inbox, way, &scripts).await;
        for (id, reason) in dead {
            assert!(!scripts[id].acts.iter().all(is_sound), "{id}: {reason}");
        }
    }
}

fn is_sound(act: &Act) -> bool {
    matches!(act, Work | WorkInStep(_) | OptionalStep(_) | FailedStep(_))
}

/// Leaves out the handlers against which `docs/library.md` warns.
fn random_script(random: &mut Rng, way: Way) -> Script {
    let random_act = |random: &mut Rng| {
        let savepoint = [OnTransaction, OnConnection][random.usize(0..2)];
        match random.u8(0..14) {
            0..4 => OptionalStep(savepoint),
            4..7 => FailedStep(savepoint),
            7 => FailedStatement,
            8 => CancelledStatement,
            9 => CancelledBegin(savepoint),
            10 => CancelledCommit(OnTransaction),
            11 => CancelledInnerBegin,
            12 => Sql("rollback; begin"),
            _ => Fail,
        }
    };
    let mut acts: Vec<_> = (0..random.u8(0..6)).map(|_| random_act(random)).collect();
    let work = [Work, WorkInStep(OnTransaction), WorkInStep(OnConnection)][random.usize(0..3)];
    acts.insert(random.usize(0..=acts.len()), work);
    // One call of `run_batches` plays several scripts, so its `commit` could follow any act.
    if way != Way::RunBatches && acts.iter().all(is_sound) && random.u8(0..4) == 0 {
        acts.insert(random.usize(0..=acts.len()), Sql("commit"));
    }
    Script {
        faulty_calls: [1, 3, usize::MAX][random.usize(0..3)],
        ..Script::always(&acts)
    }
}

#[tokio::test]
async fn savepoints_and_failed_handlers_cause_no_split_and_no_complaint_of_the_server() {
    let server = Server::start(&[]);
    let database = prepare(server.database().await).await;
    let log_before = server.log().len();
    let acts = [WorkInStep(OnTransaction), OptionalStep(OnTransaction)];
    for way in WAYS {
        let scripts: Vec<_> = (0..BATCH).map(|_| Script::always(&acts)).collect();
        assert_once_or_dead(&database, inbox("inbox"), way, &scripts).await;
        let is_called_once = |script: &Script| script.calls.load(Ordering::Relaxed) == 1;
        assert!(scripts.iter().all(is_called_once), "{way:?}");

        let failing = [Script::always(&[Work, Fail])];
        assert_once_or_dead(&database, inbox("inbox"), way, &failing).await;
    }

    database.pool.close().await;
    let log = &server.log()[log_before..];
    assert!(!log.contains("ERROR") && !log.contains("WARNING"), "{log}");
}

#[tokio::test]
async fn no_handler_runs_in_a_subtransaction() {
    let database = prepared().await;
    for way in WAYS {
        let scripts: Vec<_> = (0..BATCH).map(|_| Script::always(&[Work])).collect();
        assert_once_or_dead(&database, inbox("inbox"), way, &scripts).await;
        let apart = "select count(*) from work where xmin not in (select xmin from inbox)";
        assert_eq!(database.value::<i64>(apart).await, 0, "{way:?}");
    }
}

#[tokio::test]
async fn under_repeatable_read_a_transaction_has_no_snapshot_before_its_message_is_claimed() {
    let database = prepared().await;
    let remember = "alter table inbox add claimed_at timestamptz default statement_timestamp()";
    database.execute(remember).await;
    let default = [("default_transaction_isolation", "repeatable read")];
    let pool = PgPool::connect_lazy_with(database.options.clone().options(default));

    // The library's cursor is the only other thing that could take the snapshot. The first
    // transaction on a connection may take it early, because it begins only for its message.
    let handler = async |mut transaction: HandlerTransaction, _| {
        let early = "insert into work (id) select name from pg_cursors
            where is_holdable and creation_time < (select max(claimed_at) from inbox)
              and statement ~ 'and chain'";
        transaction.execute(early).await?;
        Ok(())
    };
    let consumer = consumer(&pool).with_concurrency(1);
    assert_eq!(
        consume(consumer, numbered(0..40, 1), handler).await,
        [""; 0]
    );
    assert_eq!(database.value::<i64>("select count(*) from work").await, 0);
}
