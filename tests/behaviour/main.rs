//! Behaviour of the program and the library against real servers. One binary, so that its tests
//! share one PostgreSQL. Tests that need any other program belong in `tests/compatibility`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod adopt;
mod broker;
mod consumer;
mod docs;
mod guard;
mod harness;
mod health;
mod identity;
mod interfaces;
mod neighbours;
mod operations;
mod proof;
mod support;
mod uniqueness;
