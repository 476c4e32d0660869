//! inboxd on a Citus cluster. The tests start their own coordinators and workers from a PostgreSQL
//! installation that has the Citus extension:
//!
//! `INBOXD_TEST_CITUS_BINDIR=/usr/lib/postgresql/18/bin cargo test --test citus`

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod cluster;
mod distributed;
mod local;
mod locks;
#[path = "../behaviour/support/mod.rs"]
mod support;
