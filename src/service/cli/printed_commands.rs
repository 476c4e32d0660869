//! Completes the commands in a text for the terminal, so that a pasted one reaches the database
//! that the text is about.
//!
//! The path of `--config` is valid only on this host. It is therefore added only when a text is
//! printed, and never enters JSON, SQL or the history. A command that an operator has quoted in a
//! reason cannot be told from our own, and is completed too.

use std::sync::OnceLock;

use super::arguments::{Arguments, Command};
use crate::service::{format, postgres::Database, run};

/// The heading of the last part of an adoption's dry run, which can contain SQL.
pub(super) const STEPS_HEADING: &str = "\nSteps:\n";

/// How each command in a text begins.
const START: &str = "`inboxd ";

/// The value of the flag `--config`, as one word for a shell.
static CONFIG: OnceLock<String> = OnceLock::new();

/// The value of the flag `--database`.
static DATABASE: OnceLock<String> = OnceLock::new();

/// Makes [`complete`] add the flags of these arguments.
pub(super) fn remember_options(arguments: &Arguments) {
    // The service's texts are read on other hosts.
    if matches!(arguments.command, Command::Serve(_)) {
        return;
    }
    if arguments.has_config_flag
        && let Some(path) = &arguments.config
    {
        // In another directory, a relative path could name another file.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
        CONFIG.get_or_init(|| format::shell_word(&path.to_string_lossy()));
    }
    if let Some(name) = &arguments.database {
        DATABASE.get_or_init(|| name.clone());
    }
}

/// Adds the operator's `--config` and `--database` to each command before the [`STEPS_HEADING`].
pub(super) fn complete(text: &str) -> String {
    let (prose, steps) = text.split_at(text.find(STEPS_HEADING).unwrap_or(text.len()));
    let mut prose = prose.to_owned();
    if let Some(name) = DATABASE.get() {
        prose = set_database(&prose, name);
    }
    if let Some(path) = CONFIG.get() {
        prose = prose.replace(START, &format!("{START}--config {path} "));
    }
    prose + steps
}

/// Gives each command this `--database`, except `inboxd serve`, which should maintain all
/// databases. It replaces any other name, which the history may have from another configuration.
pub(super) fn set_database(text: &str, name: &str) -> String {
    let mut parts = text.split(START);
    let mut completed = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let named = part
            .strip_prefix("--database ")
            .and_then(|rest| rest.split_once(' '));
        let rest = named.map_or(part, |(_name, rest)| rest);
        completed += START;
        if !rest.starts_with("serve") {
            completed += &format!("--database {name} ");
        }
        completed += rest;
    }
    completed
}

/// The command line of this process, in the form of any other command in a text: it begins with
/// `--database` if the database has a name, and has no `--config`.
pub(super) fn invocation(database: &Database) -> run::command::Command {
    let words = std::env::args_os().skip(1);
    let words = words.map(|word| word.to_string_lossy().into_owned());
    let mut command = run::command::Command::for_database(database);
    for word in without_options(words) {
        command = command.with(format::shell_word(&word));
    }
    command
}

/// Removes `--config` and `--database`, with their values, from a valid command line.
fn without_options(mut words: impl Iterator<Item = String>) -> Vec<String> {
    // `-yc` combines the short forms of `--yes` and `--config`.
    const FLAGS: [&str; 4] = ["--config", "-c", "-yc", "--database"];

    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        if FLAGS.contains(&word.as_str()) {
            let _value = words.next();
        } else if !FLAGS.iter().any(|flag| word.starts_with(flag)) {
            kept.push(word);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_gets_the_database_once_but_the_service_does_not() {
        let text = "`inboxd resume`, `inboxd --database old run`, `inboxd serve`, inboxd runs";
        assert_eq!(
            set_database(text, "a"),
            "`inboxd --database a resume`, `inboxd --database a run`, `inboxd serve`, inboxd runs"
        );
    }

    #[test]
    fn each_spelling_of_the_options_is_removed_from_a_command_line() {
        for options in [
            "--config x --database a",
            "--config=x --database=a",
            "-c x",
            "-cx",
            "-yc x",
        ] {
            let line = format!("adopt {options} --consumer-roles c");
            let kept = without_options(line.split(' ').map(String::from));
            assert_eq!(kept, ["adopt", "--consumer-roles", "c"]);
        }
    }
}
