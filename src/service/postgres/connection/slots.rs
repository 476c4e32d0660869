//! Limits the connections that this process opens for maintenance: four on each server.
//!
//! A session needs a slot before it connects, and has it until it ends. Scans and long waits take
//! at most three of the slots, so that partitions are always created. No session waits for a slot
//! while it has one. Each server has its own slots, so that a server that is down delays no other.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::service::error::{Error, Result};

const SLOTS: usize = 4;
const LONG_SLOTS: usize = 3;

static SERVERS: Mutex<BTreeMap<String, Slots>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotLength {
    Short,
    /// For a scan of whole partitions, or a wait that can last longer than a few seconds.
    Long,
}

/// The slots of one server. They are given out in the order of the requests.
#[derive(Clone)]
pub(super) struct Slots {
    all: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

/// The right to one connection. It ends when this value is dropped.
pub(crate) struct ConnectionSlot {
    slots: Slots,
    _permit: OwnedSemaphorePermit,
    long_permit: Option<OwnedSemaphorePermit>,
}

impl Slots {
    /// Returns the process-wide slots of a server, and registers them on the first call.
    pub(super) fn of_server(server: String) -> Self {
        let mut servers = SERVERS.lock().unwrap_or_else(PoisonError::into_inner);
        servers.entry(server).or_insert_with(Self::new).clone()
    }

    fn new() -> Self {
        Self {
            all: Arc::new(Semaphore::new(SLOTS)),
            long: Arc::new(Semaphore::new(LONG_SLOTS)),
        }
    }

    /// Waits until a slot of this length is free, and takes it.
    pub(super) async fn wait(self, length: SlotLength) -> Result<ConnectionSlot> {
        // Take the long permit first. Otherwise the sessions that wait for one could hold all
        // ordinary permits, and block the short slots.
        let long_permit = match length {
            SlotLength::Short => None,
            SlotLength::Long => Some(acquire(&self.long).await?),
        };
        let permit = acquire(&self.all).await?;
        Ok(ConnectionSlot {
            slots: self,
            _permit: permit,
            long_permit,
        })
    }

    /// Returns a short slot, if one is free.
    pub(super) fn try_take(self) -> Option<ConnectionSlot> {
        let permit = Arc::clone(&self.all).try_acquire_owned().ok()?;
        Some(ConnectionSlot {
            slots: self,
            _permit: permit,
            long_permit: None,
        })
    }
}

impl ConnectionSlot {
    /// Makes this slot a long one if that needs no wait, and returns whether it is long now.
    pub(super) fn try_extend(&mut self) -> bool {
        if self.long_permit.is_none() {
            self.long_permit = Arc::clone(&self.slots.long).try_acquire_owned().ok();
        }
        self.long_permit.is_some()
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit> {
    let permit = Arc::clone(semaphore).acquire_owned().await;
    // This fails only for a closed semaphore, and these are never closed.
    permit.map_err(Error::bug)
}
