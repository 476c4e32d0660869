//! A random history of one partition, whose old records the inbox has always forgotten.

use inboxd::consumer::MessageId;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    forgotten::{Cut, HALT, OLD_MINUTES, elect_uncleanly},
    replaced_logs::in_minutes,
    *,
};
use crate::support::seed;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    Crash,
    CutTheLatestRecords,
    CutDeeply,
    CreateWithNewRecords,
    CreateWithOldRecords,
    ResetBackwards,
    ResetBeyondTheEnd,
}

/// Records that were sent together.
struct Run {
    ids: Range<usize>,
    is_old: bool,
    /// Removes all later runs.
    cut: Cut,
}

struct Story {
    random: StdRng,
    /// Members are dropped before their broker.
    members: Vec<Child>,
    node: Node,
    broker: Kafka,
    database: Database,
    log: Vec<Run>,
    next_id: usize,
    lag_minutes: i64,
}

impl Story {
    fn end(&self) -> i64 {
        self.log.iter().map(|run| run.ids.len() as i64).sum()
    }

    fn old_records(&self) -> usize {
        let old = self.log.iter().filter(|run| run.is_old);
        old.map(|run| run.ids.len()).sum()
    }

    async fn send(&mut self, count: usize, is_old: bool) {
        let ids = self.next_id..self.next_id + count;
        let time_ms = in_minutes(if is_old {
            OLD_MINUTES
        } else {
            self.lag_minutes
        });
        self.broker.send_stamped(ids.clone(), time_ms).await;
        self.next_id = ids.end;
        let cut = Cut::at_end(&self.node, &self.broker);
        self.log.push(Run { ids, is_old, cut });
    }

    /// Sends fewer or more records than a cut removes.
    async fn send_new(&mut self) {
        let count = self.random.random_range(1..80);
        self.send(count, false).await;
    }

    async fn stop_members(&mut self) {
        for member in self.members.drain(..) {
            member.terminate().await;
        }
    }

    /// Stops the oldest member or starts another, so that one or two run.
    async fn rebalance(&mut self) {
        if self.members.len() == 2 {
            self.members.remove(0).terminate().await;
        } else {
            self.members
                .push(Child::member(&self.broker, &self.database));
        }
    }

    async fn play(&mut self, step: Step) {
        let end_before = self.end();
        let is_reset = matches!(step, Step::ResetBackwards | Step::ResetBeyondTheEnd);
        if is_reset || self.random.random_bool(0.4) {
            self.stop_members().await;
        }
        match step {
            Step::Crash => {
                self.send_new().await;
                self.members.clear();
            }
            Step::CutTheLatestRecords | Step::CutDeeply => {
                let all_but_one = (self.log.len() - 1).max(1);
                self.log.truncate(if step == Step::CutDeeply {
                    1
                } else {
                    all_but_one
                });
                elect_uncleanly(&mut self.node, self.log.last().map(|run| &run.cut));
            }
            Step::CreateWithNewRecords | Step::CreateWithOldRecords => {
                self.broker.create_again().await;
                self.log.clear();
                if step == Step::CreateWithOldRecords {
                    let count = self.random.random_range(1..300);
                    self.send(count, true).await;
                }
            }
            Step::ResetBackwards => self.reset_to(self.old_records() as i64).await,
            Step::ResetBeyondTheEnd => self.reset_to(self.end() + 500).await,
        }
        self.send_new().await;
        self.rebalance().await;

        if let Some(cut) = self.settle().await {
            println!("halted at {cut}");
            let start = match step {
                Step::CreateWithOldRecords => 0,
                Step::ResetBeyondTheEnd => end_before,
                _ => panic!("a needless halt"),
            };
            self.stop_members().await;
            self.reset_to(start).await;
            self.send_new().await;
            self.rebalance().await;
            assert_eq!(
                self.settle().await,
                None,
                "the reset has not ended the halt"
            );
        }
    }

    async fn reset_to(&self, offset: i64) {
        self.broker.commit(&[(0, offset)]).await;
    }

    async fn is_processed(&self) -> bool {
        let ids: Vec<usize> = self.log.iter().flat_map(|run| run.ids.clone()).collect();
        let query = format!("select array{ids:?} <@ array(select id::int from work)");
        self.database.value(&query).await
    }

    /// Waits until the whole log is processed and committed, or returns the cut that a halt names.
    async fn settle(&self) -> Option<i64> {
        let cut = eventually("all work, or a halt", async || {
            if let Some(cut) = self.members.iter().find_map(halted_at) {
                return Some(Some(cut));
            }
            if !self.is_processed().await {
                return None;
            }
            (self.broker.positions().await[0]? == self.end() as u64).then_some(None)
        })
        .await;

        let repeated = "select count(*) - count(distinct id) from work";
        assert_eq!(self.database.value::<i64>(repeated).await, 0);
        if cut.is_none() {
            let old = self.log.iter().filter(|run| run.is_old);
            let ids = old.flat_map(|run| run.ids.clone());
            let keys: Vec<_> = ids.map(|id| MessageId::new(id).unwrap().uuid()).collect();
            let forget = sqlx::query("delete from inbox where message_id = any($1)").bind(keys);
            forget.execute(&self.database.pool).await.unwrap();
        }
        cut
    }
}

/// The offset of the reset that a member's status offers.
fn halted_at(member: &Child) -> Option<i64> {
    let status = member.status().filter(|status| status.contains(HALT))?;
    let (_, rest) = status.split_once("--to-offset ")?;
    rest.split('`').next()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_history_of_cuts_resets_and_rebalances_repeats_work_or_skips_a_record_silently() {
    let mut random = StdRng::seed_from_u64(seed());
    // The last step leaves no old record.
    let mut steps = [
        Step::Crash,
        Step::CutTheLatestRecords,
        Step::CutDeeply,
        Step::ResetBackwards,
        Step::ResetBeyondTheEnd,
        Step::CreateWithOldRecords,
        Step::CreateWithNewRecords,
    ];
    steps[..6].shuffle(&mut random);

    let node = Node::single("");
    let mut broker = start_at(node.port).await;
    broker.use_protocol(PROTOCOLS[random.random_range(0..PROTOCOLS.len())]);
    let mut story = Story {
        lag_minutes: [0, -10, -120][random.random_range(0..3)],
        random,
        members: Vec::new(),
        node,
        broker,
        database: prepared().await,
        log: Vec::new(),
        next_id: 0,
    };
    story.send(90, true).await;
    story.send(10, true).await;
    story.send_new().await;
    story.rebalance().await;
    assert_eq!(story.settle().await, None);

    for step in steps {
        println!("{step:?}");
        story.play(step).await;
    }
}
