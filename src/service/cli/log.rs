//! Sets up logging to standard error, as text or as JSON.

use std::{
    fmt,
    io::{IsTerminal, Write},
};

use anyhow::{Result, bail};
use clap::CommandFactory;
use tracing::field::Field;
use tracing_subscriber::{
    EnvFilter,
    filter::{LevelFilter, filter_fn},
    fmt::format::{Writer, debug_fn},
    prelude::*,
};

use super::{
    arguments::{Arguments, Command},
    printed_commands,
};
use crate::service::{
    commands::policy::override_warning,
    config::{Config, LogFormat},
    format,
    inbox::{QualifiedName, Scope},
};

const LOG_VARIABLE: &str = "INBOXD_LOG";

/// Starts logging. `INBOXD_LOG` sets the filter, such as `debug` or `warn,inboxd=debug`.
pub(super) fn start(arguments: &Arguments, config: &Config) -> Result<()> {
    let log = tracing_subscriber::fmt()
        .with_env_filter(build_filter(arguments, config)?)
        // If standard error is closed, reporting the failed log write there would panic.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    let no_secrets = filter_fn(is_safe_to_log);

    if arguments.json || config.log.format == LogFormat::Json {
        let log = log.json().with_writer(|| Stderr(format::printable));
        log.finish().with(no_secrets).init();
    } else {
        let log = log
            .with_target(false)
            .fmt_fields(debug_fn(write_field).delimited(" "))
            .with_writer(|| Stderr(printed_commands::complete));
        log.finish().with(no_secrets).init();
    }
    Ok(())
}

/// Writes a field of the text log. A value can quote a name or a key, and must not forge a line.
fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = format::one_line(format_args!("{value:?}"));
    match field.name() {
        "message" => line.write_str(&value),
        name => write!(line, "{name}={value}"),
    }
}

/// Writes each event, which arrives in one piece, to standard error as this function rewrites it.
struct Stderr(fn(&str) -> String);

impl Write for Stderr {
    fn write(&mut self, event: &[u8]) -> std::io::Result<usize> {
        let text = self.0(&String::from_utf8_lossy(event));
        std::io::stderr().write_all(text.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        std::io::stderr().flush()
    }
}

/// Whether an event is free of secrets. Libraries can leak them: sqlx warns with a line of
/// `.pgpass`, and reqwest logs URLs at the lower levels.
fn is_safe_to_log(event: &tracing::Metadata<'_>) -> bool {
    let is_ours = event.target().starts_with("inboxd");
    let is_warning_or_error = *event.level() <= LevelFilter::WARN;
    let may_quote_pgpass = event.fields().field("line").is_some();
    is_ours || (is_warning_or_error && !may_quote_pgpass)
}

/// The filter in `INBOXD_LOG`. Without it, the service logs at info, and other commands at warn.
fn build_filter(arguments: &Arguments, config: &Config) -> Result<EnvFilter> {
    let text = match (config.variables.get(LOG_VARIABLE), &arguments.command) {
        (Some(text), _) => text,
        (None, Command::Serve(_)) => "info",
        (None, _) => "warn",
    };
    // Validate the levels here: `EnvFilter` would silently treat a misspelt one as a module name.
    let is_bare_level = |directive: &&str| !directive.contains(['=', '[']);
    let has_valid_levels = text
        .split(',')
        .filter(is_bare_level)
        .all(|level| level.trim().parse::<LevelFilter>().is_ok());
    match EnvFilter::builder().parse(text) {
        Ok(filter) if has_valid_levels => Ok(filter),
        Ok(_) | Err(_) => {
            bail!(
                "{LOG_VARIABLE} is invalid: use a log level such as info, or a filter of the form \
                 target=level"
            )
        }
    }
}

/// Warns of unknown `INBOXD_` environment variables. They are not errors, because Kubernetes sets
/// such variables itself for a Service named inboxd.
pub(super) fn warn_about_unknown_variables(config: &Config) {
    let mut known = variables_of_flags();
    known.push(LOG_VARIABLE.into());
    known.extend_from_slice(&config.known_variables);

    for name in config.variables.keys() {
        // A name such as `INBOXD_HTTP__LISTEN` is checked when the configuration is loaded.
        let is_section_setting = name.contains("__");
        let is_set_by_kubernetes = name.contains("_PORT") || name.contains("_SERVICE_");
        if name.starts_with("INBOXD_")
            && !is_section_setting
            && !is_set_by_kubernetes
            && !known.contains(name)
        {
            tracing::warn!(
                "the environment variable {name} is not a setting of inboxd, and is ignored. \
                 docs/reference.md lists the settings"
            );
        }
    }
}

/// Warns if the configuration will replace what a flag of this command stores for an inbox.
pub(super) fn warn_about_overridden_flags(scope: &Scope, inbox: &QualifiedName) {
    if let Some(change) = scope.pending_change_of_flags(inbox) {
        tracing::warn!("{inbox}: {}", override_warning(&change).replace('\n', " "));
    }
}

/// The environment variables that clap reads in place of a flag, such as `INBOXD_CONFIG`.
fn variables_of_flags() -> Vec<String> {
    let program = Arguments::command();
    program
        .get_subcommands()
        .chain([&program])
        .flat_map(clap::Command::get_arguments)
        .filter_map(clap::Arg::get_env)
        .map(|name| name.to_string_lossy().into())
        .collect()
}
