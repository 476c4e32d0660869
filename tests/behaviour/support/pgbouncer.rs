//! pgbouncer with its default settings, in front of a server on this machine.

use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use super::{eventually, free_port};

/// pgbouncer refuses to run as root.
const START: &str = r#"[ "$(id -u)" != 0 ] || set -- -u nobody; exec pgbouncer -q "$@" "$0""#;

/// Ends when it is dropped. Every client is the role `postgres`.
pub(crate) struct Pgbouncer {
    pub(crate) port: u16,
    _process: Child,
    _folder: TempDir,
}

impl Pgbouncer {
    pub(crate) async fn start(server_port: u16, mode: &str) -> Self {
        let (port, folder) = (free_port(), tempfile::tempdir().unwrap());
        let file = folder.path().join("pgbouncer.ini");
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={server_port} user=postgres\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_type = any\npool_mode = {mode}\ndefault_pool_size = 2\n"
        );
        std::fs::write(&file, settings).unwrap();
        let process = Command::new("sh")
            .args(["-c", START])
            .arg(&file)
            .kill_on_drop(true)
            .spawn();
        eventually("pgbouncer", async || {
            TcpStream::connect(("127.0.0.1", port)).await.ok()
        })
        .await;
        Self {
            port,
            _process: process.unwrap(),
            _folder: folder,
        }
    }
}
