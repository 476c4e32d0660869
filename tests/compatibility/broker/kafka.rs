//! The consumer on Apache Kafka. librdkafka's mock cluster serves only for faults that a single
//! real broker cannot be made to show.

mod backpressure;
mod child;
mod cluster;
mod commits;
mod dead_letters;
mod example;
mod forgotten;
mod group;
mod harmless;
mod node;
mod other_brokers;
mod other_languages;
mod outages;
mod positions;
mod records;
mod relay;
mod replaced_logs;
mod settings;
mod story;

use std::sync::{
    LazyLock,
    atomic::{AtomicU64, Ordering},
};

use inboxd::consumer::broker::KafkaSource;
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    admin::{
        AdminClient, AdminOptions, AlterConfig, NewTopic, ResourceSpecifier, TopicReplication,
    },
    client::DefaultClientContext,
    consumer::{BaseConsumer, CommitMode, Consumer as _, StreamConsumer},
    error::KafkaResult,
    message::{Header, Message, OwnedHeaders},
    mocking::MockCluster,
    producer::{DefaultProducerContext, FutureProducer, FutureRecord, Producer},
    topic_partition_list::TopicPartitionListElem,
};
use tempfile::NamedTempFile;
use tokio::{task::spawn_blocking, time::sleep};
use tracing_subscriber::EnvFilter;

use self::{
    child::Child,
    node::{Node, SHARED},
};
use super::{throughput::ByHand, *};

const PARTITIONS: i32 = 3;

/// Two strategies of the classic protocol, and the protocol that came with Kafka 4.
const PROTOCOLS: [&str; 3] = ["range", "cooperative-sticky", "consumer"];

/// The library's warnings in all tests, and its pauses of partitions. Kafka is polled on a thread
/// of its own, which logs only to the global subscriber.
static WARNINGS: LazyLock<NamedTempFile> = LazyLock::new(|| {
    let file = NamedTempFile::new().unwrap();
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(
            "inboxd=warn,inboxd::consumer::broker::kafka::poller=trace",
        ))
        .with_writer(file.reopen().unwrap())
        .init();
    file
});

/// Waits for a warning that contains all these texts.
async fn warned(texts: &[&str]) {
    let is_logged = async || (count_warnings(texts) > 0).then_some(());
    eventually(&format!("a warning with {texts:?}"), is_logged).await;
}

fn count_warnings(texts: &[&str]) -> usize {
    let log = std::fs::read_to_string(&*WARNINGS).unwrap();
    let is_match = |line: &&str| texts.iter().all(|text| line.contains(text));
    log.lines().filter(is_match).count()
}

/// The topics and the group of one test, and the settings with which its consumers connect.
struct Kafka {
    /// The beginning of the names of its topics.
    prefix: String,
    config: ClientConfig,
    /// The settings of the test's own clients.
    direct: ClientConfig,
    producer: FutureProducer,
    published: AtomicU64,
    proxy: Option<Proxy>,
}

type Mock = MockCluster<'static, DefaultProducerContext>;

/// Topics on the shared broker.
async fn start() -> Kafka {
    start_at(SHARED.port).await
}

/// Topics on a single broker.
async fn start_at(port: u16) -> Kafka {
    let broker = Kafka::new(format!("127.0.0.1:{port}"));
    for topic in [QUEUE, DEAD_LETTERS] {
        broker.create_topic(topic, PARTITIONS, 1).await;
    }
    broker
}

/// Topics on the shared broker, which the consumers reach through a proxy.
async fn start_behind_proxy() -> Kafka {
    let mut broker = start().await;
    broker.put_behind_proxy().await;
    broker
}

fn start_mock() -> (Kafka, Mock) {
    let mock = MockCluster::new(1).unwrap();
    let broker = Kafka::new(mock.bootstrap_servers());
    for topic in [QUEUE, DEAD_LETTERS] {
        let topic = broker.topic(topic);
        mock.create_topic(&topic, PARTITIONS, 1).unwrap();
    }
    (broker, mock)
}

impl Kafka {
    fn new(address: String) -> Self {
        static TESTS: AtomicU64 = AtomicU64::new(0);
        LazyLock::force(&WARNINGS);

        let prefix = format!("test-{}.", TESTS.fetch_add(1, Ordering::SeqCst));
        let mut direct = ClientConfig::new();
        direct
            .set("bootstrap.servers", address)
            .set("group.id", format!("{prefix}{QUEUE}"))
            .set("reconnect.backoff.max.ms", "500");
        let mut producer = direct.clone();
        producer.set("enable.idempotence", "true");
        let mut config = direct.clone();
        config
            .set("session.timeout.ms", "6000")
            .set("heartbeat.interval.ms", "300");
        Self {
            prefix,
            config,
            direct,
            producer: producer.create().unwrap(),
            published: AtomicU64::new(0),
            proxy: None,
        }
    }

