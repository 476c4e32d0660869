//! Prints results to standard output, and notes and errors to standard error.

use std::{
    fmt::Display,
    io::{ErrorKind, IsTerminal, Write},
};

use anyhow::{Context as _, Result};
use serde::Serialize;

/// The result of a command, in both forms.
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

/// The error also goes to standard output, in the place of the result.
pub(super) fn report_as_json(message: &str) {
    let error = serde_json::json!({ "error": message });
    print_note(&error);
    if !std::io::stdout().is_terminal() {
        let _ = print_text(&format!("{error:#}"));
    }
}

/// Prints a line to standard error. A terminal that is gone or a full disk must not stop the work.
pub(super) fn print_note(text: impl Display) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

pub(super) fn print_text(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        // The reader has seen enough, as in `inboxd plan | head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("print the result"),
    }
}
