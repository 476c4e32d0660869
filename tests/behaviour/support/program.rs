//! The `inboxd` program, run to its end or as a service.

use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use chrono::{DateTime, Utc};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::{Clock, Database, PATIENCE, database, eventually, free_port, programs};

/// Each service gets this token, and [`Service::request`] sends it, unless the test removes or
/// replaces it.
pub(crate) const ADMIN_TOKEN: &str = "the-admin-token-of-the-tests";

/// A command line of `inboxd`, with nothing from the test's own environment that would configure
/// it.
pub(crate) struct Program {
    command: Command,
    folder: TempDir,
}

/// A command without the test's own `INBOXD_…` and `PG…` variables. inboxd would take them for its
/// settings, or warn about them.
pub(super) fn without_inherited_settings(program: &str) -> Command {
    let mut command = Command::new(program);
    let configures = |name: &str| name.starts_with("INBOXD_") || name.starts_with("PG");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(configures)) {
        command.env_remove(name);
    }
    command
}

/// `inboxd` with these arguments on a database.
pub(crate) fn inboxd(database: &Database, arguments: &[&str]) -> Program {
    // The program is killed if the thread that started it ends, so that it never outlives the
    // tests.
    let mut command = without_inherited_settings("setpriv");
    command
        .args(["--pdeathsig=KILL", env!("CARGO_BIN_EXE_inboxd")])
        .args(arguments);
    command
        .env("DATABASE_URL", &database.url)
        // An adoption would watch for a minute. The tests of the watch override this.
        .env("INBOXD_WATCH", "0s")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if arguments.contains(&"adopt") && !arguments.contains(&"--undo") {
        // A table with rows needs a retention. A flag overrides this one.
        command.env("INBOXD_RETENTION", "7d");
    }
    if arguments.contains(&"serve") {
        command.env("INBOXD_ADMIN_TOKEN", ADMIN_TOKEN);
    }
    if arguments.contains(&"--embedded") {
        command.env("PG_BINDIR", programs());
    }
    command.envs(database.clock.iter().flat_map(|clock| clock.environment()));
    let folder = tempfile::tempdir().unwrap();
    command.current_dir(&folder);
    Program { command, folder }
}

/// A new inbox on the shared server, and a service for it with this configuration.
pub(crate) async fn serve_new_inbox(config: &str) -> (Database, Service) {
    let database = database().await;
    inboxd(&database, &["init"]).run().await.success();
    let service = inboxd(&database, &["serve"]).config(config).start();
    service.wait_for_listener().await;
    (database, service)
}

impl Program {
    pub(crate) fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Leaves `adopt` with the watch and the retention that a user gets without flags.
    pub(crate) fn without_test_defaults(mut self) -> Self {
        self.command.env_remove("INBOXD_WATCH");
        self.command.env_remove("INBOXD_RETENTION");
        self
    }

    /// Leaves a service without [`ADMIN_TOKEN`].
    pub(crate) fn without_token(mut self) -> Self {
        self.command.env_remove("INBOXD_ADMIN_TOKEN");
        self
    }

    /// Gives the program a configuration file with this text.
    pub(crate) fn config(mut self, toml: &str) -> Self {
        // The variable would override the file.
        if self.command.as_std().get_args().any(|one| one == "adopt") {
            self.command.env_remove("INBOXD_RETENTION");
        }
        let file = self.folder.path().join("inboxd.toml");
        std::fs::write(&file, toml).unwrap();
        self.env("INBOXD_CONFIG", file)
    }

    /// Runs the program under a clock, usually that of the database's server.
    pub(crate) fn clock(mut self, clock: &Clock) -> Self {
        self.command.envs(clock.environment());
        self
    }

    /// Limits the number of files that the program may have open.
    pub(crate) fn limit_files(mut self, files: u32) -> Self {
        let inner = self.command.as_std();
        let mut command = Command::new("prlimit");
        command
            .arg(format!("--nofile={files}"))
            .arg(inner.get_program())
            .args(inner.get_args());
        for (name, value) in inner.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.stdin(Stdio::null()).kill_on_drop(true);
        self.command = command;
        self
    }

    /// Runs the program to its end.
    pub(crate) async fn run(mut self) -> Output {
        let output = tokio::time::timeout(PATIENCE, self.command.output()).await;
        let output = output
            .unwrap_or_else(|_| panic!("{:?} has not ended", self.command))
            .unwrap();
        let output = Output {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        };
        assert!(!output.stderr.contains("panicked at"), "{output:?}");
        output
    }

    /// Starts the program as a service whose HTTP listener has a free port.
    pub(crate) fn start(self) -> Service {
        let log = File::create(self.folder.path().join("log")).unwrap();
        self.start_with_log(log)
    }

