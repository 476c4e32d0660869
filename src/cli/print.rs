//! Prints results to standard output, and notes and errors to standard error.

use std::{
    fmt::Display,
    io::{ErrorKind, IsTerminal, Write},
};

use anyhow::{Context as _, Result};
use serde::Serialize;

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
            exit_code: 0,
        })
    }
}

/// Prints an error as JSON to standard error, and also to standard output if that is redirected.
pub(super) fn report_as_json(message: &str) {
    let error = serde_json::json!({ "error": message });
    print_note(&error);
    if !std::io::stdout().is_terminal() {
        let _ = print_text(&format!("{error:#}"));
    }
}

/// Prints a line to standard error. Write errors are ignored, so they cannot abort the command.
pub(super) fn print_note(text: impl Display) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

pub(super) fn print_text(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        // A closed pipe is not an error: it is normal in `inboxd plan | head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("print the result"),
    }
}
