//! The command line, the configuration, the HTTP API and the page.

mod cli;
pub(crate) mod http;
mod input;
pub(crate) mod page;
