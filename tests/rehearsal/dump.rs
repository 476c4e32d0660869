//! A `pg_dump` that stays open for as long as nobody reads its output.

use std::process::Stdio;

use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::support::{Database, PATIENCE, programs};

pub(crate) struct Dump(Child);

impl Dump {
    /// Returns once the dump has its snapshot and a lock on every table. Its output is then stuck
    /// in the rows of `accounting.ledger`, which come first and do not fit into a pipe.
    pub(crate) async fn start(database: &Database) -> Self {
        let process = Command::new(programs().join("pg_dump"))
            .arg(&database.url)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let is_stuck = "select from pg_stat_activity
            where application_name = 'pg_dump' and query ^@ 'COPY accounting.ledger'";
        database.wait_for(is_stuck).await;
        Self(process)
    }

    /// Reads the rest of the dump, which must succeed.
    pub(crate) async fn finish(self) {
        let output = timeout(PATIENCE, self.0.wait_with_output()).await;
        let output = output.expect("the dump ends").unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "the dump has failed: {errors}");
    }
}
