//! The callbacks of librdkafka's group member: what happens to offsets at a rebalance, and where
//! its statistics, errors and warnings go.

use std::{
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rdkafka::{
    ClientContext, Statistics, TopicPartitionList,
    client::DefaultClientContext,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance},
    error::{KafkaError, KafkaResult},
};

use super::{
    bookmarks::{Bookmarks, State},
    commit_offsets, log_checks,
    log_ends::{Answer, Inspector, REQUEST_TIMEOUT},
    outages::Outages,
    rewinds::Decision,
    settings::Settings,
    starts,
    unacknowledged::{Partition, Partitions},
};
use crate::consumer::lock;

/// The facility of librdkafka's log. Its only warning says that an offset is outside the log, which
/// librdkafka reports in no other way.
const OFFSET_FACILITY: &str = "OFFSET";

/// A broker that does not answer must not delay the last commit for long.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type Client = BaseConsumer<Group>;

/// The state that the polling thread shares with librdkafka's callbacks and with `log_watch.rs`.
pub(super) struct Group {
    pub(super) partitions: Partitions,
    pub(super) bookmarks: Bookmarks,
    pub(super) outages: Outages,
    pub(super) inspector: Arc<Inspector>,
    pub(super) settings: Settings,
    /// Whether a partition was assigned whose committed offset could not be read.
    lacks_bookmarks: AtomicBool,
    /// The text of librdkafka's latest error, saved here because `poll` returns only an error code.
    latest_error_text: Mutex<String>,
}

impl Group {
    pub(super) fn new(settings: &Settings, inspector: Inspector, outages: Outages) -> Self {
        Self {
            partitions: Partitions::default(),
            bookmarks: Bookmarks::default(),
            outages,
            inspector: Arc::new(inspector),
            settings: settings.clone(),
            lacks_bookmarks: AtomicBool::new(false),
            latest_error_text: Mutex::default(),
        }
    }

    /// Whether a new client must take over, and start at the committed offsets. A seek would not be
    /// enough, because librdkafka never fetches from a new topic whose leader epoch is lower.
    pub(super) fn needs_new_client(&self) -> bool {
        self.lacks_bookmarks.load(Ordering::Relaxed)
            || self.outages.needs_new_client()
            || lock(&self.bookmarks)
                .values()
                .any(|each| each.state == State::Moved)
    }

    /// Describes the first halted partition, and says how many there are.
    pub(super) fn describe_halts(&self) -> Option<String> {
        let bookmarks = lock(&self.bookmarks);
        let halts = bookmarks
            .iter()
            .filter_map(|(partition, bookmark)| match bookmark.state {
                State::Halted { cut } => Some((partition, bookmark.position?, cut)),
                _ => None,
            });
        let (partition, position, cut) = halts.clone().min()?;
        let first = Decision::HaltAt(cut).describe(partition, position);
        Some(match halts.count() {
            1 => first,
            count => format!("{first}. In all, {count} partitions are halted, each with a warning"),
        })
    }

    /// Compares the logs of the assigned partitions with their marks, and returns their ends.
    pub(super) fn check_logs(&self) -> Answer {
        log_checks::check(
            &self.inspector,
            &self.settings,
            &self.bookmarks,
            REQUEST_TIMEOUT,
        )
    }

    /// With `auto.offset.reset = error`, librdkafka does not say which offset is outside its log.
    pub(super) fn suspend_beyond_ends(&self) {
        let ends = self.check_logs().unwrap_or_default();
        for (partition, bookmark) in lock(&self.bookmarks).iter_mut() {
            if let Some(Ok(end)) = ends.get(partition)
                && bookmark.position > Some(*end)
            {
                bookmark.suspend(*end);
            }
        }
    }

    /// Makes the marks cover the last records. The bookmarks are taken away meanwhile, or an
    /// earlier check that is still in progress could take the place of this one.
    pub(super) fn check_logs_before_leaving(&self) {
        let taken = mem::take(&mut *lock(&self.bookmarks));
        let checked =
            log_checks::check_alone(&self.inspector, &self.settings, taken, LAST_CHECK_TIMEOUT);
        *lock(&self.bookmarks) = checked;
    }

