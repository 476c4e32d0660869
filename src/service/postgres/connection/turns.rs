//! Limits the connections that this process opens for maintenance: four on each server.
//!
//! A session needs a turn before it connects, and has it until it ends. Scans and long waits take
//! at most three of the turns, so that days are always created. No session waits for a turn while
//! it has one. Each server has its own turns, so that a server that is down delays no other.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::service::error::{Error, Result};

const TURNS: usize = 4;
const LONG_TURNS: usize = 3;

static SERVERS: Mutex<BTreeMap<String, Turns>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnLength {
    Short,
    /// For a scan of whole days, or a wait that can last longer than a few seconds.
    Long,
}

/// The turns of one server. They are given out in the order of the requests.
#[derive(Clone)]
pub(super) struct Turns {
    all: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

/// The right to one connection. It ends when this value is dropped.
pub(crate) struct Turn {
    turns: Turns,
    _permit: OwnedSemaphorePermit,
    long_permit: Option<OwnedSemaphorePermit>,
}

impl Turns {
    /// Returns the process-wide turns of a server, and registers them on the first call.
    pub(super) fn of_server(server: String) -> Self {
        let mut servers = SERVERS.lock().unwrap_or_else(PoisonError::into_inner);
        servers.entry(server).or_insert_with(Self::new).clone()
    }

    fn new() -> Self {
        Self {
            all: Arc::new(Semaphore::new(TURNS)),
            long: Arc::new(Semaphore::new(LONG_TURNS)),
        }
    }

    /// Waits until a turn of this length is free, and takes it.
    pub(super) async fn wait(self, length: TurnLength) -> Result<Turn> {
        // Take the long permit first. Otherwise the sessions that wait for one could hold all
        // ordinary permits, and block the short turns.
        let long_permit = match length {
            TurnLength::Short => None,
            TurnLength::Long => Some(acquire(&self.long).await?),
        };
        let permit = acquire(&self.all).await?;
        Ok(Turn {
            turns: self,
            _permit: permit,
            long_permit,
        })
    }

    /// Returns a short turn, if one is free.
    pub(super) fn try_take(self) -> Option<Turn> {
        let permit = Arc::clone(&self.all).try_acquire_owned().ok()?;
        Some(Turn {
            turns: self,
            _permit: permit,
            long_permit: None,
        })
    }
}

impl Turn {
    /// Makes this turn a long one if that needs no wait, and returns whether it is long now.
    pub(super) fn try_extend(&mut self) -> bool {
        if self.long_permit.is_none() {
            self.long_permit = Arc::clone(&self.turns.long).try_acquire_owned().ok();
        }
        self.long_permit.is_some()
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit> {
    let permit = Arc::clone(semaphore).acquire_owned().await;
    // This fails only for a closed semaphore, and these are never closed.
    permit.map_err(Error::bug)
}
