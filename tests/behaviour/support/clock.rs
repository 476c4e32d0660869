//! Wall clocks that can be stepped while processes run under them. Timeouts are not affected.
//!
//! Step a clock between statements: PostgreSQL computes the end of a running timeout from the same
//! clock.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::SystemTime;

use chrono::{DateTime, TimeDelta, Utc};

use super::succeeded;

/// A clock that is right until it is stepped.
pub(crate) struct Clock {
    shim: PathBuf,
    offset_path: PathBuf,
    offset_file: File,
    offset_nanos: AtomicI64,
}

impl Clock {
    /// Creates a clock whose files are in `folder`, which every process under the clock must be
    /// able to read.
    pub(crate) fn create(folder: &Path, name: &str) -> Self {
        static SHIM: LazyLock<Vec<u8>> = LazyLock::new(compile_shim);
        let shim = folder.join(format!("{name}.so"));
        std::fs::write(&shim, &*SHIM).unwrap();

        let offset_path = folder.join(format!("{name}.offset"));
        std::fs::write(&offset_path, 0_i64.to_ne_bytes()).unwrap();
        let offset_file = File::options().write(true).open(&offset_path).unwrap();
        Self {
            shim,
            offset_path,
            offset_file,
            offset_nanos: AtomicI64::new(0),
        }
    }

    /// The environment variables that put a process under this clock.
    pub(crate) fn environment(&self) -> [(&'static str, &Path); 2] {
        [
            ("LD_PRELOAD", &self.shim),
            ("CLOCKSHIM_OFFSET_FILE", &self.offset_path),
        ]
    }

    pub(crate) fn now(&self) -> DateTime<Utc> {
        real_now() + TimeDelta::nanoseconds(self.offset_nanos.load(Ordering::SeqCst))
    }

    /// Sets the clock to an instant, from which it runs on.
    pub(crate) fn set(&self, instant: DateTime<Utc>) {
        let nanos = (instant - real_now())
            .num_nanoseconds()
            .expect("an offset below 292 years");
        self.offset_file
            .write_all_at(&nanos.to_ne_bytes(), 0)
            .unwrap();
        self.offset_nanos.store(nanos, Ordering::SeqCst);
    }

    /// Moves the clock forward, or back if `by` is negative.
    pub(crate) fn step(&self, by: TimeDelta) {
        self.set(self.now() + by);
    }
}

fn compile_shim() -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("clock.c");
    let shim = folder.path().join("clock.so");
    std::fs::write(&source, include_str!("clockshim.c")).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args([
        "-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror", "-o",
    ]);
    let output = compiler
        .args([&shim, &source])
        .output()
        .expect("a C compiler as `cc`");
    succeeded(output);
    std::fs::read(shim).unwrap()
}

#[expect(
    clippy::disallowed_methods,
    reason = "stepped clocks are set relative to the real one"
)]
fn real_now() -> DateTime<Utc> {
    SystemTime::now().into()
}
