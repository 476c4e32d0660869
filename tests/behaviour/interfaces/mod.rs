//! The command line, the configuration, the HTTP API and the page.

mod cli;
mod first_hour;
mod http;
mod input;
mod page;
