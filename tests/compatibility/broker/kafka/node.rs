//! Servers of Apache Kafka and its command-line tools, which `tests/setup` installs.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use tempfile::TempDir;

use crate::support::{Process, free_port, succeeded};

/// The jars of the versions. Only a weekly test uses the oldest.
pub(super) const NEWEST: &str = "/var/tmp/inboxd-kafka/*";
pub(super) const OLDEST: &str = "/var/tmp/inboxd-kafka-3.9/*";

const CLUSTER_ID: &str = "aW5ib3hkLXRlc3RzLTAwMQ";

/// The password of the user `billing`.
pub(super) const PASSWORD: &str = "right";

/// Small sizes and short waits. Later settings override these.
const USUAL_SETTINGS: &str = "
log.dirs=data
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,\
    SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL
auto.create.topics.enable=false
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=1000
group.consumer.min.session.timeout.ms=1000
group.consumer.session.timeout.ms=6000
group.consumer.min.heartbeat.interval.ms=100
group.consumer.heartbeat.interval.ms=500
log.cleaner.backoff.ms=500
log.cleaner.dedupe.buffer.size=8388608
log.index.size.max.bytes=65536
log.retention.check.interval.ms=15000
";

/// Clients without a login may do everything, and the others only what an ACL allows.
const ACL_SETTINGS: &str = "
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:CN=trusted
";

const TLS_SETTINGS: &str = "
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=\\
    org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.ssl.ssl.client.auth=required
ssl.keystore.type=PEM
ssl.keystore.location=broker.pem
ssl.truststore.type=PEM
ssl.truststore.location=authority.crt
";

/// Writes NAME.crt and NAME.key for an authority, for the broker and for three clients.
const CERTIFICATES: &str = r#"
request() {
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj "/CN=$1" \
        -keyout "$1.key" "${@:2}"
}
sign() {
    request "$1" | openssl x509 -req -CA authority.crt -CAkey authority.key -days "$2" \
        -extfile <(echo subjectAltName=IP:127.0.0.1) -out "$1.crt"
}
request authority -x509 -out authority.crt
request stranger -x509 -out stranger.crt
sign expired 0
sign trusted 30
sign broker 30
cat broker.key broker.crt >broker.pem"#;

/// The broker of all tests that do not stop theirs. Each of them has its own topics and groups.
pub(super) static SHARED: LazyLock<Shared> = LazyLock::new(Shared::start);

pub(super) struct Shared {
    pub(super) port: u16,
    /// The port for SCRAM over TLS.
    pub(super) scram_port: u16,
    /// The port for TLS with a client certificate.
    pub(super) tls_port: u16,
    /// The folder with the certificates and the logs of the topics.
    pub(super) folder: PathBuf,
    _process: Process,
}

impl Shared {
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn start() -> Self {
        let [port, scram_port, tls_port] = [(); 3].map(|()| free_port());
        let secure = format!(",SASL_SSL://127.0.0.1:{scram_port},SSL://127.0.0.1:{tls_port}");
        let node = Node::configure(
            NEWEST,
            port,
            &(single_node(port, &secure) + ACL_SETTINGS + TLS_SETTINGS),
        );
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", CERTIFICATES]);
        succeeded(bash.current_dir(&node.folder).output().unwrap());

        // A static is never dropped, so the process must remove the folder.
        Self {
            port,
            scram_port,
            tls_port,
            folder: node.folder.path().to_owned(),
            _process: Process::start(&mut node.command(), node.folder, port),
        }
    }
}

/// A broker or a controller that a test can freeze, kill and start again.
pub(super) struct Node {
    pub(super) port: u16,
    /// Where a broker of a cluster listens for a login with SASL/PLAIN.
    pub(super) login_port: u16,
    jars: &'static str,
    process: Option<Process>,
    pub(super) folder: TempDir,
}

impl Node {
    /// Starts a broker that is its own controller.
    pub(super) fn single(further_settings: &str) -> Self {
        let port = free_port();
        let mut node = Self::configure(NEWEST, port, &(single_node(port, "") + further_settings));
        node.start();
        node
    }

