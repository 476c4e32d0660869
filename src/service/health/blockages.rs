//! Looks for locks and waits that block consumers. `blockage_rule.rs` decides when they are
//! reported.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use super::{
    ProblemKind, Status,
    blockage_rule::{Blockages, Counters, GLANCE, Look, PATIENCE},
    problem,
};
use crate::service::{
    error::Result,
    inbox::{Inbox, QualifiedName},
    postgres::{
        OpenProblem, Session, Store,
        catalog::{
            blockers,
            stalls::{self, Writer},
            statistics,
        },
    },
    run::Observation,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Takes one look, as each health check of the service does.
pub(super) async fn update(
    session: &mut Session,
    observation: &Observation,
    blockages: &mut Blockages,
) -> Result<()> {
    let writers = stalls::writers(session, &observation.inboxes).await?;
    look(session, observation, blockages, writers, Instant::now()).await?;
    test_commit(session, observation, blockages).await
}

/// Watches what the first look finds for a [`GLANCE`], for a check that cannot wait for later ones.
pub(super) async fn glance(
    session: &mut Session,
    observation: &Observation,
    blockages: &mut Blockages,
) -> Result<()> {
    let start = Instant::now();
    let mut now = start;
    loop {
        let mut writers = stalls::writers(session, &observation.inboxes).await?;
        excuse_short_queues(&mut writers);
        look(session, observation, blockages, writers, now).await?;
        if !blockages.is_undecided(start, now) {
            break;
        }
        sleep(POLL_INTERVAL).await;
        now = Instant::now();
    }
    test_commit(session, observation, blockages).await?;
    blockages.end_glance(Instant::now());
    Ok(())
}

/// Whether the history has a blockage that has not ended.
pub(super) fn is_any_open(inboxes: &[Inbox], open: &[OpenProblem]) -> bool {
    let mut keys = inboxes.iter().flat_map(|inbox| keys(inbox.name()));
    keys.any(|key| open.iter().any(|problem| problem.key == key))
}

/// The keys under which the history has the blockages of an inbox.
pub(super) fn keys(inbox: &QualifiedName) -> [String; 2] {
    ProblemKind::BLOCKAGES.map(|kind| problem::key(kind, Status::Failing, Some(inbox)))
}

/// Ignores short waits of one consumer for another. Consumers with the same row or message take
/// turns, and a slow handler can keep the others waiting for longer than a glance. Such a wait
/// counts only if the server reports that it has lasted for [`PATIENCE`].
fn excuse_short_queues(writers: &mut [Writer]) {
    let consumers: Vec<i32> = writers.iter().map(|writer| writer.pid).collect();
    for writer in writers.iter_mut().filter(|writer| !writer.is_committing) {
        let is_queue = writer.blockers.iter().all(|pid| consumers.contains(pid));
        if is_queue && Duration::from_millis(writer.waited_ms) < PATIENCE {
            writer.wait = None;
        }
    }
}

/// Adds the locks and the counters to the writers, and records the result.
async fn look(
    session: &mut Session,
    observation: &Observation,
    blockages: &mut Blockages,
    mut writers: Vec<Writer>,
    now: Instant,
) -> Result<()> {
    let mut locks = blockers::locks_of_all_transactions(session).await?;

    let mut looks = BTreeMap::new();
    let mut counted = Vec::new();
    for table in observation.inboxes.iter().map(|inbox| &inbox.parent) {
        let lockers = locks.iter().filter(|lock| lock.blocks_inserts_into(table));
        let look = Look {
            lockers: lockers.cloned().collect(),
            writers: writers.extract_if(.., |it| it.inbox == table.oid).collect(),
            counters: None,
        };
        // Citus counts the rows of a distributed inbox only on its workers.
        let has_counters = observation.server.counts_rows && !table.is_distributed();
        let is_in_use = !look.lockers.is_empty() || !look.writers.is_empty();
        if has_counters && (is_in_use || blockages.is_watching(table.oid)) {
            counted.push(table.oid);
        }
        looks.insert(table.oid, look);
    }

    for table in statistics::counters(session, counted).await? {
        looks.entry(table.oid).or_default().counters = Some(Counters {
            committed_rows: table.live,
            index_reads: table.scans + table.fetched,
            written_rows: table.inserted - table.deleted,
        });
    }
    // There is a row for each lock, but a transaction should be named only once.
    locks.dedup_by(|a, b| a.id == b.id);
    blockages.record(looks, &locks, now);
    Ok(())
}

/// Commits a small write if there is reason to think that commits hang.
async fn test_commit(
    session: &mut Session,
    observation: &Observation,
    blockages: &mut Blockages,
) -> Result<()> {
    let mut hang = None;
    if observation.server.lacks_standby || blockages.needs_test_commit() {
        let start = Instant::now();
        if !Store::open(session).await?.can_commit(GLANCE).await? {
            hang = Some(start..Instant::now());
        }
    }
    blockages.record_test_commit(hang);
    Ok(())
}
