//! The RabbitMQ server. It is conda-forge's, because Debian's 3.10 has no default delivery limit.

use std::{path::PathBuf, process::Command, sync::OnceLock};

use super::{Process, free_port, succeeded};

const PREFIX: &str = "/var/tmp/inboxd-rabbitmq";

/// One self-signed certificate serves as the authority, and another for both server and client.
const CERTIFICATES: &str = "set -e; new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -x509'
    openssl req $new -subj /CN=authority -keyout authority.key -out authority.pem
    openssl req $new -subj /CN=localhost -keyout key.pem -out certificate.pem \\
        -CA authority.pem -CAkey authority.key \\
        -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost";

pub(crate) struct Node {
    pub(crate) port: u16,
    pub(crate) tls_port: u16,
    pub(crate) folder: PathBuf,
    mapper_port: u16,
    _processes: [Process; 2],
}

/// Starts a node, which the tests share because that takes seconds.
pub(crate) fn node() -> &'static Node {
    static NODE: OnceLock<Node> = OnceLock::new();
    let start = || {
        let [port, tls_port, distribution, mapper] = [(); 4].map(|()| free_port());
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(format!("{PREFIX}/bin/epmd"));
        command.args(["-address", "127.0.0.1", "-port", &mapper.to_string()]);
        let mapping = Process::start(&mut command, tempfile::tempdir().unwrap(), mapper);

        let file = |name: &str| folder.path().join(name);
        let mut shell = Command::new("sh");
        succeeded(
            shell
                .args(["-c", CERTIFICATES])
                .current_dir(&folder)
                .output()
                .unwrap(),
        );
        let path = folder.path().to_owned();
        let settings = format!(
            "listeners.tcp.1 = 127.0.0.1:{port}
            listeners.ssl.1 = 127.0.0.1:{tls_port}
            ssl_options.cacertfile = {0}/authority.pem
            ssl_options.certfile = {0}/certificate.pem
            ssl_options.keyfile = {0}/key.pem
            ssl_options.verify = verify_peer
            ssl_options.fail_if_no_peer_cert = true\n",
            path.display()
        );
        std::fs::write(file("rabbitmq.conf"), settings).unwrap();
        std::fs::write(file("plugins"), "[].\n").unwrap();
        let mut command = Command::new(format!("{PREFIX}/lib/rabbitmq/sbin/rabbitmq-server"));
        command
            .env("PATH", format!("{PREFIX}/bin:/usr/bin:/bin"))
            .env("HOME", folder.path())
            .env("RABBITMQ_NODENAME", format!("inboxd-{port}@localhost"))
            .env("RABBITMQ_CONFIG_FILE", file("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", file("plugins"))
            .env("RABBITMQ_MNESIA_BASE", file("mnesia"))
            .env("RABBITMQ_LOG_BASE", file("log"))
            .env("RABBITMQ_PID_FILE", file("pid"))
            .env("RABBITMQ_DIST_PORT", distribution.to_string())
            // Several schedulers would spin on the cores that the other tests need, and take over a
            // minute to start on a busy machine. The tick lets a short consumer timeout fire.
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none -rabbit channel_tick_interval 200",
            )
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", mapper.to_string())
            .current_dir("/");
        Node {
            port,
            tls_port,
            folder: path,
            mapper_port: mapper,
            _processes: [Process::start(&mut command, folder, port), mapping],
        }
    };
    NODE.get_or_init(start)
}

/// Evaluates Erlang expressions in the node, for what AMQP cannot do.
pub(crate) async fn evaluate(expressions: String) {
    let node = node();
    let output = tokio::process::Command::new(format!("{PREFIX}/lib/rabbitmq/sbin/rabbitmqctl"))
        .args(["--node", &format!("inboxd-{}@localhost", node.port)])
        .args(["eval", &expressions])
        .env("PATH", format!("{PREFIX}/bin:/usr/bin:/bin"))
        .env("HOME", &node.folder)
        .env(
            "RABBITMQ_CTL_ERL_ARGS",
            "+S 1:1 +sbwt none -dist_listen false",
        )
        .env("ERL_EPMD_PORT", node.mapper_port.to_string())
        .output();
    succeeded(output.await.unwrap());
}
