//! The configuration. Flags outrank environment variables, which outrank the TOML file.
//!
//! An error names the key of a setting and never its value, which may be a misplaced secret.

mod cron;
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
