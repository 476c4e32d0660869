//! Private PostgreSQL servers: one that most tests share, with a database for each test, and own
//! ones for tests that stop the server or step its clock. `INBOXD_TEST_PG_BINDIR` names the folder
//! of the server's programs.

use std::ffi::OsStr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use sqlx::{AssertSqlSafe, Connection};

use super::{Clock, Database, free_port};

/// The account `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

const HOW_TO_INSTALL: &str = "these tests need the programs of PostgreSQL 14 or later. On Debian \
    and Ubuntu, install them with `apt-get install postgresql`. Elsewhere, install PostgreSQL and \
    set INBOXD_TEST_PG_BINDIR to the folder that contains initdb";

const INITDB: &str = "-D data -U postgres -A trust -E UTF8 --locale=C --no-sync";

const USUAL_SETTINGS: [(&str, &str); 5] = [
    ("listen_addresses", "127.0.0.1"),
    ("max_connections", "200"),
    ("fsync", "off"),
    ("timezone", "UTC"),
    // Tests name partitions without their schema.
    ("search_path", "public, inboxd_partitions"),
];

/// Runs until its standard input closes, which also happens when the test process dies. Then stops
/// the server and removes its folder. Arguments: the folder, then the command that stops the
/// server. It tries twice, because a server that is starting still writes files.
const CLEANUP: &str = r#"trap "" INT TERM HUP; read -r _; folder=$1; shift
"$@"; umount -l "$folder/data/base"; rm -rf -- "$folder" || { sleep 1; "$@"; rm -rf -- "$folder"; }"#;

/// A server of its own, removed when dropped. Its clock can be stepped.
pub(crate) struct Server {
    pub(crate) port: u16,
    pub(crate) clock: Clock,
    pub(crate) folder: PathBuf,
    programs: PathBuf,
    cleanup: Child,
}

impl Server {
    /// Starts a server with these settings in addition to the usual ones.
    pub(crate) fn start(settings: &[(&str, &str)]) -> Self {
        Self::started(|| Self::configured(settings))
    }

    fn started(create: impl Fn() -> Self) -> Self {
        let server = create();
        if server.start_command().output().unwrap().status.success() {
            return server;
        }
        // Another process may have taken the port since it was found free.
        eprintln!("a server has not started: {}", server.log());
        let other = create();
        other.resume();
        other
    }

    fn configured(settings: &[(&str, &str)]) -> Self {
        // A copy takes a fraction of the time of `initdb`.
        static TEMPLATE: OnceLock<Server> = OnceLock::new();
        let template = TEMPLATE
            .get_or_init(|| Self::create(programs(), "initdb", &Vec::from_iter(INITDB.split(' '))));
        let server = template.stopped_copy();
        for (name, value) in USUAL_SETTINGS.iter().chain(settings) {
            server.configure(name, value);
        }
        server
    }

    /// Starts a server of another installation, with these settings in addition to the usual ones.
    pub(crate) fn start_from(programs: PathBuf, settings: &[(&str, &str)]) -> Self {
        let server = Self::create(programs, "initdb", &Vec::from_iter(INITDB.split(' ')));
        for (name, value) in USUAL_SETTINGS.iter().chain(settings) {
            server.configure(name, value);
        }
        server.resume();
        server
    }

    /// Starts an independent copy of this stopped server.
    pub(crate) fn copy(&self) -> Self {
        Self::started(|| self.stopped_copy())
    }

    fn stopped_copy(&self) -> Self {
        let data = self.folder.join("data");
        let arguments = ["-a", data.to_str().unwrap(), "data"];
        Self::create(self.programs.clone(), "/bin/cp", &arguments)
    }

    /// Starts a copy of this server that follows it by streaming replication.
    pub(crate) fn standby(&self) -> Self {
        let standby = Self::create(
            programs(),
            "pg_basebackup",
            &["-D", "data", "-N", "-c", "fast", "-d", &self.address()],
        );
        standby.clock.set(self.clock.now());
        standby.follow(self);
        standby
    }

