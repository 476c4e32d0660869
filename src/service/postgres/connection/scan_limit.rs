//! Lets only two steps of this process read whole days at once, because the databases of a server
//! share its disks. The limit is for each server, so that one that is down delays no other.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::service::error::{Error, Result};

const SCANS_PER_QUEUE: usize = 2;

/// The turns of each server and queue.
static QUEUES: Mutex<BTreeMap<(String, Queue), Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

/// Freezes have their own queue, because inserts are slower while a filter is waiting.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    Urgent,
    Freeze,
}

/// A session's turn to scan. It ends when this value is dropped.
pub(crate) struct ScanTurn {
    _permit: OwnedSemaphorePermit,
    is_scanning: Arc<AtomicBool>,
}

impl ScanTurn {
    /// Waits for a turn on `server`. `is_scanning` is true for as long as the turn lasts.
    pub(super) async fn take(
        server: String,
        queue: Queue,
        is_scanning: Arc<AtomicBool>,
    ) -> Result<Self> {
        let permit = semaphore(server, queue)
            .acquire_owned()
            .await
            .map_err(Error::bug)?;
        is_scanning.store(true, Ordering::Relaxed);
        Ok(Self {
            _permit: permit,
            is_scanning,
        })
    }
}

impl Drop for ScanTurn {
    fn drop(&mut self) {
        self.is_scanning.store(false, Ordering::Relaxed);
    }
}

fn semaphore(server: String, queue: Queue) -> Arc<Semaphore> {
    let mut queues = QUEUES.lock().unwrap_or_else(PoisonError::into_inner);
    let semaphore = queues
        .entry((server, queue))
        .or_insert_with(|| Arc::new(Semaphore::new(SCANS_PER_QUEUE)));
    Arc::clone(semaphore)
}
