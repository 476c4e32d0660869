//! The `inboxd` program: arguments, commands, texts and exit codes.
//!
//! Results go to standard output, the log and errors to standard error.

mod adopt;
mod arguments;
mod commands;
mod dispatch;
mod embedded;
mod exit_code;
mod first_start;
mod manual;
mod output;
mod sample_messages;
mod signals;

use std::{
    io::{ErrorKind, IsTerminal, Write},
    process::ExitCode,
};

use anyhow::{Context, Result};
use clap::{Parser, error::ContextValue};
use serde::Serialize;
use tracing_subscriber::{
    EnvFilter,
    filter::{LevelFilter, filter_fn},
    prelude::*,
};

use self::arguments::{Arguments, Command};
use crate::config::secrets::redact;

/// Runs the program with the arguments of this process.
#[must_use]
pub fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => return show_usage(error),
    };
    let result = start_log(&arguments).and_then(|()| {
        let runtime = tokio::runtime::Runtime::new().context("start the runtime")?;
        let result = runtime.block_on(run(&arguments));
        // A host name that is being resolved cannot be cancelled.
        runtime.shutdown_background();
        result
    });
    result.unwrap_or_else(|error| {
        eprintln!("inboxd: {error:#}");
        let is_status = matches!(arguments.command, Command::Status);
        ExitCode::from(if is_status {
            exit_code::UNKNOWN
        } else {
            exit_code::ERROR
        })
    })
}

/// Prints the help, or what is wrong with the arguments.
fn show_usage(mut error: clap::Error) -> ExitCode {
    let context: Vec<_> = error
        .context()
        .map(|(kind, value)| (kind, value.clone()))
        .collect();
    for (kind, value) in context {
        match value {
            ContextValue::String(input) => {
                error.insert(kind, ContextValue::String(redact(&input).into()))
            }
            // These tips repeat the input.
            ContextValue::StyledStrs(_) => error.remove(kind),
            _ => None,
        };
    }
    let _ = error.print();
    if !error.use_stderr() {
        return ExitCode::SUCCESS;
    }
    let is_status = std::env::args_os().any(|argument| argument == "status");
    ExitCode::from(if is_status {
        exit_code::UNKNOWN
    } else {
        exit_code::USAGE
    })
}

async fn run(arguments: &Arguments) -> Result<ExitCode> {
    let stop = signals::stop_on_signal()?;
    let command = dispatch::execute(arguments, &stop);
    if matches!(
        arguments.command,
        Command::Init(_) | Command::Run(_) | Command::Serve(_)
    ) {
        // These end by themselves after the statement in progress.
        return command.await;
    }
    stop.run_until_cancelled(command)
        .await
        .unwrap_or(Ok(ExitCode::from(exit_code::INTERRUPTED)))
}

/// `INBOXD_LOG` filters the log, such as `debug` or `info,inboxd::server=debug`.
fn start_log(arguments: &Arguments) -> Result<()> {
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
    for directive in text
        .split(',')
        .filter(|directive| !directive.contains(['=', '[']))
    {
        directive
            .trim()
            .parse::<LevelFilter>()
            .ok()
            .context(invalid)?;
    }
    let log = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::builder().parse(text).ok().context(invalid)?)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    // Libraries log secrets: sqlx a bad line of the password file, and reqwest the webhook's URL.
    let no_secrets = filter_fn(|event| {
        event.target().starts_with("inboxd")
            || *event.level() <= LevelFilter::WARN && event.fields().field("line").is_none()
    });
    if arguments.json {
        log.json().finish().with(no_secrets).init();
    } else {
        log.with_target(false).finish().with(no_secrets).init();
    }
    Ok(())
}

/// Prints a result as JSON or as text.
fn print(json: bool, value: &impl Serialize, text: impl Into<String>) -> Result<()> {
    let text = if json {
        serde_json::to_string_pretty(value)?
    } else {
        text.into()
    };
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        // The reader has seen enough, as in `inboxd plan | head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("print the result"),
    }
}
