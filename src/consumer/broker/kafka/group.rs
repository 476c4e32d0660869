//! The callbacks of librdkafka's group member: what happens to offsets at a rebalance, and where
//! its statistics, errors and warnings go.

use std::{
    collections::BTreeSet,
    mem,
    sync::{Arc, Mutex},
};

use rdkafka::{
    ClientContext, Statistics, TopicPartitionList,
    client::DefaultClientContext,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance},
    error::{KafkaError, KafkaResult},
};

use super::{
    bookmarks::Bookmarks,
    commit_offsets,
    errors::Ending,
    outages::Outages,
    partition::Partition,
    renewable::Renewable,
    settings::Settings,
    starts,
    survey::{Inspector, Survey},
    topic_ids::TopicIds,
};
use crate::consumer::lock;

/// The facility of librdkafka's log. Its only warning says that an offset is outside the log, which
/// librdkafka reports in no other way.
const OFFSET_FACILITY: &str = "OFFSET";

pub(super) type Client = BaseConsumer<Group>;

/// The state of one client. librdkafka's callbacks run on the polling thread, so no other thread
/// takes these locks.
pub(super) struct Group {
    settings: Settings,
    pub(super) topics: BTreeSet<String>,
    pub(super) inspector: Arc<Renewable<Inspector>>,
    pub(super) outages: Outages,
    pub(super) bookmarks: Mutex<Bookmarks>,
    topic_ids: Mutex<TopicIds>,
    ending: Mutex<Option<Ending>>,
    /// The text of librdkafka's latest error, saved here because `poll` returns only an error code.
    latest_error_text: Mutex<String>,
}

impl Group {
    pub(super) fn new(
        settings: &Settings,
        topics: &BTreeSet<String>,
        inspector: Arc<Renewable<Inspector>>,
        outages: Outages,
    ) -> Self {
        Self {
            settings: settings.clone(),
            topics: topics.clone(),
            inspector,
            outages,
            bookmarks: Mutex::default(),
            topic_ids: Mutex::default(),
            ending: Mutex::default(),
            latest_error_text: Mutex::default(),
        }
    }

    /// The state for the client that replaces this one.
    pub(super) fn successor(&self, reason: &'static str) -> Self {
        tracing::warn!("the consumer replaces its Kafka client, because {reason}");
        let outages = self.outages.successor(&self.settings, reason);
        Self {
            topic_ids: Mutex::new(mem::take(&mut lock(&self.topic_ids))),
            ..Self::new(
                &self.settings,
                &self.topics,
                Arc::clone(&self.inspector),
                outages,
            )
        }
    }

    /// Creates a client, which joins the group in the background.
    pub(super) fn join(self) -> KafkaResult<Client> {
        let client: Client = self.settings.for_member().create_with_context(self)?;
        let topics: Vec<&str> = client.context().topics.iter().map(String::as_str).collect();
        client.subscribe(&topics)?;
        Ok(client)
    }

    /// Notes why the client must end. The end of the run takes precedence over a new client.
    pub(super) fn end(&self, reason: Ending) {
        let mut ending = lock(&self.ending);
        if !matches!(*ending, Some(Ending::NoValidOffset(_))) {
            *ending = Some(reason);
        }
    }

    pub(super) fn take_ending(&self) -> Option<Ending> {
        lock(&self.ending).take()
    }

    /// Describes the first halted partition, and says how many there are.
    pub(super) fn describe_halts(&self) -> Option<String> {
        let bookmarks = lock(&self.bookmarks);
        let halts = bookmarks
            .iter()
            .filter_map(|(partition, bookmark)| Some((partition, bookmark.describe_halt()?)));
        let (_, first) = halts.clone().min()?;
        Some(match halts.count() {
            1 => first,
            count => format!("{first}. In all, {count} partitions are halted, each with a warning"),
        })
    }

    /// Compares the assigned partitions with what the brokers say about their logs.
    pub(super) fn compare(&self, survey: &Survey) {
        self.learn_topic_ids(survey);
        let policy = self.settings.reset_policy();
        for bookmark in lock(&self.bookmarks).values_mut() {
            if let Some(ending) = bookmark.compare(survey, policy) {
                self.end(ending);
            }
        }
    }

    fn learn_topic_ids(&self, survey: &Survey) {
        // librdkafka never fetches from a new topic whose leader epoch is lower than the old one's.
        if lock(&self.topic_ids).learn(survey) {
            self.end(Ending::NewClient("a topic was created again"));
        }
    }

    /// A failure is only logged, because it can only cause redeliveries.
    pub(super) fn store_offsets(&self, client: &Client) {
        if let Err(error) = commit_offsets::store_offsets(client, &mut lock(&self.bookmarks)) {
            tracing::warn!(
                %error,
                "could not store Kafka offsets for the next commit, so records that were already \
                 processed may be delivered again"
            );
        }
    }

    fn assign_partitions(&self, client: &Client, assigned: &TopicPartitionList) {
        // The survey comes first, so that an old topic's offset never gets the id of a new topic.
        let partitions = assigned.elements().iter().map(Partition::of).collect();
        let survey = Survey::take(&self.inspector.get(), &self.topics, partitions);
        self.learn_topic_ids(&survey);

        let policy = self.settings.reset_policy();
        match starts::choose(client, assigned, &survey, &lock(&self.topic_ids), policy) {
            Ok((bookmarks, ending)) => {
                lock(&self.bookmarks).extend(bookmarks);
                if let Some(ending) = ending {
                    self.end(ending);
                }
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "could not read the committed offsets of the newly assigned Kafka partitions"
                );
                self.end(Ending::NewClient("it could not read the group's offsets"));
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
            if warning.contains(&format!(" {topic} [{number}]: ")) {
                bookmark.overrule_reset();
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
        for element in revoked.elements() {
            lock(&self.bookmarks).remove(&Partition::of(&element));
        }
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
