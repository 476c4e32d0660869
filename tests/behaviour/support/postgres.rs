//! Private PostgreSQL servers: one that most tests share, with a database for each test, and own
//! ones for tests that stop the server or step its clock. `INBOXD_TEST_PG_BINDIR` names the folder
//! of the server's programs.

use std::ffi::OsStr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use sqlx::postgres::{PgConnectOptions, PgPool, PgPoolOptions};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, PgConnection};

use super::{Clock, PATIENCE, free_port};

/// The account `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// Runs until its standard input closes, which also happens when the test process dies. Then stops
/// the server and removes its folder. Arguments: the folder, then the command that stops the
/// server.
const CLEANUP: &str = r#"trap "" INT TERM HUP; read -r _; folder=$1; shift
"$@"; rm -rf -- "$folder" || { sleep 1; "$@"; rm -rf -- "$folder"; } # a server that was starting still wrote files"#;

/// A server of its own, removed when dropped. Its clock can be stepped.
pub(crate) struct Server {
    pub(crate) port: u16,
    pub(crate) clock: Clock,
    pub(crate) folder: PathBuf,
    cleanup: Child,
}

impl Server {
    /// Starts a server with these settings in addition to the usual ones.
    pub(crate) fn start(settings: &[(&str, &str)]) -> Self {
        let server = Self::configured(settings);
        if server.start_command().output().unwrap().status.success() {
            return server;
        }
        // Another process may have taken the port since it was found free.
        eprintln!("a server has not started: {}", server.log());
        let other = Self::configured(settings);
        other.resume();
        other
    }

    fn configured(settings: &[(&str, &str)]) -> Self {
        // A copy takes a fraction of the time of `initdb`.
        static TEMPLATE: OnceLock<Server> = OnceLock::new();
        let initdb = "-D data -U postgres -A trust -E UTF8 --locale=C --no-sync";
        let template =
            TEMPLATE.get_or_init(|| Self::create("initdb", &initdb.split(' ').collect::<Vec<_>>()));
        let data = template.folder.join("data");
        let server = Self::create("/bin/cp", &["-a", data.to_str().unwrap(), "data"]);
        let usual = [
            ("listen_addresses", "127.0.0.1"),
            ("max_connections", "200"),
            ("fsync", "off"),
            ("timezone", "UTC"),
            // Tests name partitions without their schema.
            ("search_path", "public, inboxd_partitions"),
        ];
        for (name, value) in usual.iter().chain(settings) {
            server.configure(name, value);
        }
        server
    }

    /// Starts a copy of this server that follows it by streaming replication.
    pub(crate) fn standby(&self) -> Self {
        let standby = Self::create(
            "pg_basebackup",
            &["-D", "data", "-N", "-c", "fast", "-d", &self.address()],
        );
        standby.clock.set(self.clock.now());
        standby.follow(self);
        standby
    }

    /// Starts this stopped server as a standby.
    pub(crate) fn follow(&self, primary: &Self) {
        std::fs::write(self.folder.join("data/standby.signal"), "").unwrap();
        self.configure("primary_conninfo", &primary.address());
        self.resume();
    }

    pub(crate) fn promote(&self) {
        must_succeed(program("pg_ctl", &["-D", "data", "promote"], &self.folder));
    }

    fn address(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres", self.port)
    }

    /// Creates a server whose data this program writes.
    fn create(name: &str, arguments: &[&str]) -> Self {
        let folder = tempfile::Builder::new()
            .prefix("inboxd-test-")
            .tempdir()
            .unwrap()
            .keep();
        let stop = program(
            "pg_ctl",
            &["-D", "data", "-m", "immediate", "stop"],
            &folder,
        );
        let cleanup = Command::new("sh")
            .args(["-c", CLEANUP, "sh"])
            .arg(&folder)
            .arg(stop.get_program())
            .args(stop.get_args())
            .current_dir(&folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o755)).unwrap();
        if is_root() {
            chown(&folder, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let clock = Clock::create(&folder, "clock");
        let server = Self {
            port: free_port(),
            clock,
            folder,
            cleanup,
        };

        must_succeed(program(name, arguments, &server.folder));
        server.configure("port", &server.port.to_string());
        server.configure("unix_socket_directories", server.folder.to_str().unwrap());
        server
    }

    /// Changes a setting from the next start on.
    pub(crate) fn configure(&self, name: &str, value: &str) {
        let file = self.folder.join("data/postgresql.auto.conf");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, format!("{text}{name} = '{value}'\n")).unwrap();
    }

    /// Starts the server after [`Server::stop`] or [`Server::crash`].
    pub(crate) fn resume(&self) {
        must_succeed(self.start_command());
    }

    fn start_command(&self) -> Command {
        let mut start = program(
            "pg_ctl",
            &["-D", "data", "-l", "log", "-w", "start"],
            &self.folder,
        );
        start.envs(self.clock.environment());
        start
    }

    /// Ends all sessions and stops the server.
    pub(crate) fn stop(&self) {
        must_succeed(program(
            "pg_ctl",
            &["-D", "data", "-m", "fast", "stop"],
            &self.folder,
        ));
    }

    /// Stops the server as a crash would. The next start recovers from the WAL.
    pub(crate) fn crash(&self) {
        must_succeed(program(
            "pg_ctl",
            &["-D", "data", "-m", "immediate", "stop"],
            &self.folder,
        ));
    }

