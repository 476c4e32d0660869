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

const MAX_NAMED: usize = 3;

const SUMMARY: &str = "consumers wait, and nothing commits";

/// The problem to report for each stalled inbox, by the oid of the inbox table.
pub(super) type Stalls = BTreeMap<u32, Problem>;

/// An inbox that may be stalled: no commit has been seen in it since polling began.
struct Suspect {
    committed_rows: i64,
    /// The inbox's writing transactions, from the last poll in which one seemed to be waiting.
    writers: Vec<Writer>,
    polls_without: u32,
}

/// Finds the stalled inboxes. It polls for two seconds only if a transaction seems to be waiting.
pub(super) async fn find(session: &mut Session, found: &Observation) -> Result<Stalls> {
    let inboxes = Vec::from_iter(found.inboxes.iter().map(|inbox| inbox.parent.oid));
    let (mut stalls, mut in_doubt) = (Stalls::new(), Vec::new());
    for (inbox, suspect) in watch(session, &inboxes).await? {
        let waits = Vec::from_iter(suspect.writers.into_iter().filter_map(|one| one.wait));
        if waits.is_empty() {
            in_doubt.push(inbox);
        } else {
            stalls.insert(inbox, of_waits(&waits));
        }
    }
    // A hanging commit can look like a slow consumer. A test commit tells the two apart.
    in_doubt.extend(inboxes.iter().filter(|_| found.server.lacks_standby));
    if !in_doubt.is_empty() && !Store::open(session).await?.can_commit(PATIENCE).await? {
        for inbox in in_doubt {
            stalls.entry(inbox).or_insert_with(of_commit);
        }
    }
    Ok(stalls)
}

/// Polls for two seconds, and returns the inboxes in which writers kept waiting and none committed.
async fn watch(session: &mut Session, inboxes: &[u32]) -> Result<BTreeMap<u32, Suspect>> {
    let (start, mut last) = (Instant::now(), stalls::writers(session, inboxes).await?);
    let suspect = |writer: &Writer| Suspect {
        committed_rows: writer.committed_rows,
        writers: Vec::new(),
        polls_without: 0,
    };
    let doubtful = last.iter().filter(|writer| writer.may_be_waiting());
    let mut suspects = BTreeMap::from_iter(doubtful.map(|one| (one.inbox, suspect(one))));
    while !suspects.is_empty() && start.elapsed() < PATIENCE {
        sleep(POLL_INTERVAL).await;
        let present = stalls::writers(session, inboxes).await?;
        suspects.retain(|inbox, suspect| {
            let [before, now] = [&last, &present]
                .map(|all| Vec::from_iter(all.iter().filter(|one| one.inbox == *inbox)));
            suspect.is_still_stalled(&before, &now)
        });
        last = present;
    }
    Ok(suspects)
}

impl Suspect {
    fn is_still_stalled(&mut self, before: &[&Writer], now: &[&Writer]) -> bool {
        // A transaction that ends while it waits for a lock has probably timed out, not committed.
        let has_committed = |old: &&Writer| {
            (old.wait.is_none() || old.is_committing) && now.iter().all(|one| one.id != old.id)
        };
        // Short transactions can begin and commit between two polls. The row count reveals them.
        let has_new_rows = now
            .iter()
            .any(|one| one.committed_rows != self.committed_rows);
        self.polls_without += 1;
        if now.iter().any(|one| one.may_be_waiting()) {
            self.writers = now.iter().map(|one| (*one).clone()).collect();
            self.polls_without = 0;
        }
        !before.iter().any(has_committed) && !has_new_rows && self.polls_without <= MAX_GAP
    }
}

fn of_waits(waits: &[String]) -> Problem {
    let named = waits[..waits.len().min(MAX_NAMED)].join("\n");
    Problem::failing(ProblemKind::Stall, SUMMARY)
        .detail(named)
        .remedy(
            "Find out why these sessions wait: pg_stat_activity has their statements. For SyncRep, \
         bring the synchronous standby back. Consumers then go on.",
        )
}

fn of_commit() -> Problem {
    let detail = "A small test write by inboxd did not commit within 2 seconds.";
    Problem::failing(ProblemKind::Stall, SUMMARY)
        .detail(detail)
        .remedy(
            "Check the disk, and that the standbys of synchronous_standby_names are connected. \
         Consumers go on once commits do.",
        )
}
