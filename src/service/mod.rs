//! The program `inboxd`, which creates and drops the partitions. It has no API but [`main`].
//!
//! ARCHITECTURE.md has a map of these modules, and says which of them may use which.

mod adopt;
mod cli;
mod commands;
mod config;
mod duration;
mod error;
mod file;
#[cfg(test)]
mod fixtures;
mod format;
mod health;
mod history;
mod inbox;
mod inspect;
mod parse;
mod plan;
mod postgres;
mod run;
mod server;

pub use cli::main;
