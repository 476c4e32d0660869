//! The private PostgreSQL server of `inboxd serve --embedded`, for trying inboxd. It listens on a
//! Unix socket that only its owner can reach, and keeps its data between starts.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::{
        fs::{OpenOptionsExt, PermissionsExt, fchown},
        net::UnixStream,
    },
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, Result, bail, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::fs::OFlags;
use tokio::process::Command;
use which::which;

use crate::service::postgres::ConnectionString;

/// The folders in which packages install `initdb` and `pg_ctl`. `??` matches the major version.
const USUAL_PLACES: [&str; 6] = [
    "/usr/lib/postgresql/??/bin",
    "/usr/pgsql-??/bin",
    "/opt/homebrew/opt/postgresql@??/bin",
    "/usr/local/opt/postgresql@??/bin",
    "/home/linuxbrew/.linuxbrew/opt/postgresql@??/bin",
    "/Applications/Postgres.app/Contents/Versions/??/bin",
];

/// The port only names the socket file, in a private folder, so it cannot clash with other servers.
const PORT: u16 = 5432;
const SOCKET: &str = ".s.PGSQL.5432";

/// An error quotes at most this much of the server's log.
const QUOTED_LOG_LINES: usize = 5;
const QUOTED_LOG_BYTES: i64 = 16 * 1024;

/// A running private PostgreSQL server. Call [`Embedded::stop`] to shut it down.
pub(super) struct Embedded {
    /// The folder that holds the server's data directory, socket and log.
    pub(super) folder: PathBuf,
    programs: PathBuf,
    /// The OS account that runs PostgreSQL if inboxd runs as root, which PostgreSQL refuses.
    account: Option<Account>,
    /// A file lock that keeps a second inboxd process from using or stopping the same server.
    _lock: File,
}

#[derive(Clone, Copy)]
struct Account {
    user: u32,
    group: u32,
}

impl Embedded {
    /// Locks the server's folder, creates its data on first use, and starts PostgreSQL.
    pub(super) async fn start() -> Result<Self> {
        let programs = find_programs()?;
        let account = if rustix::process::geteuid().is_root() {
            Some(find_server_account().await?)
        } else {
            None
        };
        let folder = choose_folder(account)?;
        if account.is_some() {
            refuse_symlinks(&folder)?;
        }
        create_private_folder(&folder, account).with_context(|| creation_context(&folder))?;
        let lock = lock_folder(&folder)?;
        let server = Self {
            folder,
            programs,
            account,
            _lock: lock,
        };

        if !server.folder.join("data").exists() {
            server.create_data().await?;
        }
        // Reuse a server that a killed inboxd has left running. The file lock proves it is unused.
        if !server.is_running() {
            server.launch().await?;
        }
        Ok(server)
    }

    fn is_running(&self) -> bool {
        UnixStream::connect(self.folder.join(SOCKET)).is_ok()
    }

    /// Starts PostgreSQL and waits for it. The empty `listen_addresses` turns TCP off.
    async fn launch(&self) -> Result<()> {
        let settings = format!(
            "-c listen_addresses= -c port={PORT} -c unix_socket_directories='{}'",
            self.folder.display()
        );
        let arguments = ["start", "-w", "-D", "data", "-l", "log", "-o", &settings];
        self.run_program("pg_ctl", &arguments).await
    }

    /// Runs `initdb` under a temporary name, so an interruption leaves no half-built `data` folder.
    async fn create_data(&self) -> Result<()> {
        let unfinished = self.folder.join("unfinished");
        if unfinished.exists() {
            fs::remove_dir_all(&unfinished)
                .context("could not remove the files of an interrupted initdb")?;
        }
        let arguments = [
            "--pgdata=unfinished",
            "--username=postgres",
            "--auth=trust",
            "--encoding=UTF8",
            "--locale=C",
        ];
        self.run_program("initdb", &arguments).await?;
        fs::rename(unfinished, self.folder.join("data"))
            .context("could not rename the new data directory")
    }

    pub(super) fn connection_string(&self) -> Result<ConnectionString> {
        let folder = self.folder.to_string_lossy();
        let socket = utf8_percent_encode(&folder, NON_ALPHANUMERIC);
        let url = format!("postgres://postgres@{socket}:{PORT}/postgres");
        // No environment variable is read: `PGHOST` and the like are meant for another server.
        ConnectionString::parse(&url, |_| None).map_err(anyhow::Error::msg)
    }

    /// Returns the shell command that opens `psql` on this server.
    pub(super) fn psql_command(&self) -> String {
        // The full path is shown only if the shell would not find `psql`.
        let bundled = self.programs.join("psql");
        let psql = if which("psql").is_err() && bundled.exists() {
            bundled
        } else {
            "psql".into()
        };
        format!(
            "{} -h '{}' -p {PORT} -U postgres",
            psql.display(),
            self.folder.display()
        )
    }

    pub(super) async fn stop(self) -> Result<()> {
        self.run_program("pg_ctl", &["stop", "-w", "-D", "data", "-m", "fast"])
            .await
    }

