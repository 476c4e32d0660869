//! Limits how many steps of this process read whole days at once, because the databases of a server
//! share its disks. The limit is for each server, so that one that is down delays no other.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{sync::Semaphore, time::timeout};

use super::Session;
use crate::service::{
    error::Result,
    postgres::{Role, sql},
};

const SCANS_PER_QUEUE: usize = 2;
/// The server ends a session that holds the run lock and is idle for a minute.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

static QUEUES: Mutex<BTreeMap<(String, Queue), Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

/// Freezes have their own queue, because inserts are slower while a filter is waiting.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    Urgent,
    Freeze,
}

impl Session {
    /// Waits until this session may scan. Its turn ends when the returned value is dropped. Until
    /// then, its statements are cancelled if they hold up a migration: see `deadline.rs`.
    pub(crate) async fn wait_for_turn_to_scan(
        &mut self,
        queue: Queue,
    ) -> Result<impl Sized + use<>> {
        let mut turn = pin!(semaphore(self.server(), queue).acquire_owned());
        let turn = loop {
            match timeout(KEEP_ALIVE, &mut turn).await {
                Ok(turn) => break turn,
                Err(_) => {
                    self.fetch_value::<()>(&Role::Login, sql!("select null::int"))
                        .await?
                }
            }
        };
        Ok((turn, Arc::clone(&self.scans)))
    }
}

fn semaphore(server: String, queue: Queue) -> Arc<Semaphore> {
    let mut queues = QUEUES.lock().unwrap_or_else(PoisonError::into_inner);
    let new = || Arc::new(Semaphore::new(SCANS_PER_QUEUE));
    Arc::clone(queues.entry((server, queue)).or_insert_with(new))
}