    /// What the server logged.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// Creates an empty database.
    pub(crate) async fn database(&self) -> Database {
        static NUMBER: AtomicU32 = AtomicU32::new(1);
        let name = format!("test_{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        let mut admin = Database::on_port(self.port, "postgres").connect().await;
        let statement = format!("create database {name} template template0");
        sqlx::query(AssertSqlSafe(statement))
            .execute(&mut admin)
            .await
            .unwrap();
        admin.close().await.unwrap();
        Database::on_port(self.port, &name)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.cleanup.stdin.take());
        let _ = self.cleanup.wait();
    }
}

/// Creates an empty database on the server that the tests share.
pub(crate) async fn database() -> Database {
    // Never dropped, as it is static. The cleanup process ends it after this process.
    static SHARED: OnceLock<Server> = OnceLock::new();
    let server = SHARED.get_or_init(|| {
        let server = Server::start(&[]);
        // No test meets midnight by chance.
        let noon = server.clock.now().date_naive().and_hms_opt(12, 0, 0);
        server.clock.set(noon.unwrap().and_utc());
        server
    });
    Database {
        clock: Some(&server.clock),
        ..server.database().await
    }
}

/// A database for one test.
#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) url: String,
    pub(crate) options: PgConnectOptions,
    /// For the test's own statements. Opens its connections when they are needed.
    pub(crate) pool: PgPool,
    /// The clock of the shared server, under which the program runs too.
    pub(super) clock: Option<&'static Clock>,
}

impl Database {
    /// The database `name` behind a port, which may be a proxy's.
    pub(crate) fn on_port(port: u16, name: &str) -> Self {
        Self::at(&format!(
            "postgres://postgres@127.0.0.1:{port}/{name}?sslmode=disable"
        ))
    }

    /// The database at a URL, for example as another role.
    pub(crate) fn at(url: &str) -> Self {
        let options: PgConnectOptions = url.parse().unwrap();
        let pool = PgPoolOptions::new()
            .acquire_timeout(PATIENCE)
            .connect_lazy_with(options.clone());
        Self {
            url: url.to_owned(),
            options,
            pool,
            clock: None,
        }
    }

    /// The same database for another role, whose sessions have its name as application name.
    pub(crate) fn as_role(&self, role: &str) -> Self {
        let url = self.url.replace("//postgres@", &format!("//{role}@"));
        Self {
            clock: self.clock,
            ..Self::at(&format!("{url}&application_name={role}"))
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.options.get_database().unwrap()
    }

    /// Opens a connection outside the pool.
    pub(crate) async fn connect(&self) -> PgConnection {
        self.options.connect().await.unwrap()
    }

    /// Runs statements, which may be several. They run in one transaction unless they say
    /// otherwise.
    #[track_caller]
    pub(crate) fn execute(&self, sql: &str) -> impl Future<Output = ()> {
        let caller = std::panic::Location::caller();
        let statement = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
        async move {
            let result = statement.execute(&self.pool).await;
            result.unwrap_or_else(|error| panic!("{error}, at {caller}"));
        }
    }

    /// Runs a script with psql, up to its first error. Returns what psql printed, or the error.
    pub(crate) async fn psql(&self, script: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, script).unwrap();
        let mut psql = tokio::process::Command::new("psql");
        psql.args(["-X", "-v", "ON_ERROR_STOP=1", &self.url, "-f"])
            .arg(file.path());
        let output = psql.output().await.unwrap();
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    }

    /// The output of `pg_dump`, which must succeed.
    pub(crate) async fn dump(&self, flags: &[&str]) -> String {
        let output = tokio::process::Command::new("pg_dump")
            .args(flags)
            .arg(&self.url)
            .output()
            .await
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// The definitions of all objects, to compare them.
    pub(crate) async fn schema(&self, flags: &[&str]) -> String {
        let dump = self.dump(&[&["--schema-only"], flags].concat()).await;
        dump.split_inclusive('\n')
            .filter(|line| !line.starts_with('\\'))
            .collect()
    }

    /// The first column of the one row that a query returns.
    #[track_caller]
    pub(crate) fn value<T>(&self, sql: &str) -> impl Future<Output = T>
    where
        T: Send + Unpin + for<'r> sqlx::Decode<'r, sqlx::Postgres> + sqlx::Type<sqlx::Postgres>,
    {
        let caller = std::panic::Location::caller();
        let query = sqlx::query_scalar(AssertSqlSafe(sql.to_owned()));
        async move {
            let result = query.fetch_one(&self.pool).await;
            result.unwrap_or_else(|error| panic!("{error}, at {caller}"))
        }
    }
}

/// The folder of the server's programs. The default is the newest version that Debian installed.
fn programs() -> PathBuf {
    let newest = || {
        let initdb = glob::glob("/usr/lib/postgresql/??/bin/initdb").unwrap();
        Some(initdb.flatten().max()?.parent()?.to_owned())
    };
    let chosen = std::env::var_os("INBOXD_TEST_PG_BINDIR").map(PathBuf::from);
    chosen
        .or_else(newest)
        .expect("PostgreSQL is missing: run tests/setup, or set INBOXD_TEST_PG_BINDIR")
}

/// One of the server's programs, run in `folder` by an account that may run it.
fn program(name: &str, arguments: &[&str], folder: &Path) -> Command {
    let path = programs().join(name);
    let mut command = if is_root() {
        let mut command = Command::new("setpriv");
        command
            .arg(format!("--reuid={NOBODY}"))
            .arg(format!("--regid={NOBODY}"));
        command.args([OsStr::new("--clear-groups"), path.as_os_str()]);
        command
    } else {
        Command::new(path)
    };
    command.args(arguments).current_dir(folder);
    command
}

fn must_succeed(mut command: Command) {
    let output = command
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&text)
    );
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self")
        .is_ok_and(|process| std::os::unix::fs::MetadataExt::uid(&process) == 0)
}
