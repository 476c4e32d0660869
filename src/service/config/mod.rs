//! The configuration. Flags override environment variables, which override the TOML file.
//!
//! An error names the setting but never quotes its value, which may be a misplaced secret.

mod cron;
mod databases;
mod file;
mod load;
#[cfg(test)]
mod tests;
mod tokens;

pub(crate) use self::{
    cron::Cron,
    file::{Config, LogFormat, Variables, redact},
    tokens::Token,
};
