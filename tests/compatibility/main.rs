//! The tests that need other programs than PostgreSQL: brokers, a browser, ORMs and tools.
//! `tests/setup` installs them. A plain `cargo test` leaves these tests out, so run them with
//! `cargo test --all-features --test compatibility`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

#[cfg(any(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
mod broker;
mod browser;
mod debezium;
mod extensions;
mod growth;
mod guides;
mod http_checkers;
mod languages;
mod nginx;
mod orms;
mod packages;
mod pgbouncer;
mod redis;
mod snippets;
#[path = "../behaviour/support/mod.rs"]
mod support;
mod terminal;
mod tls;
mod toolchains;
