//! Consumers that run in processes of their own: the examples and `program.rs`.

use std::{ffi::OsStr, fs, process::ExitStatus};

use super::*;
use crate::{broker::examples::PROGRAMS, support::signal, toolchains::jdbc_url};

/// A running consumer. It is killed when it is dropped.
pub(super) struct Child {
    process: tokio::process::Child,
    output: NamedTempFile,
}

impl Child {
    /// Starts `program.rs` with the settings of this broker.
    pub(super) fn member(broker: &Kafka, database: &Database) -> Self {
        let mut arguments = vec![broker.topic(QUEUE), broker.topic(DEAD_LETTERS)];
        for (name, value) in broker.config.config_map() {
            arguments.push(format!("{name}={value}"));
        }
        // `config_map` hides it.
        if let Some(password) = broker.config.get("sasl.password") {
            arguments.push(format!("sasl.password={password}"));
        }
        Self::start(PROGRAMS.join("kafka_member"), &arguments, broker, database)
    }

    pub(super) fn example(broker: &Kafka, database: &Database) -> Self {
        Self::start(PROGRAMS.join("kafka"), &[], broker, database)
    }

    pub(super) fn start(
        program: impl AsRef<OsStr>,
        arguments: &[String],
        broker: &Kafka,
        database: &Database,
    ) -> Self {
        let output = NamedTempFile::new().unwrap();
        let process = tokio::process::Command::new("setpriv")
            .arg("--pdeathsig=KILL")
            .arg(program)
            .args(arguments)
            .env("DATABASE_URL", &database.url)
            .env("JDBC_DATABASE_URL", jdbc_url(database))
            .env("KAFKA_BROKERS", broker.address())
            .env("NO_COLOR", "1")
            // A process that aborts can leave a core file.
            .current_dir(env!("CARGO_TARGET_TMPDIR"))
            .stdout(output.as_file().try_clone().unwrap())
            .stderr(output.as_file().try_clone().unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self { process, output }
    }

    pub(super) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap()).into_owned()
    }

    /// The latest line with the status.
    pub(super) fn status(&self) -> Option<String> {
        let output = self.output();
        let line = output.lines().rfind(|line| line.starts_with("status: "));
        line.map(String::from)
    }

    /// Waits until the status contains this text.
    pub(super) async fn reports(&self, text: &str) {
        let is_reported = async || self.status()?.contains(text).then_some(());
        eventually(&format!("a report of {text:?}"), is_reported).await;
    }

    pub(super) fn signal(&self, name: &str) {
        signal(self.process.id().unwrap(), name);
    }

    pub(super) fn has_ended(&mut self) -> bool {
        self.process.try_wait().unwrap().is_some()
    }

    pub(super) async fn ended(&mut self) -> ExitStatus {
        let status = timeout(PATIENCE, self.process.wait()).await;
        status.expect("the end of a consumer").unwrap()
    }

    /// Sends SIGTERM, after which the consumer must end without an error.
    pub(super) async fn terminate(mut self) {
        self.signal("TERM");
        assert!(self.ended().await.success());
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // The test harness shows this if the test has failed.
        println!("The output of a consumer:\n{}", self.output());
    }
}
