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
mod log;
mod manual;
mod output;
mod sample_messages;
mod signals;

use std::{
    fmt::Display,
    io::{ErrorKind, IsTerminal, Write},
    process::ExitCode,
};

use anyhow::{Context, Result};
use clap::{Parser, error::ContextValue};
use serde::Serialize;

use self::arguments::{Arguments, Command};
use crate::config::secrets::redact;

/// Runs the program with the arguments of this process.
#[must_use]
pub fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => return show_usage(error),
    };
    let result = tokio::runtime::Runtime::new()
        .context("start the runtime")
        .and_then(|runtime| {
            let result = runtime.block_on(run(&arguments));
            // A host name that is being resolved cannot be cancelled.
            runtime.shutdown_background();
            result
        });
    result.unwrap_or_else(|error| {
        if arguments.json {
            report_as_json(&format!("{error:#}"));
        } else {
            print_note(format!("inboxd: {error:#}"));
        }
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
    let has = |word: &str| std::env::args_os().any(|argument| argument == word);
    if error.use_stderr() && has("--json") {
        report_as_json(error.to_string().trim_start_matches("error: ").trim_end());
    } else {
        let _ = error.print();
    }
    if !error.use_stderr() {
        return ExitCode::SUCCESS;
    }
    ExitCode::from(if has("status") {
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
    // The others change the database in single transactions, or can be run again like `adopt`.
    stop.run_until_cancelled(command)
        .await
        .unwrap_or(Ok(ExitCode::from(exit_code::INTERRUPTED)))
}

/// The error also goes to standard output, in the place of the result.
fn report_as_json(message: &str) {
    let error = serde_json::json!({ "error": message });
    print_note(&error);
    if !std::io::stdout().is_terminal() {
        let _ = print_json(&error);
    }
}

/// Prints a line to standard error. A terminal that is gone or a full disk must not stop the work.
fn print_note(text: impl Display) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

fn print_json(value: &impl Serialize) -> Result<()> {
    print_text(&serde_json::to_string_pretty(value)?)
}

fn print_text(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        // The reader has seen enough, as in `inboxd plan | head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("print the result"),
    }
}