    /// Stops this server, and starts PostgreSQL 18 with its data, which `pg_upgrade` has converted.
    pub(crate) fn upgrade(&self) -> Self {
        let initdb = Vec::from_iter(INITDB.split(' ').chain(["--no-data-checksums"]));
        let new = Self::create(
            "/var/tmp/inboxd-postgresql-18/bin".into(),
            "initdb",
            &initdb,
        );
        self.stop();
        let mut upgrade = program(
            &new.programs,
            "pg_upgrade",
            &["-U", "postgres"],
            &new.folder,
        );
        upgrade
            .arg("-b")
            .arg(&self.programs)
            .args(["-D", "data", "--no-sync"]);
        upgrade.arg("-d").arg(self.folder.join("data"));
        must_succeed(upgrade);
        for (name, value) in USUAL_SETTINGS {
            new.configure(name, value);
        }
        new.clock.set(self.clock.now());
        new.resume();
        new
    }

    /// Starts this stopped server as a standby.
    pub(crate) fn follow(&self, primary: &Self) {
        std::fs::write(self.folder.join("data/standby.signal"), "").unwrap();
        self.configure("primary_conninfo", &primary.address());
        self.resume();
    }

    pub(crate) fn promote(&self) {
        must_succeed(pg_ctl(&self.programs, &["promote"], &self.folder));
    }

    fn address(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres", self.port)
    }

    /// Creates a server whose data this program writes.
    fn create(programs: PathBuf, name: &str, arguments: &[&str]) -> Self {
        let folder = tempfile::Builder::new()
            .prefix("inboxd-test-")
            .tempdir()
            .unwrap()
            .keep();
        let stop = pg_ctl(&programs, &["-m", "immediate", "stop"], &folder);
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
            programs,
            cleanup,
        };

        must_succeed(program(&server.programs, name, arguments, &server.folder));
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
        let mut start = pg_ctl(&self.programs, &["-l", "log", "-w", "start"], &self.folder);
        start.envs(self.clock.environment());
        start
    }

    /// Ends all sessions and stops the server.
    pub(crate) fn stop(&self) {
        must_succeed(pg_ctl(
            &self.programs,
            &["-m", "fast", "stop"],
            &self.folder,
        ));
    }

    /// Stops the server as a crash would. The next start recovers from the WAL.
    pub(crate) fn crash(&self) {
        must_succeed(pg_ctl(
            &self.programs,
            &["-m", "immediate", "stop"],
            &self.folder,
        ));
    }

    /// Restarts the server with its tables on a file system of 64 MB. The WAL stays where it is.
    /// Returns `false`, and changes nothing, if this process may not mount a file system.
    pub(crate) fn move_tables_to_small_disk(&self) -> bool {
        let script = "cp -a data/base tables && mount -t tmpfs -o size=64m tables data/base &&
                      cp -a tables/. data/base";
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).current_dir(&self.folder);
        self.stop();
        let has_moved = shell.output().unwrap().status.success();
        self.resume();
        has_moved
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

/// The folder of the server's programs. The default is the newest version that Debian installed,
/// or else the one in `PATH`.
pub(crate) fn programs() -> PathBuf {
    let newest = || {
        let initdb = glob::glob("/usr/lib/postgresql/??/bin/initdb").unwrap();
        Some(initdb.flatten().max()?.parent()?.to_owned())
    };
    let in_path = || Some(which::which("initdb").ok()?.parent()?.to_owned());
    let chosen = std::env::var_os("INBOXD_TEST_PG_BINDIR").map(PathBuf::from);
    chosen
        .or_else(newest)
        .or_else(in_path)
        .filter(|folder| folder.join("initdb").exists())
        .expect(HOW_TO_INSTALL)
}

/// One of the server's programs, run in `folder` by an account that may run it.
fn program(programs: &Path, name: &str, arguments: &[&str], folder: &Path) -> Command {
    let path = programs.join(name);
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

fn pg_ctl(programs: &Path, arguments: &[&str], folder: &Path) -> Command {
    program(
        programs,
        "pg_ctl",
        &[&["-D", "data"], arguments].concat(),
        folder,
    )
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
