//! Messages are sent twice while handlers fail and panic, consumers join, stop and are killed, and
//! the connections to the database and to the broker are cut.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::*;

const KEYS: usize = 20;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The consumer vanishes with its connection, so it can hand nothing back.
    Kill,
    CutBroker,
    CutDatabase,
    Join,
    Stop,
}

/// Whether the consumers use `run` or `run_batches`.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    PerMessage,
    PerBatch,
}

/// How often each flaky message was handled. `Delivery::attempt` stands still in a pause.
#[derive(Default)]
struct Flaky(Mutex<HashMap<String, u32>>);

impl Flaky {
    /// A flaky message fails the first time, and panics the second time.
    fn misbehave(&self, delivery: &Delivery) -> anyhow::Result<()> {
        if delivery.payload != b"flaky" {
            return Ok(());
        }
        match self.count_call(delivery) {
            1 => anyhow::bail!("a failure"),
            2 => std::panic::resume_unwind(Box::new("a panic without a backtrace")),
            _ => Ok(()),
        }
    }

    fn count_call(&self, delivery: &Delivery) -> u32 {
        let mut all = self.0.lock().unwrap();
        let calls = all.entry(delivery.id.to_string()).or_default();
        *calls += 1;
        *calls
    }
}

/// Counts how often a consumer has tried a message that it had not tried before.
#[derive(Default, Clone)]
struct FirstTries(Arc<AtomicUsize>);

impl FirstTries {
    fn count_for(&self, consumer: Consumer) -> Consumer {
        let count = Arc::clone(&self.0);
        let tried = Mutex::new(HashSet::new());
        consumer.with_span_hook(move |_, delivery| {
            if tried.lock().unwrap().insert(delivery.id.clone()) {
                count.fetch_add(1, Ordering::SeqCst);
            }
        })
    }

    /// Waits as [`worked`] does, but first tries count as progress too. After a kill, an ordered
    /// consumer on NATS reads the missed messages one by one, and many of them are duplicates. On a
    /// busy machine it can then need more than [`PATIENCE`] for a hundred rows of work.
    async fn worked(&self, database: &Database, messages: usize) {
        let mut next_milestone = 0;
        loop {
            let (rows, tries) = eventually("the progress of a consumer", async || {
                let rows = database.value::<i64>("select count(*) from work").await as usize;
                let tries = self.0.load(Ordering::SeqCst);
                (rows >= messages || rows + tries >= next_milestone).then_some((rows, tries))
            })
            .await;
            if rows >= messages {
                return;
            }
            next_milestone = rows + tries + 100;
        }
    }
}

/// Postpones the messages from `gate` on, so that each fault meets unsettled ones.
fn pass_gate(gate: &AtomicUsize, delivery: &Delivery) -> anyhow::Result<()> {
    if delivery.id.as_str().parse::<usize>()? >= gate.load(Ordering::SeqCst) {
        return Err(Failure::retry_after(Duration::from_millis(300), "not yet").into());
    }
    Ok(())
}

struct Running {
    task: tokio::task::JoinHandle<Result<(), inboxd::consumer::Error>>,
    stop: CancellationToken,
    health: Health,
}

