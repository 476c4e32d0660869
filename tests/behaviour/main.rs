//! Behaviour of the program and the library against real servers. One binary, so that its tests
//! share one PostgreSQL.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod adopt;
#[cfg(all(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
mod broker;
mod consumer;
mod docs;
mod exactness;
mod guard;
mod health;
mod interfaces;
mod neighbours;
mod operations;
mod support;