    /// The full name of a topic such as [`QUEUE`]. Its consumer group has the same name.
    fn topic(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn address(&self) -> &str {
        self.direct.get("bootstrap.servers").unwrap()
    }

    async fn put_behind_proxy(&mut self) {
        let proxy = Proxy::start(SHARED.port).await;
        let advertised = |port: u16| [&b"127.0.0.1\0\0"[..], &port.to_be_bytes()].concat();
        proxy.replace_in_answers(advertised(SHARED.port), advertised(proxy.port));
        let address = format!("127.0.0.1:{}", proxy.port);
        self.config.set("bootstrap.servers", address);
        self.proxy = Some(proxy);
    }

    /// Chooses one of the [`PROTOCOLS`].
    fn use_protocol(&mut self, protocol: &str) {
        if protocol == "consumer" {
            // Under this protocol, the broker sets both times.
            self.config.remove("session.timeout.ms");
            self.config.remove("heartbeat.interval.ms");
            self.config.set("group.protocol", protocol);
        } else {
            self.config.set("partition.assignment.strategy", protocol);
        }
    }

    fn admin(&self) -> (AdminClient<DefaultClientContext>, AdminOptions) {
        let options = AdminOptions::new()
            .request_timeout(Some(PATIENCE))
            .operation_timeout(Some(PATIENCE));
        (self.direct.create().unwrap(), options)
    }

    /// Creates a topic, and waits until its leaders answer.
    async fn create_topic(&self, name: &str, partitions: i32, replicas: i32) {
        let replication = TopicReplication::Fixed(replicas);
        self.create_topic_with(name, partitions, replication).await;
    }

    async fn create_topic_with(
        &self,
        name: &str,
        partitions: i32,
        replication: TopicReplication<'_>,
    ) {
        let (name, (admin, options)) = (self.topic(name), self.admin());
        let topic = NewTopic::new(&name, partitions, replication);
        // A broker can accept connections before the controller lets it have partitions.
        eventually("a new topic", async || {
            let mut results = admin.create_topics([&topic], &options).await.unwrap();
            results.remove(0).ok()
        })
        .await;

        let mut all = TopicPartitionList::new();
        all.add_partition_range(&name, 0, partitions - 1);
        all.set_all_offsets(Offset::End).unwrap();
        eventually("the leaders of a new topic", async || {
            let all = all.clone();
            let ends = self.ask(|client| client.offsets_for_times(all, PATIENCE));
            let ends = ends.await.ok()?;
            ends.elements().iter().try_for_each(|end| end.error()).ok()
        })
        .await;
    }

    /// Deletes [`QUEUE`], and creates it again.
    async fn create_again(&self) {
        let (topic, (admin, options)) = (self.topic(QUEUE), self.admin());
        let mut results = admin.delete_topics(&[&topic], &options).await.unwrap();
        results.remove(0).unwrap();
        self.create_topic(QUEUE, PARTITIONS, 1).await;
    }

    /// Replaces the settings of a topic, and waits until the broker has applied them.
    async fn configure(&self, name: &str, settings: &[(&str, &str)]) {
        let (name, (admin, options)) = (self.topic(name), self.admin());
        let topic = ResourceSpecifier::Topic(&name);
        let mut change = AlterConfig::new(topic);
        change.entries.extend(settings.iter().copied());
        let mut results = admin.alter_configs([&change], &options).await.unwrap();
        results.remove(0).unwrap();

        eventually("the settings of a topic", async || {
            let mut results = admin.describe_configs([&topic], &options).await.unwrap();
            let found = results.remove(0).unwrap();
            let value_of = |name| found.get(name)?.value.as_deref();
            let is_applied = |&(name, value)| value_of(name) == Some(value);
            settings.iter().all(is_applied).then_some(())
        })
        .await;
    }

    /// Makes a request with a new client that is not a member of the group.
    async fn ask<T: Send + 'static>(
        &self,
        request: impl FnOnce(&BaseConsumer) -> T + Send + 'static,
    ) -> T {
        let config = self.direct.clone();
        let ask = move || request(&config.create().unwrap());
        spawn_blocking(ask).await.unwrap()
    }

    /// Sends a record with this id to a partition of [`QUEUE`], in a batch of its own.
    async fn send(&self, partition: i32, id: impl ToString, payload: Option<&[u8]>) {
        self.send_with(&self.producer, partition, id, payload).await;
    }