    /// A failure is only logged, because it can only cause redeliveries.
    pub(super) fn store_offsets(&self, client: &Client) {
        let result = commit_offsets::store_offsets(client, &self.partitions, &self.bookmarks);
        if let Err(error) = result {
            tracing::warn!(
                %error,
                "could not store Kafka offsets for the next commit, so records that were already \
                 processed may be delivered again"
            );
        }
    }

    fn assign_partitions(&self, client: &Client, assigned: &TopicPartitionList) {
        match starts::choose(client, &self.inspector, &self.settings, assigned) {
            Ok(bookmarks) => lock(&self.bookmarks).extend(bookmarks),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "could not read the committed offsets of the newly assigned Kafka partitions, \
                     so the consumer joins its group again"
                );
                self.lacks_bookmarks.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns the text of the error that `poll` has just returned.
    pub(super) fn take_error_text(&self) -> String {
        mem::take(&mut *lock(&self.latest_error_text))
    }

    /// Suspends the partition whose offset librdkafka is resetting. Its warning names the
    /// partition, and arrives before any record from the new offset.
    fn overrule_reset(&self, warning: &str) {
        let warning = format!(" {warning}");
        for (Partition { topic, number }, bookmark) in lock(&self.bookmarks).iter_mut() {
            // Without a position, librdkafka only repeats its search for the first one.
            if let Some(position) = bookmark.position
                && warning.contains(&format!(" {topic} [{number}]: "))
            {
                bookmark.suspend(position);
            }
        }
    }

    /// Stores the last offsets of the revoked partitions, and stops tracking them.
    fn revoke_partitions(&self, client: &Client, revoked: &TopicPartitionList) {
        // Resume revoked partitions, or they would still be paused when they are assigned again.
        if let Err(error) = client.resume(revoked) {
            tracing::warn!(
                %error,
                "could not resume the revoked Kafka partitions, so they may still be paused when \
                 they are assigned to this consumer again"
            );
        }
        // Store the offsets first, because revoking forgets them.
        self.store_offsets(client);
        let is_revoked = |partition: &Partition| {
            let found = revoked.find_partition(&partition.topic, partition.number);
            found.is_some()
        };
        self.partitions.revoke(is_revoked);
        lock(&self.bookmarks).retain(|partition, _| !is_revoked(partition));
    }
}

impl ClientContext for Group {
    /// Saves the text of the error for [`Group::take_error_text`].
    fn error(&self, _: KafkaError, reason: &str) {
        *lock(&self.latest_error_text) = reason.to_owned();
    }

    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        if matches!(level, RDKafkaLogLevel::Warning) && facility == OFFSET_FACILITY {
            self.overrule_reset(message);
        } else {
            DefaultClientContext.log(level, facility, message);
        }
    }

    fn stats(&self, statistics: Statistics) {
        self.outages.record_statistics(statistics);
    }
}

impl ConsumerContext for Group {
    /// Receives the result of each background commit, which can also fail for only some partitions.
    fn commit_callback(&self, result: KafkaResult<()>, offsets: &TopicPartitionList) {
        let check_partitions = |()| offsets.elements().iter().try_for_each(|each| each.error());
        let error = result.and_then(check_partitions).err();
        self.outages
            .record_commit(error.and_then(|error| error.rdkafka_error_code()));
    }

    /// Secures the offsets before librdkafka changes the assignment.
    fn pre_rebalance(&self, client: &Client, rebalance: &Rebalance<'_>) {
        match rebalance {
            Rebalance::Assign(assigned) if assigned.count() > 0 => {
                self.assign_partitions(client, assigned);
            }
            Rebalance::Revoke(revoked) => self.revoke_partitions(client, revoked),
            Rebalance::Assign(_) | Rebalance::Error(_) => {}
        }
    }
}
