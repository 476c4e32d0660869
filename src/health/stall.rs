//! The outcome of inserts, whatever its cause: an inbox is stalled if its writers have been waiting
//! for seconds, and none of them has committed.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep};

use super::{Problem, ProblemKind};
use crate::{
    error::Result,
    postgres::{
        Session, Store,
        catalog::stalls::{self, Writer},
    },
    run::Observation,
};

/// How long writers are watched, and how long our own commit may take.
const PATIENCE: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The polls in a row that may find nobody waiting, as between a timeout and the next attempt.
const MAX_GAP: u32 = 5;

const MAX_NAMED: usize = 3;

const SUMMARY: &str = "consumers wait, and nothing commits";

/// The problems of stalled inboxes, by the oid of their tables.
pub(super) type Stalls = BTreeMap<u32, Problem>;

/// An inbox in which nothing is known to have committed since the watch began.
struct Suspect {
    committed_rows: i64,
    /// The writers at the last poll that found one waiting or in doubt.
    writers: Vec<Writer>,
    polls_without: u32,
}

/// Returns at once unless some writer waits, or may be waiting unseen.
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
    // From outside, a commit that hangs looks like a slow handler. Only a commit shows which it is.
    in_doubt.extend(inboxes.iter().filter(|_| found.server.lacks_standby));
    if !in_doubt.is_empty() && !Store::open(session).await?.can_commit(PATIENCE).await? {
        for inbox in in_doubt {
            stalls.entry(inbox).or_insert_with(of_commit);
        }
    }
    Ok(stalls)
}

/// The inboxes that always have a writer which is waiting or in doubt, and no sign of a commit.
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
        // A writer that was waiting for a lock and is gone has probably timed out.
        let has_committed = |old: &&Writer| {
            (old.wait.is_none() || old.is_committing) && now.iter().all(|one| one.id != old.id)
        };
        // Short transactions fall between two polls. The count of rows shows their commits.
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
    let detail = "A small write of inboxd's own did not commit within 2 seconds.";
    Problem::failing(ProblemKind::Stall, SUMMARY)
        .detail(detail)
        .remedy(
            "Check the disk, and that the standbys of synchronous_standby_names are connected. \
         Consumers go on once commits do.",
        )
}
