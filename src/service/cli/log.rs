//! Sets up logging to standard error, as text or as JSON.

use std::io::IsTerminal;

use anyhow::{Context as _, Result};
use clap::CommandFactory;
use tracing_subscriber::{
    EnvFilter,
    filter::{LevelFilter, filter_fn},
    prelude::*,
};

use super::arguments::{Arguments, Command};
use crate::service::config::{Config, LogFormat};

/// Starts logging. `INBOXD_LOG` sets the filter, such as `debug` or `warn,inboxd=debug`.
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
    // Validate the levels here: `EnvFilter` would silently treat a misspelt one as a module name.
    for level in text.split(',').filter(|part| !part.contains(['=', '['])) {
        level.trim().parse::<LevelFilter>().ok().context(invalid)?;
    }
    let log = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::builder().parse(text).ok().context(invalid)?)
        .with_writer(std::io::stderr)
        // If standard error is closed, reporting the failed log write there would panic.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    // Drop library logs that can leak secrets: sqlx logs `.pgpass` lines, and reqwest logs URLs.
    let no_secrets = filter_fn(|event| {
        event.target().starts_with("inboxd")
            || *event.level() <= LevelFilter::WARN && event.fields().field("line").is_none()
    });
    if arguments.json || config.log.format == LogFormat::Json {
        log.json().finish().with(no_secrets).init();
    } else {
        log.with_target(false).finish().with(no_secrets).init();
    }
    Ok(())
}

/// Warns of unknown `INBOXD_` environment variables. They are not errors, because Kubernetes sets
/// such variables itself for a Service named inboxd.
pub(super) fn warn_of_unknown(config: &Config) {
    let program = Arguments::command();
    let flags = program
        .get_subcommands()
        .chain([&program])
        .flat_map(clap::Command::get_arguments);
    let known = flags
        .filter_map(|flag| flag.get_env()?.to_str())
        .chain(["INBOXD_LOG"]);
    let known = Vec::from_iter(known.chain(config.known_variables.iter().map(String::as_str)));
    for name in config
        .variables
        .keys()
        .filter(|name| name.starts_with("INBOXD_"))
    {
        let is_section_or_service = ["__", "_PORT", "_SERVICE_"]
            .iter()
            .any(|part| name.contains(part));
        if !is_section_or_service && !known.contains(&name.as_str()) {
            tracing::warn!("{name} is not a setting of inboxd, and is ignored");
        }
    }
}
