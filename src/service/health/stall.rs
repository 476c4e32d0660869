//! Detects a stalled inbox, whatever the cause: the transactions that write to it have been waiting
//! for seconds, and none of them has committed. `queues.rs` decides which waits count.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use super::{Problem, ProblemKind, queues::Queues};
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

const SUMMARY: &str = "consumers are waiting, and none of them commits";

/// The problem to report for each stalled inbox, by the oid of the inbox table.
pub(super) type Stalls = BTreeMap<u32, Problem>;

/// What one poll has found in one inbox.
#[derive(Default)]
struct Poll {
    writers: Vec<Writer>,
    /// The descriptions of the waits that are not normal.
    waits: Vec<String>,
}

/// An inbox that may be stalled: no commit has been seen in it since polling began.
struct Suspect {
    previous: Poll,
    /// The waits of the last poll in which a transaction seemed to be stuck.
    waits: Vec<String>,
    /// The number of polls since then.
    polls_without_wait: u32,
    /// The inbox's rows when a poll first saw a writer.
    committed_rows: Option<i64>,
    has_committed: bool,
}

/// Finds the stalled inboxes. It polls for two seconds only if a transaction seems to be waiting.
pub(super) async fn find(
    session: &mut Session,
    observation: &Observation,
    queues: &mut Queues,
) -> Result<Stalls> {
    let inboxes: Vec<u32> = observation
        .inboxes
        .iter()
        .map(|inbox| inbox.parent.oid)
        .collect();

    let mut stalls = Stalls::new();
    let mut in_doubt = Vec::new();
    for (inbox, suspect) in find_suspects(session, &inboxes, queues).await? {
        // A suspect without an abnormal wait has only writers whose state is in doubt.
        if suspect.waits.is_empty() {
            in_doubt.push(inbox);
        } else {
            stalls.insert(inbox, waiting_consumers_problem(&suspect.waits));
        }
    }
    // Without its synchronous standby, the server can block a commit in any inbox.
    if observation.server.lacks_standby {
        in_doubt = inboxes;
    }

    // A hanging commit can look like a slow consumer. A test commit tells the two apart.
    if !in_doubt.is_empty() && does_commit_hang(session).await? {
        for inbox in in_doubt {
            stalls.entry(inbox).or_insert_with(hanging_commit_problem);
        }
    }
    Ok(stalls)
}

/// Whether a small test write fails to commit within [`PATIENCE`].
async fn does_commit_hang(session: &mut Session) -> Result<bool> {
    let mut store = Store::open(session).await?;
    Ok(!store.can_commit(PATIENCE).await?)
}

/// Polls for two seconds, and returns the inboxes in which writers kept waiting and none committed.
async fn find_suspects(
    session: &mut Session,
    inboxes: &[u32],
    queues: &mut Queues,
) -> Result<BTreeMap<u32, Suspect>> {
    let start = Instant::now();
    let mut suspects = BTreeMap::new();
    for (inbox, first) in poll(session, inboxes, queues).await? {
        if first.seems_stuck() {
            suspects.insert(inbox, Suspect::new(first));
        }
    }

    while !suspects.is_empty() && start.elapsed() < PATIENCE {
        sleep(POLL_INTERVAL).await;
        let mut polls = poll(session, inboxes, queues).await?;
        suspects.retain(|inbox, suspect| {
            let current = polls.remove(inbox).unwrap_or_default();
            suspect.add_poll(current);
            suspect.may_be_stalled()
        });
    }
    Ok(suspects)
}

/// Reads the writers of all inboxes once.
async fn poll(
    session: &mut Session,
    inboxes: &[u32],
    queues: &mut Queues,
) -> Result<BTreeMap<u32, Poll>> {
    let writers = stalls::writers(session, inboxes).await?;

    let mut polls: BTreeMap<u32, Poll> = BTreeMap::new();
    for (inbox, waits) in queues.record_poll(&writers, Instant::now()) {
        polls.entry(inbox).or_default().waits = waits;
    }
    for writer in writers {
        polls.entry(writer.inbox).or_default().writers.push(writer);
    }
    Ok(polls)
}

impl Poll {
    fn seems_stuck(&self) -> bool {
        !self.waits.is_empty() || self.writers.iter().any(|writer| writer.is_in_doubt)
    }

    /// The inbox's row count, which each writer reports. `None` if the poll has found no writer.
    fn committed_rows(&self) -> Option<i64> {
        Some(self.writers.first()?.committed_rows)
    }

    /// Whether a writer of the previous poll seems to have committed since. A transaction that ends
    /// while it waits for a lock has probably timed out instead.
    fn has_commit_since(&self, previous: &Self) -> bool {
        previous.writers.iter().any(|writer| {
            let has_ended = self.writers.iter().all(|other| other.id != writer.id);
            has_ended && (writer.wait.is_none() || writer.is_committing)
        })
    }
}

impl Suspect {
    fn new(first: Poll) -> Self {
        Self {
            waits: first.waits.clone(),
            polls_without_wait: 0,
            committed_rows: first.committed_rows(),
            has_committed: false,
            previous: first,
        }
    }

    fn add_poll(&mut self, current: Poll) {
        // Short transactions can begin and commit between two polls. The row count reveals them.
        let has_row_count_changed = match (self.committed_rows, current.committed_rows()) {
            (Some(before), Some(now)) => before != now,
            (None, _) | (_, None) => false,
        };
        if has_row_count_changed || current.has_commit_since(&self.previous) {
            self.has_committed = true;
        }
        self.committed_rows = self.committed_rows.or(current.committed_rows());

        if current.seems_stuck() {
            self.waits = current.waits.clone();
            self.polls_without_wait = 0;
        } else {
            self.polls_without_wait += 1;
        }
        self.previous = current;
    }

    fn may_be_stalled(&self) -> bool {
        !self.has_committed && self.polls_without_wait <= MAX_GAP
    }
}

fn waiting_consumers_problem(waits: &[String]) -> Problem {
    let named = &waits[..waits.len().min(MAX_NAMED)];
    Problem::failing(ProblemKind::Stall, SUMMARY)
        .detail(named.join("\n"))
        .remedy(
            "Look up these sessions in pg_stat_activity to see their statements and why they are \
             waiting. If the wait event is SyncRep, make the synchronous standby available again. \
             Consumers continue once the cause is resolved.",
        )
}

fn hanging_commit_problem() -> Problem {
    Problem::failing(ProblemKind::Stall, SUMMARY)
        .detail(format!(
            "A small test write by inboxd did not commit within {} seconds.",
            PATIENCE.as_secs()
        ))
        .remedy(
            "Check the database server's disk, and check that the standbys in \
             synchronous_standby_names are connected. Consumers continue as soon as commits \
             succeed again.",
        )
}
