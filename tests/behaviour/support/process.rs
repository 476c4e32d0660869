//! Servers of brokers. They and their folders are gone once the test process has ended, however it
//! ends.

use std::{
    net::TcpStream,
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    time::Instant,
};

use tempfile::TempDir;

use super::{PATIENCE, succeeded};

/// Runs until its standard input closes. Arguments: the process group to kill and the folder to
/// remove.
const CLEANUP: &str = r#"trap "" INT TERM HUP; read -r _; kill -s KILL -- "-$1"; rm -rf -- "$2""#;

/// A running server, killed when dropped.
pub(crate) struct Process {
    server: Child,
    cleanup: Child,
}

impl Process {
    /// Starts a server that uses `folder`, and waits until it listens on `port`.
    pub(crate) fn start(command: &mut Command, folder: TempDir, port: u16) -> Self {
        let quiet = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut server = quiet
            .process_group(0)
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut cleanup = Command::new("sh");
        cleanup
            .args(["-c", CLEANUP, "sh", &server.id().to_string()])
            .arg(folder.keep());
        let cleanup = cleanup
            .stdin(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let start = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(
                server.try_wait().unwrap().is_none() && start.elapsed() < 3 * PATIENCE,
                "{command:?} does not listen"
            );
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        Self { server, cleanup }
    }

    pub(crate) fn signal(&self, name: &str) {
        signal(self.server.id(), name);
    }

    /// Sends SIGTERM, and waits until the server has ended.
    pub(crate) fn terminate(mut self) {
        self.signal("TERM");
        let start = Instant::now();
        while self.server.try_wait().unwrap().is_none() {
            assert!(start.elapsed() < PATIENCE, "a server ignores SIGTERM");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }
}

/// Sends a signal, such as `TERM`, to a process.
pub(crate) fn signal(pid: u32, name: &str) {
    let kill = format!("kill -s {name} {pid}");
    succeeded(Command::new("sh").args(["-c", &kill]).output().unwrap());
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.cleanup.stdin.take());
        let _ = self.cleanup.wait();
        let _ = self.server.wait();
    }
}
