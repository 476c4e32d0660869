//! The command line, the configuration, the HTTP API and the web UI.

mod choosing;
mod cli;
mod everyday;
mod first_hour;
mod http;
mod input;
mod limits;
mod posts;
mod removal_dates;
mod same_words;
mod web_ui;
mod wrong_database;
