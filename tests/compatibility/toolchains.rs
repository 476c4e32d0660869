//! What programs in Go and Java need from their environment.

use std::{env, path::Path};

use crate::support::{Database, programs};

/// A `PATH` with inboxd, PostgreSQL's programs, and any Go that `tests/setup` has installed.
pub(crate) fn path() -> String {
    let inboxd = Path::new(env!("CARGO_BIN_EXE_inboxd")).parent().unwrap();
    format!(
        "{}:{}:/var/tmp/inboxd-go/bin:{}",
        inboxd.display(),
        programs().display(),
        env::var("PATH").unwrap()
    )
}

pub(crate) fn jdbc_url(database: &Database) -> String {
    let address = database.url.strip_prefix("postgres://").unwrap();
    let (user, address) = address.split_once('@').unwrap();
    format!("jdbc:postgresql://{address}&user={user}")
}
