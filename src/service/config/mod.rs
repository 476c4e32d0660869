//! The configuration. Flags override `INBOXD_…` variables, which override the TOML file.
//! `DATABASE_URL` overrides nothing, because it is often set for another program.
//!
//! An error names the setting but never quotes its value, which may be a misplaced secret.

mod databases;
mod file;
mod inbox_settings;
mod input;
mod load;
#[cfg(test)]
mod tests;
mod tokens;

pub(crate) use self::{
    databases::URL_VARIABLE,
    file::LogFormat,
    input::{Variables, redact},
    load::Config,
    tokens::Token,
};