impl Running {
    fn start(
        consumer: Consumer,
        source: impl Source + 'static,
        handler: Handler,
        gate: Arc<AtomicUsize>,
    ) -> Self {
        let flaky = Arc::new(Flaky::default());
        let consumer = consumer.with_attempts(3).with_concurrency(4);
        let (stop, health) = (CancellationToken::new(), consumer.health());
        let stopped = stop.clone().cancelled_owned();
        let task = match handler {
            Handler::PerMessage => {
                let handle = async move |transaction, delivery: Delivery| {
                    pass_gate(&gate, &delivery)?;
                    record(transaction, delivery.clone()).await?;
                    flaky.misbehave(&delivery)
                };
                tokio::spawn(consumer.run(source, stopped, handle))
            }
            Handler::PerBatch => {
                let handle = async move |mut transaction, batch: Vec<Delivery>| {
                    for delivery in &batch {
                        pass_gate(&gate, delivery)?;
                    }
                    record_batch(&mut transaction, &batch).await?;
                    batch
                        .iter()
                        .try_for_each(|delivery| flaky.misbehave(delivery))
                };
                tokio::spawn(consumer.run_batches(source, stopped, handle))
            }
        };
        Self { task, stop, health }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

pub(super) async fn one_at_a_time(broker: impl Broker) {
    storm(&broker, Handler::PerMessage, 200, 7, |consumer| consumer).await;
}

pub(super) async fn in_ordered_batches(broker: impl Broker, handler: Handler) {
    let configure = |consumer| {
        broker
            .ordered(consumer)
            .with_batches(50, Duration::from_millis(5))
    };
    let has_looked_up = storm(&broker, handler, 5_000, 199, configure).await;
    assert!(has_looked_up);
}

/// Returns whether the replay lookup was used.
async fn storm(
    broker: &impl Broker,
    handler: Handler,
    messages: usize,
    flaky_every: usize,
    configure: impl Fn(Consumer) -> Consumer,
) -> bool {
    let direct = prepared().await;
    let proxy = Proxy::start(direct.options.get_port()).await;
    let pool = PgPoolOptions::new().connect_lazy_with(direct.options.clone().port(proxy.port));
    proxy.expect(LOOKUP);
    let gate = Arc::new(AtomicUsize::new(0));
    let first_tries = FirstTries::default();
    let start = async || {
        let consumer = consumer_of("billing", inbox("inbox").with_replay_lookup(), &pool);
        let consumer = first_tries.count_for(configure(consumer));
        Running::start(consumer, broker.source().await, handler, Arc::clone(&gate))
    };

    let faults = [
        Fault::Kill,
        Fault::CutBroker,
        Fault::CutDatabase,
        Fault::Join,
        Fault::Stop,
    ];
    let wave = messages / faults.len();
    let began = std::time::Instant::now();
    let mut running = vec![start().await];
    for (fault, first) in faults.into_iter().zip((0..).step_by(wave)) {
        let mut sent = numbered(first..first + wave, KEYS);
        sent.iter_mut()
            .step_by(flaky_every)
            .for_each(|message| message.payload = "flaky".into());
        // A replay of the last wave's beginning, which is processed, precedes each wave.
        if let Some(start) = first.checked_sub(wave) {
            broker
                .publish(&numbered(start..start + wave * 2 / 5, KEYS))
                .await;
        }
        broker.publish(&sent).await;
        // The others are sent once, so that nothing makes up for an early acknowledgement.
        broker
            .publish(&sent.into_iter().step_by(9).collect::<Vec<_>>())
            .await;
        gate.store(first + wave * 4 / 5, Ordering::SeqCst);
        first_tries.worked(&direct, first + wave / 2).await;
        println!("{fault:?} after {:.1?}", began.elapsed());
        match fault {
            Fault::Kill => {
                broker.set_reachable(false);
                running.remove(0).task.abort();
                tokio::time::sleep(Duration::from_millis(300)).await;
                broker.set_reachable(true);
                running.push(start().await);
            }
            Fault::CutBroker => {
                broker.set_reachable(false);
                paused(&running[0].health, "broker").await;
                broker.set_reachable(true);
            }
            Fault::CutDatabase => {
                proxy.cut();
                paused(&running[0].health, "database").await;
                proxy.restore();
            }
            Fault::Join => running.push(start().await),
            Fault::Stop => {
                running.remove(0).stop().await;
            }
        }
    }
    gate.store(messages, Ordering::SeqCst);
    first_tries.worked(&direct, messages).await;
    broker.drained().await;
    running.remove(0).stop().await;
    assert_worked_once_in_order(&direct, messages).await;
    proxy.has_seen_expected()
}
