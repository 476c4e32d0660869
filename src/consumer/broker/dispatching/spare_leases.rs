//! Keeps the connection of a batch that has committed for the next batch. Returning it to the pool
//! and taking it again would double the statements of a message.

use std::time::Duration;

use sqlx::PgPool;
use tokio::time::Instant;

use crate::consumer::{broker::checking::full_pool, transaction::Lease};

/// A consumer returns its connection to the pool after this long, so others are not starved. It
/// does so even if the pool has idle connections, because in a backlog a lease also occupies a
/// session of a pooler such as PgBouncer, whose queue cannot be seen from here.
const LEASE_TIME: Duration = Duration::from_millis(100);

/// How long a connection waits for the next message. It is twice the gap at 100 messages a second.
const IDLE_TIME: Duration = Duration::from_millis(20);

/// The connection of a batch that has committed.
pub(crate) struct SpareLease {
    lease: Lease,
    acquired_at: Instant,
    expires_at: Instant,
}

impl SpareLease {
    pub(super) fn new(lease: Lease, acquired_at: Instant) -> Self {
        Self {
            lease,
            acquired_at,
            expires_at: (acquired_at + LEASE_TIME).min(Instant::now() + IDLE_TIME),
        }
    }

    /// Returns the lease with a transaction for messages that have arrived by this time, and the
    /// time at which it was acquired. Returns `None` if its connection has died meanwhile.
    pub(super) async fn resume(self, arrived_at: Instant) -> Option<(Lease, Instant)> {
        match self.lease.begin_next(arrived_at).await {
            Ok(lease) => Some((lease, self.acquired_at)),
            Err(error) => {
                tracing::debug!(%error, "replacing a connection that has waited for a message");
                None
            }
        }
    }
}

/// The connections that wait for a batch. The last is used first, so that a surplus expires.
#[derive(Default)]
pub(super) struct SpareLeases(Vec<SpareLease>);

impl SpareLeases {
    pub(super) fn push(&mut self, spare: Option<SpareLease>) {
        self.0.extend(spare);
    }

    pub(super) fn take(&mut self) -> Option<SpareLease> {
        self.release_expired();
        self.0.pop()
    }

    /// Lets the connections wait that no batch has taken, unless somebody else may be waiting for
    /// the pool. Returns when the next one expires, at which time this must be called again.
    pub(super) fn keep_waiting(&mut self, pool: &PgPool) -> Option<Instant> {
        if full_pool::is_full(pool) {
            self.0.clear();
        }
        self.release_expired();
        for spare in &mut self.0 {
            spare.lease.end_unused_transaction();
        }
        self.0.iter().map(|spare| spare.expires_at).min()
    }

    fn release_expired(&mut self) {
        self.0.retain(|spare| Instant::now() < spare.expires_at);
    }
}
