//! Behaviour of the program and the library against real servers. One binary, so that its tests
//! share one PostgreSQL.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod absence;
mod adopt;
mod adopt_under_load;
mod bookkeeping;
#[cfg(all(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
mod broker;
mod by_hand;
mod cli;
mod connections;
mod consumer;
mod costs;
mod days;
mod differential;
mod docs;
mod first_start;
mod foreign_keys;
mod forty_days;
mod guard;
mod guard_locks;
mod guard_traps;
mod guard_updates;
mod guard_upgrade;
mod history;
mod holds;
mod http;
mod incidents;
mod input;
mod languages;
mod maintenance;
mod midnight;
mod model;
mod neighbours;
mod numbers;
mod orms;
mod page;
mod policies;
mod redis;
mod reference;
mod repair;
mod restore;
mod roles;
mod sabotage;
mod stalls;
mod support;
mod uuid_keys;
mod verdict;
mod webhook;