    async fn send_with(
        &self,
        producer: &FutureProducer,
        partition: i32,
        id: impl ToString,
        payload: Option<&[u8]>,
    ) {
        let (topic, id) = (self.topic(QUEUE), id.to_string());
        let (key, value) = ("event-id", Some(&id));
        let record = FutureRecord::<str, [u8]> {
            partition: Some(partition),
            key: Some(&id),
            payload,
            headers: Some(OwnedHeaders::new().insert(Header { key, value })),
            ..FutureRecord::to(&topic)
        };
        producer.send(record, PATIENCE).await.unwrap();
        self.published.fetch_add(1, Ordering::SeqCst);
    }

    /// Sends sound records with these ids to a partition of [`QUEUE`].
    async fn send_all(&self, partition: i32, ids: Range<usize>) {
        for id in ids {
            self.send(partition, id, Some(b"sound")).await;
        }
    }

    /// Sends records with this timestamp to partition 0 of [`QUEUE`]. It uses a new producer, which
    /// remembers nothing about an earlier log.
    async fn send_stamped(&self, ids: Range<usize>, timestamp_ms: i64) {
        let mut config = self.direct.clone();
        let producer: FutureProducer = config.set("enable.idempotence", "true").create().unwrap();
        let topic = self.topic(QUEUE);
        let send = |id: usize| {
            let id = id.to_string();
            let (key, value) = ("event-id", Some(&id));
            let record = FutureRecord::to(&topic)
                .partition(0)
                .timestamp(timestamp_ms)
                .key(&id)
                .payload("sound")
                .headers(OwnedHeaders::new().insert(Header { key, value }));
            producer.send_result(record).unwrap()
        };
        for confirmation in ids.map(send).collect::<Vec<_>>() {
            confirmation.await.unwrap().unwrap();
        }
    }

    /// Sends a record of 16 MiB, which makes a source pause its partitions unless its buffer is
    /// empty. It takes 66 kB in the log.
    async fn send_oversized(&self, partition: i32, id: impl ToString) {
        let mut config = self.direct.clone();
        config.set("compression.type", "lz4");
        config.set("message.max.bytes", "20000000");
        let (producer, payload) = (config.create().unwrap(), vec![0; 16 << 20]);
        self.send_with(&producer, partition, id, Some(&payload))
            .await;
    }

    /// Sends records in a transaction, which the caller ends. Its marker takes one more offset.
    async fn send_in_transaction(&self, partition: i32, ids: Range<usize>) -> FutureProducer {
        let mut config = self.direct.clone();
        config.set("transactional.id", format!("{}{ids:?}", self.prefix));
        let producer: FutureProducer = config.create().unwrap();
        producer.init_transactions(PATIENCE).unwrap();
        producer.begin_transaction().unwrap();
        for id in ids {
            self.send_with(&producer, partition, id, Some(b"sound"))
                .await;
        }
        producer
    }

    /// Deletes the records before an offset, as the topic's retention does.
    async fn delete_records(&self, partition: i32, before: i64) {
        let (admin, options) = self.admin();
        let list = self.offsets(&[(partition, before)]);
        let starts = admin.delete_records(&list, &options).await.unwrap();
        starts.elements()[0].error().unwrap();
    }

