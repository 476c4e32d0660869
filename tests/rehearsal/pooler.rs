//! pgbouncer in transaction mode, with passwords. The consumers know no other address.

use std::{path::PathBuf, process::Command};

use sqlx::postgres::PgConnectOptions;

use crate::support::{Database, Process, Server, free_port, succeeded};

/// pgbouncer refuses to run as root.
const START: &str = r#"[ "$(id -u)" != 0 ] || set -- -u nobody; exec pgbouncer -q "$@" "$0""#;

pub(crate) struct Pooler {
    port: u16,
    /// Has the section `[databases]`.
    target: PathBuf,
    _process: Process,
}

impl Pooler {
    pub(crate) fn start(primary: &Server) -> Self {
        let port = free_port();
        let folder = readable_folder();
        let file = |name: &str| folder.path().join(name);
        let settings = format!(
            "%include {target}\n\
             [pgbouncer]\n\
             listen_addr = 127.0.0.1\n\
             listen_port = {port}\n\
             unix_socket_dir =\n\
             pool_mode = transaction\n\
             auth_type = scram-sha-256\n\
             auth_file = {users}\n\
             admin_users = admin\n\
             ignore_startup_parameters = extra_float_digits\n\
             server_login_retry = 1\n",
            target = file("target.ini").display(),
            users = file("users").display(),
        );
        std::fs::write(file("pgbouncer.ini"), settings).unwrap();
        let users = "\"orders\" \"orders-password\"\n\"admin\" \"admin-password\"\n";
        std::fs::write(file("users"), users).unwrap();
        let target = file("target.ini");
        std::fs::write(&target, target_section(primary)).unwrap();

        let mut command = Command::new("sh");
        command.args(["-c", START]).arg(file("pgbouncer.ini"));
        Self {
            port,
            target,
            _process: Process::start(&mut command, folder, port),
        }
    }

    /// How consumers connect.
    pub(crate) fn options(&self) -> PgConnectOptions {
        Database::at(&self.url("orders", "shop")).options
    }

    pub(crate) fn point_to(&self, primary: &Server) {
        std::fs::write(&self.target, target_section(primary)).unwrap();
        let mut psql = Command::new("psql");
        psql.args(["-X", &self.url("admin", "pgbouncer"), "-c", "reload"]);
        succeeded(psql.output().unwrap());
    }

    fn url(&self, user: &str, database: &str) -> String {
        let port = self.port;
        format!("postgres://{user}:{user}-password@127.0.0.1:{port}/{database}?sslmode=disable")
    }
}

fn target_section(primary: &Server) -> String {
    format!("[databases]\nshop = host=127.0.0.1 port={}\n", primary.port)
}

/// pgbouncer reads its files again as `nobody`.
fn readable_folder() -> tempfile::TempDir {
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    let folder = tempfile::Builder::new().permissions(permissions).tempdir();
    folder.unwrap()
}