    /// Runs a PostgreSQL program in the server's folder. If it fails, the error has its standard
    /// error and the end of the server's log.
    async fn run_program(&self, program: &str, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new(self.programs.join(program));
        command
            .args(arguments)
            .current_dir(&self.folder)
            .stdin(Stdio::null());
        if let Some(Account { user, group }) = self.account {
            command.uid(user).gid(group);
        }
        // Use a separate process group, so that Ctrl-C reaches only inboxd and not PostgreSQL.
        command.process_group(0);

        let folder = self.folder.display();
        let output = command.output().await.with_context(|| {
            let programs = self.programs.display();
            format!(
                "could not run {programs}/{program} in {folder} (the user that runs PostgreSQL \
                 must have access to both paths)"
            )
        })?;
        ensure!(
            output.status.success(),
            "{program} failed in {folder}: {}\n{}",
            String::from_utf8_lossy(&output.stderr).trim(),
            self.end_of_log()
        );
        Ok(())
    }

    /// The last lines of the server's log. Empty if there is no log.
    fn end_of_log(&self) -> String {
        let mut end = Vec::new();
        if let Ok(mut log) = open_no_follow(File::options().read(true), &self.folder.join("log")) {
            // This fails for a shorter log, which is then read from its start.
            let _ = log.seek(SeekFrom::End(-QUOTED_LOG_BYTES));
            let _ = log.read_to_end(&mut end);
        }
        let log = String::from_utf8_lossy(&end);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(QUOTED_LOG_LINES)..].join("\n")
    }
}

/// Finds the folder of `initdb` and `pg_ctl`. It tries `PG_BINDIR`, `PATH`, then [`USUAL_PLACES`].
fn find_programs() -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os("PG_BINDIR").filter(|folder| !folder.is_empty()) {
        let folder = PathBuf::from(folder);
        ensure!(
            folder.join("initdb").exists(),
            "PG_BINDIR={} contains no initdb",
            folder.display()
        );
        return Ok(folder);
    }
    let initdb = which("initdb").ok().or_else(newest_installed_initdb);
    let folder = initdb.as_deref().and_then(Path::parent).map(Path::to_owned);
    folder.context(
        "the PostgreSQL server programs were not found: install them, for example with \
         `apt-get install postgresql`, or set PG_BINDIR to the directory that contains initdb",
    )
}

fn newest_installed_initdb() -> Option<PathBuf> {
    // Every supported PostgreSQL version has two digits, so the newest path sorts last.
    USUAL_PLACES
        .iter()
        .filter_map(|place| glob::glob(&format!("{place}/initdb")).ok())
        .flat_map(|paths| paths.filter_map(Result::ok))
        .max()
}

/// The path in an environment variable. `None` unless it is absolute.
fn path_variable(name: &str) -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os(name)?);
    path.is_absolute().then_some(path)
}

/// Chooses the server's folder, in `XDG_DATA_HOME` or else `~/.local/share`. With a separate
/// `account`, which cannot read `/root`, the default is `/var/lib`.
fn choose_folder(account: Option<Account>) -> Result<PathBuf> {
    let data = match path_variable("XDG_DATA_HOME") {
        Some(folder) => folder,
        None if account.is_some() => "/var/lib".into(),
        None => path_variable("HOME")
            .context("the environment variable HOME is not set")?
            .join(".local/share"),
    };
    Ok(data.join("inboxd"))
}

/// Fails if the folder, its lock file or its log is a symbolic link. The folder's owner could use
/// one to make root open any file.
fn refuse_symlinks(folder: &Path) -> Result<()> {
    for path in [folder.to_owned(), folder.join("lock"), folder.join("log")] {
        ensure!(
            !path.is_symlink(),
            "{} is a symbolic link, which inboxd does not follow when it runs as root: remove the \
             link",
            path.display()
        );
    }
    Ok(())
}

/// Creates a folder that only its owner can enter. The owner is `account`, if there is one.
fn create_private_folder(folder: &Path, account: Option<Account>) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let private = fs::Permissions::from_mode(0o700);
    let Some(Account { user, group }) = account else {
        return fs::set_permissions(folder, private);
    };
    // This is root, which must not follow a link that was created after `refuse_symlinks`.
    let opened = open_no_follow(File::options().read(true), folder)?;
    opened.set_permissions(private)?;
    fchown(opened, Some(user), Some(group))
}

/// The context of an error while the folder or its lock file is created.
fn creation_context(folder: &Path) -> String {
    format!("could not create the directory {}", folder.display())
}

/// Locks the folder for as long as the returned file is open. Fails if it is locked already.
fn lock_folder(folder: &Path) -> Result<File> {
    let path = folder.join("lock");
    let lock = open_no_follow(File::options().append(true).create(true), &path)
        .with_context(|| creation_context(folder))?;
    ensure!(
        lock.try_lock().is_ok(),
        "another `inboxd serve --embedded` process is already using {}",
        folder.display()
    );
    Ok(lock)
}

/// Opens a file without following a symbolic link, even one created after the check at startup.
fn open_no_follow(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    // `NONBLOCK` keeps the call from hanging if the path is a named pipe.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    options.custom_flags(flags.bits().cast_signed()).open(path)
}

/// Finds the account that runs PostgreSQL in place of root: `postgres`, or else `nobody`.
async fn find_server_account() -> Result<Account> {
    for name in ["postgres", "nobody"] {
        if let Some(user) = look_up_id("-u", name).await
            && let Some(group) = look_up_id("-g", name).await
        {
            return Ok(Account { user, group });
        }
    }
    bail!(
        "PostgreSQL cannot run as root, and there is no user named postgres or nobody to run it \
         as: start inboxd as another user"
    )
}

/// Returns the user id (`-u`) or the group id (`-g`) of an account. `None` if it does not exist.
async fn look_up_id(flag: &str, name: &str) -> Option<u32> {
    let output = Command::new("id").args([flag, name]).output().await.ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}