    fn offsets(&self, offsets: &[(i32, i64)]) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for &(partition, offset) in offsets {
            list.add_partition_offset(&self.topic(QUEUE), partition, Offset::Offset(offset))
                .unwrap();
        }
        list
    }

    /// Commits offsets in partitions of [`QUEUE`]. Kafka refuses that while the group has members.
    async fn try_to_commit(&self, offsets: &[(i32, i64)]) -> KafkaResult<()> {
        let list = self.offsets(offsets);
        self.ask(move |client| client.commit(&list, CommitMode::Sync))
            .await
    }

    async fn commit(&self, offsets: &[(i32, i64)]) {
        // The first commit on a broker has to wait for its coordinator.
        eventually("a commit", async || self.try_to_commit(offsets).await.ok()).await;
    }

    /// The group's committed offset in each partition of [`QUEUE`].
    async fn positions(&self) -> Vec<Option<u64>> {
        let mut all = TopicPartitionList::new();
        all.add_partition_range(&self.topic(QUEUE), 0, PARTITIONS - 1);
        let committed = eventually("the group's offsets", async || {
            let all = all.clone();
            let committed = self.ask(|client| client.committed_offsets(all, PATIENCE));
            committed.await.ok()
        })
        .await;
        let offset = |element: TopicPartitionListElem<'_>| {
            u64::try_from(element.offset().to_raw().unwrap()).ok()
        };
        committed.elements().into_iter().map(offset).collect()
    }

    /// Waits until the group has committed this offset in a partition of [`QUEUE`].
    async fn committed(&self, partition: usize, offset: u64) {
        let is_committed = async || (self.positions().await[partition]? == offset).then_some(());
        eventually(&format!("a commit of offset {offset}"), is_committed).await;
    }

    /// Gives the user `billing` a permission, in the words of `kafka-acls.sh`.
    async fn grant(&self, permission: &str) {
        let address = self.address();
        let grant = format!("--bootstrap-server {address} --add --allow-principal User:billing");
        node::tool("AclCommand", &format!("{grant} {permission}")).await;
    }

    /// Runs `kafka-consumer-groups.sh --reset-offsets`. `partitions` is empty, or such as `:0`.
    async fn reset_offsets(&self, partitions: &str, target: &str) {
        let (address, group) = (self.address(), self.topic(QUEUE));
        let arguments = format!(
            "--bootstrap-server {address} --group {group} --topic {group}{partitions}
            --reset-offsets {target} --execute"
        );
        // The tool changes nothing while the group has members, but still succeeds.
        eventually("a reset of the group's offsets", async || {
            let output = node::tool("consumer.group.ConsumerGroupCommand", &arguments).await;
            (!output.contains("Error")).then_some(())
        })
        .await;
    }
}

impl Broker for Kafka {
    type Source = KafkaSource;

    const HAS_KEYS: bool = true;

    async fn publish(&self, messages: &[RawDelivery]) {
        let send = |message: &RawDelivery| {
            let mut headers = OwnedHeaders::new();
            for (key, value) in &message.headers {
                let value = Some(value);
                headers = headers.insert(Header { key, value });
            }
            let key = message.header("key").or(message.header("event-id"));
            let topic = self.topic(&message.topic);
            let record = FutureRecord::to(&topic)
                .key(key.unwrap_or_default())
                .payload(&message.payload)
                .headers(headers);
            self.producer.send_result(record).unwrap()
        };
        for confirmation in messages.iter().map(send).collect::<Vec<_>>() {
            confirmation.await.unwrap().unwrap();
            self.published.fetch_add(1, Ordering::SeqCst);
        }
    }

    async fn source_of(&self, queue: &str, dead_letters: &str) -> KafkaSource {
        let (queue, mut config) = (self.topic(queue), self.config.clone());
        config.set("group.id", &queue);
        KafkaSource::new(config.config_map(), [queue], self.topic(dead_letters))
    }

    async fn unacknowledged(&self) -> u64 {
        let acknowledged: u64 = self.positions().await.into_iter().flatten().sum();
        self.published.load(Ordering::SeqCst) - acknowledged
    }

    fn set_reachable(&self, is_reachable: bool) {
        set_reachable(self.proxy.as_ref().unwrap(), is_reachable);
    }

    async fn consume_by_hand(&self, by_hand: ByHand<'_>) {
        let mut config = self.config.clone();
        // It fetches and commits as often as the library. But it commits the offsets that it has
        // received, without tracking which of them are processed, so a crash would lose messages.
        let consumer: StreamConsumer = config
            .set("auto.offset.reset", "earliest")
            .set("auto.commit.interval.ms", "1000")
            .set("check.crcs", "true")
            .set("queued.min.messages", "10000")
            .set("fetch.queue.backoff.ms", "50")
            .create()
            .unwrap();
        consumer.subscribe(&[&self.topic(QUEUE)]).unwrap();
        by_hand
            .run(
                consumer.stream(),
                |message| message.payload().unwrap(),
                async |_| {},
            )
            .await;
    }
}

conformance!(unordered: start(), ordered: start());

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_worked_on_once() {
    storm::one_at_a_time(start_behind_proxy().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_keep_each_key_in_order() {
    let broker = start_behind_proxy().await;
    storm::in_ordered_batches(broker, storm::Handler::PerMessage).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_of_whole_batches_keeps_each_key_in_order() {
    let broker = start_behind_proxy().await;
    storm::in_ordered_batches(broker, storm::Handler::PerBatch).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn throughput() {
    throughput::compare(start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn replays() {
    replay::compare(start().await, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn alternating_replays() {
    replay::compare(start().await, throughput::BATCH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn memory_with_a_backlog() {
    throughput::memory(start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn long_backlog() {
    let broker = start().await;
    let [topic, dead] = [QUEUE, DEAD_LETTERS].map(|name| broker.topic(name));
    backlog::measure(&broker, [broker.address(), &topic, &dead]).await;
}
