//! Detects a stalled inbox, whatever the cause: the transactions that write to it have been waiting
//! for seconds, and none of them has committed.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep};

use super::{Problem, ProblemKind};
use crate::service::{
    error::Result,
    postgres::{
        Session, Store,
        catalog::stalls::{self, Writer},
    },
    run::Observation,
};

/// An inbox counts as stalled after this long without a commit. Also limits inboxd's test commit.
const PATIENCE: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A stall continues through this many consecutive polls that find no waiting transaction, because
/// a consumer that has timed out needs a moment to retry.
const MAX_GAP: u32 = 5;

/// The number of waiting sessions that a problem names.
const MAX_NAMED: usize = 3;

const SUMMARY: &str = "consumers wait, and nothing commits";

/// The problem to report for each stalled inbox, by the oid of the inbox table.
pub(super) type Stalls = BTreeMap<u32, Problem>;

/// An inbox that may be stalled: no commit has been seen in it since polling began.
struct Suspect {
    committed_rows: i64,
    /// The inbox's writing transactions, from the last poll in which one seemed to be waiting.
    writers: Vec<Writer>,
    /// The number of polls since then.
    polls_without_wait: u32,
}

/// Finds the stalled inboxes. It polls for two seconds only if a transaction seems to be waiting.
pub(super) async fn find(session: &mut Session, observation: &Observation) -> Result<Stalls> {
    let inboxes: Vec<u32> = observation
        .inboxes
        .iter()
        .map(|inbox| inbox.parent.oid)
        .collect();

    let mut stalls = Stalls::new();
    let mut in_doubt = Vec::new();
    for (inbox, suspect) in watch(session, &inboxes).await? {
        let waits: Vec<String> = suspect
            .writers
            .into_iter()
            .filter_map(|writer| writer.wait)
            .collect();
        if waits.is_empty() {
            in_doubt.push(inbox);
        } else {
            stalls.insert(inbox, of_waits(&waits));
        }
    }
    if observation.server.lacks_standby {
        in_doubt = inboxes;
    }

    // A hanging commit can look like a slow consumer. A test commit tells the two apart.
    if !in_doubt.is_empty() && !Store::open(session).await?.can_commit(PATIENCE).await? {
        for inbox in in_doubt {
            stalls.entry(inbox).or_insert_with(of_commit);
        }
    }
    Ok(stalls)
}

/// Polls for two seconds, and returns the inboxes in which writers kept waiting and none committed.
async fn watch(session: &mut Session, inboxes: &[u32]) -> Result<BTreeMap<u32, Suspect>> {
    let start = Instant::now();
    let mut previous = stalls::writers(session, inboxes).await?;
    let mut suspects: BTreeMap<u32, Suspect> = previous
        .iter()
        .filter(|writer| writer.may_be_waiting())
        .map(|writer| (writer.inbox, Suspect::new(writer.committed_rows)))
        .collect();

    while !suspects.is_empty() && start.elapsed() < PATIENCE {
        sleep(POLL_INTERVAL).await;
        let current = stalls::writers(session, inboxes).await?;
        suspects.retain(|inbox, suspect| {
            suspect.is_still_stalled(
                &writers_of(*inbox, &previous),
                &writers_of(*inbox, &current),
            )
        });
        previous = current;
    }
    Ok(suspects)
}

impl Suspect {
    fn new(committed_rows: i64) -> Self {
        Self {
            committed_rows,
            writers: Vec::new(),
            polls_without_wait: 0,
        }
    }

    /// Takes in the writers of one more poll.
    fn is_still_stalled(&mut self, previous: &[Writer], current: &[Writer]) -> bool {
        if current.iter().any(Writer::may_be_waiting) {
            self.writers = current.to_vec();
            self.polls_without_wait = 0;
        } else {
            self.polls_without_wait += 1;
        }

        let has_commit = previous.iter().any(|writer| has_committed(writer, current));
        // Short transactions can begin and commit between two polls. The row count reveals them.
        let has_new_rows = current
            .iter()
            .any(|writer| writer.committed_rows != self.committed_rows);
        !has_commit && !has_new_rows && self.polls_without_wait <= MAX_GAP
    }
}

fn writers_of(inbox: u32, writers: &[Writer]) -> Vec<Writer> {
    writers
        .iter()
        .filter(|writer| writer.inbox == inbox)
        .cloned()
        .collect()
}

/// Whether a writer of the previous poll seems to have committed since. A transaction that ends
/// while it waits for a lock has probably timed out instead.
fn has_committed(writer: &Writer, current: &[Writer]) -> bool {
    let has_ended = current.iter().all(|other| other.id != writer.id);
    has_ended && (writer.wait.is_none() || writer.is_committing)
}

fn of_waits(waits: &[String]) -> Problem {
    let named = &waits[..waits.len().min(MAX_NAMED)];
    Problem::failing(ProblemKind::Stall, SUMMARY)
        .detail(named.join("\n"))
        .remedy(
            "Find out why these sessions wait: pg_stat_activity has their statements. For \
             SyncRep, bring the synchronous standby back. Consumers then go on.",
        )
}

fn of_commit() -> Problem {
    Problem::failing(ProblemKind::Stall, SUMMARY)
        .detail("A small test write by inboxd did not commit within 2 seconds.")
        .remedy(
            "Check the disk, and that the standbys of synchronous_standby_names are connected. \
             Consumers go on once commits do.",
        )
}
