//! A message counts towards the prefetch until its acknowledgement has ended.

use std::sync::{Arc, Mutex};

use inboxd::consumer::{BoxError, broker::Received};

use super::*;

const PREFETCH: usize = 40;
const PAYLOAD: &str = "ten bytes.";

#[derive(Debug, Clone, Copy)]
enum Ack {
    Ready,
    Slow,
    Never,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    delivered: usize,
    /// The number of receipts that the consumer holds.
    held: usize,
    most_held: usize,
}

/// A source that always has another message.
#[derive(Clone)]
struct Backlog {
    ack: Ack,
    counts: Arc<Mutex<Counts>>,
}

struct CountedReceipt(Backlog);

impl Backlog {
    fn new(ack: Ack) -> Self {
        let counts = Arc::default();
        Self { ack, counts }
    }

    fn counts(&self) -> Counts {
        *self.counts.lock().unwrap()
    }

    /// Runs the consumer until this many messages are delivered. It must never report a pause.
    async fn consume(&self, consumer: Consumer, messages: usize) {
        let health = consumer.health();
        let shutdown = eventually("all deliveries", async || {
            let status = health.status();
            assert!(!matches!(status, Status::Paused(_)), "{status:?}");
            (self.counts().delivered >= messages).then_some(())
        });
        let run = consumer
            .with_batches(10, Duration::from_millis(10))
            .with_shutdown_timeout(Duration::from_secs(1))
            .run_batches(self.clone(), shutdown, async |_, _| anyhow::Ok(()));
        timeout(2 * PATIENCE, run).await.unwrap().unwrap();
    }
}

impl Source for Backlog {
    const SYSTEM: &'static str = "backlog";
    type Receipt = CountedReceipt;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Received<CountedReceipt>>, SourceError> {
        let mut counts = self.counts.lock().unwrap();
        counts.delivered += 1;
        counts.held += 1;
        counts.most_held = counts.most_held.max(counts.held);
        let delivery = message(counts.delivered, PAYLOAD);
        Ok(Some(Received::new(delivery, CountedReceipt(self.clone()))))
    }

    async fn close(self) {}
}

impl Receipt for CountedReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        match self.0.ack {
            Ack::Ready => {}
            Ack::Slow => tokio::time::sleep(Duration::from_millis(20)).await,
            Ack::Never => pending().await,
        }
        Ok(())
    }

    async fn dead_letter(
        &self,
        _: &RawDelivery,
        _: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        unreachable!("no message fails")
    }
}

impl Drop for CountedReceipt {
    fn drop(&mut self) {
        self.0.counts.lock().unwrap().held -= 1;
    }
}

#[tokio::test]
async fn unacknowledged_messages_never_exceed_the_prefetch_or_its_bytes() {
    let database = prepared().await;
    for ack in [Ack::Ready, Ack::Slow] {
        for limited in [
            consumer(&database.pool).with_prefetch(PREFETCH),
            consumer(&database.pool).with_prefetch_bytes(PREFETCH * PAYLOAD.len()),
        ] {
            let backlog = Backlog::new(ack);
            backlog.consume(limited, 25 * PREFETCH).await;
            let most_held = backlog.counts().most_held;
            assert!(most_held <= PREFETCH, "{ack:?}: {most_held}");
        }
    }
}

/// The consumer receives the second prefetch only after it has given up the first acknowledgements.
#[tokio::test]
async fn acknowledgements_that_never_end_neither_pile_up_nor_stop_the_consumer() {
    let database = prepared().await;
    let (log, _capture) = capture_log();
    let backlog = Backlog::new(Ack::Never);
    let limited = consumer(&database.pool).with_prefetch(PREFETCH);
    backlog.consume(limited, 2 * PREFETCH).await;
    assert_eq!(backlog.counts().most_held, PREFETCH);
    assert!(!logged(&log, "could not acknowledge").is_empty());
}
