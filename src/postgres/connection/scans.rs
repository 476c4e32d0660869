//! Limits how many steps of this process read whole days at once, because the databases of a host
//! share its disks. The limit is for each host, so that a host that is down delays no other.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{sync::Semaphore, time::timeout};

use super::Session;
use crate::{
    error::Result,
    postgres::{Role, sql},
};

const SCANS_PER_HOST: usize = 2;
/// The server ends a session that holds the run lock and is idle for a minute.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

static TURNS: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

impl Session {
    /// Waits until this session may scan. Its turn ends when the returned value is dropped.
    pub(crate) async fn wait_for_turn_to_scan(&mut self) -> Result<impl Sized + use<>> {
        let mut turn = pin!(turns_of(self.host()).acquire_owned());
        loop {
            match timeout(KEEP_ALIVE, &mut turn).await {
                Ok(turn) => return Ok(turn),
                Err(_) => {
                    self.fetch_value::<()>(&Role::Login, sql!("select null::int"))
                        .await?
                }
            }
        }
    }
}

fn turns_of(host: &str) -> Arc<Semaphore> {
    let mut turns = TURNS.lock().unwrap_or_else(PoisonError::into_inner);
    let new = || Arc::new(Semaphore::new(SCANS_PER_HOST));
    Arc::clone(turns.entry(host.into()).or_insert_with(new))
}
