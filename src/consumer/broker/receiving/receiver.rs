//! Receives the messages of a source, and connects again for as long as the broker is down.

use futures_util::{Stream, stream};
use tokio::time::{sleep, timeout};

use crate::consumer::{
    Error, ErrorKind,
    broker::{
        dispatching::progress::Progress,
        health::{Health, Problem, Status},
        source::{Demand, Received, Source, SourceError},
        timeouts::{CONNECT_TIMEOUT, DEFAULT_BACKOFF},
    },
};

pub(crate) struct Receiver<'a, S> {
    source: &'a mut S,
    demand: Demand,
    health: &'a Health,
    progress: &'a Progress,
    is_connected: bool,
    /// The number of failures since a message was last processed. It determines the backoff.
    failures: u32,
    /// How many messages had been processed at the last failure.
    processed_at_failure: usize,
}

impl<'a, S: Source> Receiver<'a, S> {
    pub(crate) fn new(
        source: &'a mut S,
        demand: Demand,
        health: &'a Health,
        progress: &'a Progress,
    ) -> Self {
        Self {
            source,
            demand,
            health,
            progress,
            is_connected: false,
            failures: 0,
            processed_at_failure: 0,
        }
    }

    /// Returns the deliveries as a stream. A stream keeps its call to the source in progress, so
    /// `select!` cannot cancel that call and lose a message.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<Received<S::Receipt>, Error>> {
        stream::try_unfold(self, |mut receiver| async move {
            let next = receiver.receive().await?;
            Ok(next.map(|received| (received, receiver)))
        })
    }

    /// Waits for the next delivery. Fails only if connecting again cannot help.
    async fn receive(&mut self) -> Result<Option<Received<S::Receipt>>, Error> {
        loop {
            match self.connect_and_receive().await {
                Ok(next) => return Ok(next),
                Err(SourceError::Permanent(error)) => {
                    return Err(Error::new(ErrorKind::Broker, error));
                }
                Err(SourceError::Transient(error)) => {
                    self.back_off(Error::new(ErrorKind::Broker, error)).await;
                }
            }
        }
    }

    async fn connect_and_receive(&mut self) -> Result<Option<Received<S::Receipt>>, SourceError> {
        if !self.is_connected {
            // The box keeps this large future out of the one that is built for every message.
            let connecting = Box::pin(self.source.connect(self.demand));
            timeout(CONNECT_TIMEOUT, connecting)
                .await
                .map_err(|_| format!("connecting timed out after {CONNECT_TIMEOUT:?}"))??;
            self.is_connected = true;
            self.health.resolve(Problem::Broker);
            self.health.set_phase(Status::Working);
        }
        self.source.next().await
    }

    /// Reports the error and waits. The pauses keep growing until a message is processed again.
    async fn back_off(&mut self, error: Error) {
        if self.is_connected {
            tracing::warn!(%error, "the consumer will reconnect to the broker after an error");
            self.is_connected = false;
        }
        self.health.report(Problem::Broker, error);

        let processed = self.progress.processed();
        if processed != self.processed_at_failure {
            self.processed_at_failure = processed;
            self.failures = 0;
        }
        self.failures += 1;
        sleep(DEFAULT_BACKOFF.pause_after(self.failures)).await;
    }
}
