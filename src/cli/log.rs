//! The log on standard error, as text or as JSON.

use std::io::IsTerminal;

use anyhow::{Context, Result};
use tracing_subscriber::{
    EnvFilter,
    filter::{LevelFilter, filter_fn},
    prelude::*,
};

use super::arguments::{Arguments, Command};
use crate::config::{Config, LogFormat};

/// `INBOXD_LOG` filters the log, such as `debug` or `info,inboxd::server=debug`.
pub(super) fn start(arguments: &Arguments, config: &Config) -> Result<()> {
    let default = match arguments.command {
        Command::Serve(_) => "info",
        _ => "warn",
    };
    let text = std::env::var("INBOXD_LOG")
        .ok()
        .filter(|text| !text.is_empty());
    let text = text.as_deref().unwrap_or(default);
    let invalid = "INBOXD_LOG is invalid: use a level such as info, or target=level";
    // The filter would take a misspelt level for the name of a target.
    for level in text.split(',').filter(|part| !part.contains(['=', '['])) {
        level.trim().parse::<LevelFilter>().ok().context(invalid)?;
    }
    let log = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::builder().parse(text).ok().context(invalid)?)
        .with_writer(std::io::stderr)
        // Reporting a failed write on standard error would panic.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    // Libraries log secrets: sqlx a bad line of the password file, and reqwest the webhook's URL.
    let no_secrets = filter_fn(|event| {
        event.target().starts_with("inboxd")
            || *event.level() <= LevelFilter::WARN && event.fields().field("line").is_none()
    });
    if arguments.json || config.log_format == LogFormat::Json {
        log.json().finish().with(no_secrets).init();
    } else {
        log.with_target(false).finish().with(no_secrets).init();
    }
    for name in &config.unknown_variables {
        tracing::warn!("{name} is not a setting of inboxd, and is ignored");
    }
    Ok(())
}
