//! The `inboxd` program: arguments, commands, texts and exit codes.
//!
//! Results go to standard output, the log and errors to standard error.

mod arguments;
mod commands;
mod embedded;
mod output;
mod signals;

use std::{
    io::{ErrorKind, IsTerminal, Write},
    process::ExitCode,
};

use anyhow::{Context, Result};
use clap::Parser;
use serde::Serialize;
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

use arguments::{Arguments, Command};

/// The exit code of a shell for a program that Ctrl-C has ended.
const INTERRUPTED: u8 = 130;

/// Runs the program with the arguments of this process.
#[must_use]
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = start_log(&arguments).and_then(|()| {
        let runtime = tokio::runtime::Runtime::new().context("start the runtime")?;
        let result = runtime.block_on(run(&arguments));
        // A host name that is being resolved cannot be cancelled.
        runtime.shutdown_background();
        result
    });
    result.unwrap_or_else(|error| {
        eprintln!("inboxd: {error:#}");
        ExitCode::FAILURE
    })
}

async fn run(arguments: &Arguments) -> Result<ExitCode> {
    let stop = signals::stop_on_signal()?;
    let command = commands::execute(arguments, &stop);
    if matches!(
        arguments.command,
        Command::Init | Command::Run | Command::Serve(_)
    ) {
        // These end by themselves after the statement in progress.
        return command.await;
    }
    stop.run_until_cancelled(command)
        .await
        .unwrap_or(Ok(ExitCode::from(INTERRUPTED)))
}

/// `INBOXD_LOG` filters the log, such as `debug` or `info,inboxd::server=debug`.
fn start_log(arguments: &Arguments) -> Result<()> {
    let default = match arguments.command {
        Command::Serve(_) => "info,tokio_cron_scheduler=warn",
        _ => "warn",
    };
    let text = std::env::var("INBOXD_LOG")
        .ok()
        .filter(|text| !text.is_empty());
    let text = text.as_deref().unwrap_or(default);
    let invalid =
        || format!("INBOXD_LOG={text} is invalid: use a level such as info, or target=level");
    // The filter would take a misspelt level for the name of a target.
    for directive in text
        .split(',')
        .filter(|directive| !directive.contains(['=', '[']))
    {
        directive
            .trim()
            .parse::<LevelFilter>()
            .with_context(invalid)?;
    }
    let log = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::builder().parse(text).with_context(invalid)?)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    if arguments.json {
        log.json().init();
    } else {
        log.with_target(false).init();
    }
    Ok(())
}

/// Prints a value as JSON or as text. Returns success.
fn print<T: Serialize>(json: bool, value: &T, text: impl FnOnce(&T) -> String) -> Result<ExitCode> {
    let output = if json {
        serde_json::to_string_pretty(value)?
    } else {
        text(value)
    };
    print_text(&output)?;
    Ok(ExitCode::SUCCESS)
}

fn print_text(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        // The reader has seen enough, as in `inboxd plan | head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("print the result"),
    }
}
