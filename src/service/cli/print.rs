//! Prints results to standard output, and notes and errors to standard error.

use std::{
    cmp::Reverse,
    fmt::Display,
    io::{ErrorKind, IsTerminal, Write},
};

use anyhow::{Context as _, Result};
use serde::Serialize;
use serde_json::{Map, json};

use super::{exit_code, printed_commands, wrap};
use crate::service::format;

/// The result of a command, as JSON and as text. The flag `--json` chooses which is printed.
pub(super) struct Output {
    pub(super) json: String,
    pub(super) text: String,
    pub(super) exit_code: u8,
}

impl Output {
    pub(super) fn new(value: &impl Serialize, text: impl Into<String>) -> Result<Self> {
        Ok(Self {
            json: serde_json::to_string_pretty(value)?,
            text: text.into(),
            exit_code: exit_code::SUCCESS,
        })
    }

    /// Combines the results for several databases. The worst comes first, and gives the exit code.
    pub(super) fn of_databases(mut outputs: Vec<(String, Self)>) -> Result<Self> {
        outputs.sort_by_key(|(name, output)| (Reverse(output.exit_code), name.clone()));

        let mut json = Map::new();
        for (name, output) in &outputs {
            json.insert(name.clone(), serde_json::from_str(&output.json)?);
        }

        let text = text_of_databases(&outputs);
        let mut combined = Self::new(&json!({ "databases": json }), text)?;
        if let Some((_, worst)) = outputs.first() {
            combined.exit_code = worst.exit_code;
        }
        Ok(combined)
    }

    /// Turns the error of one database into an output, so that it is listed with the others.
    pub(super) fn of_error(error: anyhow::Error) -> Result<Self> {
        let message = format!("{error:#}");
        let mut output = Self::new(&json!({ "error": message }), format!("ERROR {message}"))?;
        output.exit_code = exit_code::ERROR;
        Ok(output)
    }
}

/// Puts each database's text under its name, and ends with a list of those that have problems.
fn text_of_databases(outputs: &[(String, Output)]) -> String {
    let mut text = String::new();
    let mut with_problems = Vec::new();
    for (name, output) in outputs {
        text += &format!("== {name} ==\n{}\n\n", output.text.trim_end());
        if output.exit_code != exit_code::SUCCESS {
            with_problems.push(name);
        }
    }
    if !with_problems.is_empty() {
        text += &format!(
            "Problems in {} of {} databases: {}",
            with_problems.len(),
            outputs.len(),
            format::list(&with_problems)
        );
    }
    text
}

/// Prints an error as JSON to standard error, and also to standard output if that is redirected,
/// because a script that reads it expects JSON in any case.
pub(super) fn print_json_error(message: &str) {
    let error = json!({ "error": message });
    let _ = writeln!(std::io::stderr(), "{}", format::one_line(&error));
    if !std::io::stdout().is_terminal() {
        // The command has failed already, and its error is on standard error.
        let _ = print_verbatim(&format!("{error:#}"));
    }
}

/// Prints a line to standard error. Write errors are ignored, so they cannot abort the command.
pub(super) fn print_note(text: impl Display) {
    let mut stderr = std::io::stderr();
    let text = prepared_for(&stderr, &text.to_string());
    let _ = writeln!(stderr, "{text}");
}

/// Prints a result that people read to standard output.
pub(super) fn print_text(text: &str) -> Result<()> {
    write_line(&prepared_for(&std::io::stdout(), text))
}

/// The number of columns of standard output. `None` if it is redirected.
pub(super) fn terminal_width() -> Option<usize> {
    std::io::stdout().is_terminal().then(textwrap::termwidth)
}

/// Completes the commands in a text, and wraps it. Redirected output is not wrapped, so that `grep`
/// and log collectors get whole lines.
fn prepared_for(stream: &impl IsTerminal, text: &str) -> String {
    let text = format::printable(&printed_commands::complete(text));
    if stream.is_terminal() {
        wrap::for_terminal(&text)
    } else {
        text
    }
}

/// Prints JSON or data to standard output, without wrapping it or completing its commands.
pub(super) fn print_verbatim(text: &str) -> Result<()> {
    write_line(&format::printable(text))
}

/// Prints SQL. Its names are escaped only on a terminal, because `psql` needs them as they are.
pub(super) fn print_script(script: &str) -> Result<()> {
    if std::io::stdout().is_terminal() {
        print_verbatim(script)
    } else {
        write_line(script)
    }
}

/// Writes to standard output, with exactly one line break at the end.
fn write_line(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        // A closed pipe is not an error: it is normal in `inboxd plan | head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("print the result"),
    }
}
