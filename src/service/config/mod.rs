//! The configuration. Flags override environment variables, which override the TOML file.
//!
//! An error names the setting but never quotes its value, which may be a misplaced secret.

mod cron;
mod databases;
mod file;
mod inbox_settings;
mod input;
mod load;
#[cfg(test)]
mod tests;
mod tokens;

pub(crate) use self::{
    cron::Cron,
    file::LogFormat,
    input::{Variables, redact},
    load::Config,
    tokens::Token,
};
