//! The entry point: parses the arguments, runs the command, and turns errors into exit codes.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{CommandFactory, FromArgMatches, error::ContextValue, parser::ValueSource};

use super::{
    arguments::{Arguments, Command},
    dispatch, exit_code,
    print::{print_json_error, print_note},
    printed_commands, signals, usage_tips,
};
use crate::service::{
    config::redact,
    postgres::{environment, wait_for_connections_to_end},
};

/// Runs the program with the arguments of this process.
#[must_use]
pub fn main() -> ExitCode {
    let arguments = match parse_arguments() {
        Ok(arguments) => arguments,
        Err(error) => return show_usage(error),
    };
    printed_commands::remember_options(&arguments);
    match execute(&arguments) {
        Ok(code) => ExitCode::from(code),
        Err(error) => show_error(&error, &arguments),
    }
}

fn execute(arguments: &Arguments) -> Result<u8> {
    environment::hide_variables().context("could not execute the program a second time")?;
    let runtime =
        tokio::runtime::Runtime::new().context("could not start the asynchronous runtime")?;
    let result = runtime.block_on(async {
        let stop = signals::stop_on_signal()?;
        dispatch::execute(arguments, &stop).await
    });
    runtime.block_on(wait_for_connections_to_end());
    // Exit without waiting for blocking tasks: a hanging DNS lookup cannot be cancelled.
    runtime.shutdown_background();
    result
}

/// Prints the error and returns its exit code. `inboxd status` has its own code for errors, because
/// monitoring would read 1 as a mere warning.
fn show_error(error: &anyhow::Error, arguments: &Arguments) -> ExitCode {
    if arguments.json {
        print_json_error(&format!("{error:#}"));
    } else {
        print_note(format!("inboxd: {error:#}"));
    }
    if matches!(arguments.command, Command::Status { .. }) {
        ExitCode::from(exit_code::UNKNOWN)
    } else {
        ExitCode::from(exit_code::ERROR)
    }
}

fn parse_arguments() -> Result<Arguments, clap::Error> {
    let matches = Arguments::command()
        .mut_args(configure_variable)
        .mut_subcommands(|command| command.mut_args(configure_variable))
        .try_get_matches()?;
    Ok(Arguments {
        has_config_flag: matches.value_source("config") == Some(ValueSource::CommandLine),
        ..Arguments::from_arg_matches(&matches)?
    })
}

/// Configures the environment variable of a flag. An empty one counts as unset, because Compose and
/// Helm pass it for no value. The value of any other stays out of `--help`.
fn configure_variable(argument: clap::Arg) -> clap::Arg {
    let Some(variable) = argument.get_env() else {
        return argument;
    };
    if std::env::var_os(variable).is_some_and(|value| value.is_empty()) {
        argument.env(None)
    } else {
        argument.hide_env_values(true)
    }
}

/// Prints the help or a usage error, and returns the exit code. For `inboxd status`, a usage error
/// has its own code, because monitoring would read 2 as a failing inbox.
fn show_usage(mut error: clap::Error) -> ExitCode {
    let words: Vec<String> = std::env::args_os()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let tip = usage_tips::find(&error, &words);
    redact_input(&mut error);
    if let Some(tip) = tip {
        usage_tips::show_in(&mut error, tip);
    }

    let is_error = error.use_stderr();
    if is_error && has_argument("--json") {
        print_json_error(error.to_string().trim_start_matches("error: ").trim_end());
    } else {
        // If this cannot be printed, neither can an error about it.
        let _ = error.print();
    }

    if !is_error {
        ExitCode::SUCCESS
    } else if has_argument("status") {
        ExitCode::from(exit_code::UNKNOWN)
    } else {
        ExitCode::from(exit_code::USAGE)
    }
}

/// Removes arguments that may contain a password from an error, and clap's tips, which quote them.
fn redact_input(error: &mut clap::Error) {
    let context: Vec<_> = error
        .context()
        .map(|(kind, value)| (kind, value.clone()))
        .collect();
    for (kind, value) in context {
        match value {
            ContextValue::String(input) => {
                error.insert(kind, ContextValue::String(redact(&input).into()));
            }
            ContextValue::StyledStrs(_) => {
                error.remove(kind);
            }
            // The other values are numbers and clap's own texts.
            _ => {}
        }
    }
}

/// Whether the raw command line has this word. It is used when parsing has failed.
fn has_argument(word: &str) -> bool {
    std::env::args_os().any(|argument| argument == word)
}