    pub(crate) fn start_with_log(self, log: File) -> Service {
        let port = free_port();
        let mut program = self.env("INBOXD_HTTP__LISTEN", format!("127.0.0.1:{port}"));
        program.command.stdout(log.try_clone().unwrap()).stderr(log);
        let process = program.command.spawn().unwrap();
        let mut variables = program.command.as_std().get_envs();
        Service {
            process,
            has_admin_token: variables.any(|(_, value)| value == Some(ADMIN_TOKEN.as_ref())),
            url: format!("http://127.0.0.1:{port}"),
            folder: program.folder,
        }
    }
}

/// What a command printed, and its exit code. The code is `None` if a signal ended it.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Output {
    /// Panics unless the command succeeded.
    #[track_caller]
    pub(crate) fn success(self) -> Self {
        assert_eq!(self.code, Some(0), "{}{}", self.stdout, self.stderr);
        self
    }

    /// The steps of a run with `--json` that were done, such as `drop inbox_2027_03_01`.
    pub(crate) fn steps(&self) -> Vec<String> {
        let json = self.json();
        let steps = json["run"]["steps"].as_array().unwrap().iter();
        let describe = |step: &Value| {
            let table = step["partition"]
                .as_str()
                .or(step["inbox"].as_str())
                .unwrap();
            format!(
                "{} {}",
                step["action"].as_str().unwrap(),
                table.split_once('.').unwrap().1
            )
        };
        steps
            .filter(|step| step["outcome"] == "done")
            .map(describe)
            .collect()
    }

    /// The tables on which a run with `--json` has done this action.
    pub(crate) fn done(&self, action: &str) -> Vec<String> {
        let table = |step: &String| Some(step.strip_prefix(action)?.trim().to_owned());
        self.steps().iter().filter_map(table).collect()
    }

    /// The errors of the steps of a run with `--json`.
    pub(crate) fn failures(&self) -> Vec<String> {
        let json = self.json();
        let steps = json["run"]["steps"].as_array().unwrap().iter();
        steps
            .filter_map(|step| step["outcome"].get("failed"))
            .map(Value::to_string)
            .collect()
    }

    /// Panics unless the command ended with this exit code and an error that contains `message`.
    #[track_caller]
    pub(crate) fn fails(&self, code: i32, message: &str) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.stderr.contains(message), "{message:?} in {self:?}");
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// A running `inboxd serve`, killed when dropped.
pub(crate) struct Service {
    pub(crate) process: Child,
    /// Without a slash at its end.
    pub(crate) url: String,
    has_admin_token: bool,
    folder: TempDir,
}

impl Service {
    /// What the service wrote to standard output and standard error.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap()
    }

    /// A request to the service, such as `("GET", "/livez")`.
    pub(crate) fn request(&self, method: &str, path: &str) -> reqwest::RequestBuilder {
        // reqwest wants one even for plain HTTP. All but the first call do nothing.
        #[expect(deprecated, reason = "Cargo.toml says why ring stays")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Loading the system's certificates would take longer than the request.
        let client = reqwest::Client::builder()
            .tls_certs_only([])
            .build()
            .unwrap();
        let request = client.request(method.parse().unwrap(), format!("{}{path}", self.url));
        if self.has_admin_token {
            request.bearer_auth(ADMIN_TOKEN)
        } else {
            request
        }
    }

    /// Sends a request without a body. The service must answer.
    pub(crate) async fn send(&self, method: &str, path: &str) -> reqwest::Response {
        self.request(method, path).send().await.unwrap()
    }

    pub(crate) async fn wait_for_listener(&self) {
        let answers = async || self.request("GET", "/livez").send().await.ok();
        eventually("the service answers", answers).await;
    }

    /// The answer to `GET /v1/status`. `None` while the service does not listen.
    pub(crate) async fn status(&self) -> Option<Value> {
        self.request("GET", "/v1/status")
            .send()
            .await
            .ok()?
            .json()
            .await
            .ok()
    }

    /// Waits for a health status such as `healthy`, and returns the status that has it.
    pub(crate) async fn wait_for_status(&self, expected_status: &str) -> Value {
        let has_it = async || {
            self.status()
                .await
                .filter(|status| status["status"] == expected_status)
        };
        eventually(expected_status, has_it).await
    }

    /// Waits for a status in which a time, such as `/observed_at`, is later than `instant`.
    pub(crate) async fn status_after(&self, pointer: &str, instant: DateTime<Utc>) -> Value {
        eventually(pointer, async || {
            let status = self.status().await?;
            let time: DateTime<Utc> = status.pointer(pointer)?.as_str()?.parse().ok()?;
            (time > instant).then_some(status)
        })
        .await
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Sends a signal such as `TERM`.
    pub(crate) fn signal(&self, name: &str) {
        super::signal(self.process.id().expect("the service runs"), name);
    }

    /// Waits until the service has ended.
    pub(crate) async fn ended(&mut self) -> ExitStatus {
        let status = tokio::time::timeout(PATIENCE, self.process.wait()).await;
        status
            .unwrap_or_else(|_| panic!("the service has not ended: {}", self.log()))
            .unwrap()
    }
}