    /// Starts a controller, and returns it with three brokers. Their ids are 0, 1 and 2.
    pub(super) fn cluster() -> (Self, [Self; 3]) {
        Self::cluster_of(NEWEST, [""; 3])
    }

    /// The same for a version, with further settings for each broker. Its rack is its id.
    pub(super) fn cluster_of(jars: &'static str, further: [&str; 3]) -> (Self, [Self; 3]) {
        let controller_port = free_port();
        let start = |id: usize, port: u16, own_settings: &str| {
            let settings = format!(
                "{ACL_SETTINGS}
                node.id={id}
                controller.quorum.voters=9@127.0.0.1:{controller_port}
                offsets.topic.replication.factor=3
                transaction.state.log.replication.factor=3
                min.insync.replicas=2
                {own_settings}"
            );
            let mut node = Self::configure(jars, port, &settings);
            node.start();
            node
        };
        let start_broker = |id: usize| {
            let (port, login_port) = (free_port(), free_port());
            let settings = format!(
                "process.roles=broker
                listeners=PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://127.0.0.1:{login_port}
                sasl.enabled.mechanisms=PLAIN
                listener.name.sasl_plaintext.plain.sasl.jaas.config=\
                    org.apache.kafka.common.security.plain.PlainLoginModule required \
                    user_billing=\"{PASSWORD}\";
                broker.rack={id}
                replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
                {}",
                further[id]
            );
            Self {
                login_port,
                ..start(id, port, &settings)
            }
        };
        let settings =
            format!("process.roles=controller\nlisteners=CONTROLLER://127.0.0.1:{controller_port}");
        (
            start(9, controller_port, &settings),
            [0, 1, 2].map(start_broker),
        )
    }

    fn configure(jars: &'static str, port: u16, settings: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let settings = format!("{USUAL_SETTINGS}{settings}");
        fs::write(folder.path().join("server.properties"), settings).unwrap();
        let user = format!("SCRAM-SHA-512=[name=billing,password={PASSWORD}]");
        let mut format = java(jars, "kafka.tools.StorageTool");
        format.args(["format", "--config", "server.properties"]);
        format.args(["--cluster-id", CLUSTER_ID, "--add-scram", &user]);
        succeeded(format.current_dir(&folder).output().unwrap());
        Self {
            port,
            login_port: 0,
            jars,
            process: None,
            folder,
        }
    }

    fn command(&self) -> Command {
        let mut command = java(self.jars, "kafka.Kafka");
        command.arg("server.properties").current_dir(&self.folder);
        command
    }

    pub(super) fn start(&mut self) {
        let unused = tempfile::tempdir().unwrap();
        self.process = Some(Process::start(&mut self.command(), unused, self.port));
    }

    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    /// Shuts the server down in the regular way, in which it hands its partitions over.
    pub(super) fn stop(&mut self) {
        self.process.take().unwrap().terminate();
    }

    /// Sends a signal, such as `STOP` or `CONT`.
    pub(super) fn signal(&self, signal: &str) {
        self.process.as_ref().unwrap().signal(signal);
    }
}

/// The settings of a broker that is its own controller.
fn single_node(port: u16, further_listeners: &str) -> String {
    let controller = format!("127.0.0.1:{}", free_port());
    format!(
        "node.id=0
        process.roles=broker,controller
        controller.quorum.voters=0@{controller}
        listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://{controller}{further_listeners}
        "
    )
}

/// The first file with the records of a partition, below the folder of a broker.
pub(super) fn log_file(folder: &Path, topic: &str, partition: i32) -> PathBuf {
    folder.join(format!("data/{topic}-{partition}/00000000000000000000.log"))
}

/// Runs a tool, such as `AclCommand` for `kafka-acls.sh`, and returns its output.
pub(super) async fn tool(class: &str, arguments: &str) -> String {
    let mut command = java(NEWEST, &format!("org.apache.kafka.tools.{class}"));
    command.args(arguments.split_whitespace());
    let output = tokio::process::Command::from(command).output().await;
    succeeded(output.unwrap())
}

fn java(jars: &str, class: &str) -> Command {
    let mut java = Command::new("java");
    // The quick compiler alone starts in half the CPU time.
    java.args(["-Xmx400m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
    java.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error");
    java.args(["-cp", jars, class]);
    java
}
