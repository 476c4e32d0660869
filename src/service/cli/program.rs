//! The entry point: parses the arguments, runs the command, and turns errors into exit codes.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{CommandFactory, FromArgMatches, error::ContextValue};

use super::{
    arguments::{Arguments, Command},
    dispatch, exit_code,
    print::{print_note, report_as_json},
    signals,
};
use crate::service::config::redact;

/// Runs the program with the arguments of this process.
#[must_use]
pub fn main() -> ExitCode {
    let arguments = match parse_arguments() {
        Ok(arguments) => arguments,
        Err(error) => return show_usage(error),
    };
    let result = tokio::runtime::Runtime::new()
        .context("start the runtime")
        .and_then(|runtime| {
            let result = runtime.block_on(run(&arguments));
            // Exit without waiting for blocking tasks: a hanging DNS lookup cannot be cancelled.
            runtime.shutdown_background();
            result
        });
    ExitCode::from(result.unwrap_or_else(|error| {
        if arguments.json {
            report_as_json(&format!("{error:#}"));
        } else {
            print_note(format!("inboxd: {error:#}"));
        }
        match arguments.command {
            Command::Status => exit_code::UNKNOWN,
            _ => exit_code::ERROR,
        }
    }))
}

/// Treats empty environment variables as unset, because Compose and Helm pass them for no value.
fn parse_arguments() -> Result<Arguments, clap::Error> {
    let is_empty = |name| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let ignore_empty = |argument: clap::Arg| match argument.get_env() {
        Some(name) if is_empty(name.to_owned()) => argument.env(None),
        Some(_) => argument.hide_env_values(true),
        None => argument,
    };
    let program = Arguments::command().mut_args(ignore_empty);
    let program = program.mut_subcommands(|command| command.mut_args(ignore_empty));
    Arguments::from_arg_matches(&program.try_get_matches()?)
}

/// Prints the help or a usage error. Arguments that may contain a password are not echoed.
fn show_usage(mut error: clap::Error) -> ExitCode {
    let context = Vec::from_iter(error.context().map(|(kind, value)| (kind, value.clone())));
    for (kind, value) in context {
        match value {
            ContextValue::String(input) => {
                error.insert(kind, ContextValue::String(redact(&input).into()))
            }
            // Remove clap's tips, because they quote the input, which may contain a password.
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

async fn run(arguments: &Arguments) -> Result<u8> {
    let stop = signals::stop_on_signal()?;
    dispatch::execute(arguments, &stop).await
}
