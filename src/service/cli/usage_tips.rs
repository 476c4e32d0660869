//! Shows the right form for a command line that a new user is likely to guess. clap's own tips
//! know only similar spellings, and would answer `inboxd undo` with `inboxd run`.

use std::{error::Error, num::ParseIntError};

use clap::{
    CommandFactory,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::arguments::Arguments;
use crate::{
    name::InvalidTable,
    service::{config::redact, duration, format},
};

const DATABASE_TIP: &str =
    "name the database with DATABASE_URL=postgres://user:password@host:port/database";

const QUOTES_TIP: &str = "a shell removes double quotes, so put single quotes around them, as in \
    --inbox '\"my-schema\".\"Inbox\"'";

const KEY_TIP: &str = "if a key begins with -, write the flags first, then --, and then the key: \
    `inboxd message -- KEY`";

/// Commands and flags that inboxd does not have, and what to write instead.
const GUESSES: &[(&[&str], &str)] = &[
    (
        &["undo", "revert", "rollback", "unadopt"],
        "to convert an inbox back, run `inboxd adopt --undo --inbox TABLE`",
    ),
    (
        &["convert", "migrate"],
        "to convert a table, begin with `inboxd adopt --inbox TABLE --dry-run`",
    ),
    (
        &["create", "setup"],
        "to create an inbox, run `inboxd init`",
    ),
    (
        &["start", "server", "daemon"],
        "to start the service, run `inboxd serve`",
    ),
    (
        &["health", "check", "list", "ls", "inboxes", "show"],
        "to list the inboxes with their health status, run `inboxd status`. To check a \
         configuration, run `inboxd plan`",
    ),
    (
        &[
            "reload",
            "restart",
            "validate",
            "config",
            "check-config",
            "--check",
        ],
        "to check a configuration, run `inboxd plan`. To apply it, restart the service. \
         `inboxd policy` shows the settings that are stored in the database",
    ),
    (
        &["schedule", "cron", "--schedule", "--cron"],
        "set the schedule with INBOXD_SCHEDULE__CRON='25 */6 * * *', and restart the service. \
         `inboxd status` shows the last run, and the web UI also shows the next one",
    ),
    (
        &[
            "retention",
            "drop",
            "drop-partition",
            "delete",
            "remove",
            "prune",
            "purge",
            "cleanup",
        ],
        "`inboxd policy --retention 7d` sets when partitions expire, and `inboxd run` removes \
         those that are due. `inboxd unmanage --inbox TABLE` stops maintaining an inbox",
    ),
    (
        &["find", "lookup", "search"],
        "to see whether a message was processed, run `inboxd message KEY`",
    ),
    (
        &["--dry-run"],
        "to preview a maintenance run or a change of the policy, run `inboxd plan`. Only init and \
         adopt have --dry-run",
    ),
    (
        &["token", "--token", "--admin-token"],
        "set a token for the HTTP API with INBOXD_ADMIN_TOKEN or INBOXD_READ_TOKEN",
    ),
    (
        &["set", "update"],
        "to change the settings of an inbox, see `inboxd policy --help`",
    ),
    (
        &["maintain", "maintenance"],
        "to start a maintenance run, use `inboxd run`",
    ),
    (
        &["log", "logs", "runs"],
        "to list what maintenance runs have changed, and other events, run `inboxd history`",
    ),
    (
        &["--id-type", "--key-type", "--text-ids"],
        "`inboxd init` creates a uuid column. For other ids, see \"Text ids\" in docs/consumers.md",
    ),
    (
        &["forget"],
        "to forget a message, run `inboxd message KEY --forget --reason TEXT`",
    ),
    (
        &["uninstall"],
        "to uninstall inboxd, see \"Uninstalling inboxd\" in docs/removing.md",
    ),
    (&["version"], "run `inboxd --version`"),
    (
        &["--table", "-t", "--schema"],
        "name the table with `--inbox TABLE` or `--inbox SCHEMA.TABLE`",
    ),
    (
        &["--port", "-p", "--host", "--listen", "--bind"],
        "set the address of the web UI with INBOXD_HTTP__LISTEN=127.0.0.1:8087, and that of \
         PostgreSQL with DATABASE_URL",
    ),
    (
        &[
            "--database-url",
            "--url",
            "--dsn",
            "--db",
            "--dbname",
            "-d",
            "--user",
            "--username",
            "-U",
            "--password",
        ],
        DATABASE_TIP,
    ),
];

/// Returns a tip for the word of the command line that clap has not accepted.
pub(super) fn find(error: &clap::Error, words: &[String]) -> Option<String> {
    if error.source().is_some_and(<dyn Error>::is::<ParseIntError>) {
        return Some("write a whole number without a unit, such as 7".into());
    }
    if error.source().is_some_and(<dyn Error>::is::<InvalidTable>) {
        let value = error.get(ContextKind::InvalidValue)?.to_string();
        let may_lack_quotes = !value.is_empty() && !value.contains('"');
        return may_lack_quotes.then(|| QUOTES_TIP.into());
    }

    let program = Arguments::command();
    let command = words
        .iter()
        .skip(1)
        .find_map(|word| program.find_subcommand(word));
    let takes_key = command.is_some_and(|command| command.get_name() == "message");
    let context = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        // A key such as `-c7` has been taken for `--config 7`.
        ErrorKind::MissingRequiredArgument if takes_key => {
            let lacks_key = error
                .get(ContextKind::InvalidArg)?
                .to_string()
                .contains("KEY");
            let has_dash = words.iter().any(|word| word.starts_with("-c"));
            return (lacks_key && has_dash).then(|| KEY_TIP.into());
        }
        _ => return None,
    };
    let word = error.get(context)?.to_string();
    if word.contains("://") {
        return Some(DATABASE_TIP.into());
    }

    if error.kind() == ErrorKind::UnknownArgument && !word.starts_with('-') {
        return tip_for_value(command?, &word);
    }
    if let Some(tip) = command.and_then(|command| tip_for_dash([&program, command], &word, words)) {
        return Some(tip);
    }
    // clap names only the first letter of `-d7`, which is then no guess at `--dbname`.
    let is_whole = word.starts_with("--") || words.contains(&word);
    let guess = GUESSES
        .iter()
        .find(|(guesses, _)| guesses.contains(&&*word));
    let tip = match guess.filter(|_| is_whole || !takes_key) {
        Some((_, tip)) => Some((*tip).into()),
        None => tip_for_misplaced_flag(&program, &word),
    };
    let may_be_key = takes_key && error.get(ContextKind::SuggestedArg).is_none();
    tip.or_else(|| may_be_key.then(|| KEY_TIP.into()))
}

/// Replaces clap's own tips with this one.
pub(super) fn show_in(error: &mut clap::Error, tip: String) {
    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::SuggestedSubcommand);
    let tips = ContextValue::StyledStrs(vec![tip.into()]);
    error.insert(ContextKind::Suggested, tips);
}

/// clap takes a value that begins with `-` for flags. `word` is the first that it does not know.
fn tip_for_dash(commands: [&clap::Command; 2], word: &str, words: &[String]) -> Option<String> {
    let pair = words.windows(2).find(|pair| pair[1].starts_with(word))?;
    let flag = pair[0].strip_prefix("--")?;
    let mut arguments = commands.into_iter().flat_map(clap::Command::get_arguments);
    arguments
        .any(|argument| argument.get_long() == Some(flag) && argument.get_action().takes_values())
        .then(|| format!("if the value begins with -, write --{flag}=VALUE"))
}

/// A value without a flag is most likely the table, or the length of a pause.
fn tip_for_value(command: &clap::Command, value: &str) -> Option<String> {
    let name = command.get_name();
    if name == "adopt" && value == "undo" {
        return Some("write `inboxd adopt --undo --inbox TABLE`".into());
    }
    if name == "pause" && duration::parse(value).is_err() {
        return Some("a pause applies to all inboxes: write `inboxd pause --for 2h`".into());
    }
    let flag = ["inbox", "for"]
        .into_iter()
        .find(|flag| has_flag(command, flag))?;
    let value = format::shell_word(redact(value));
    Some(format!("write `inboxd {name} --{flag} {value}`"))
}

fn tip_for_misplaced_flag(program: &clap::Command, word: &str) -> Option<String> {
    let flag = word.strip_prefix("--")?;
    let names: Vec<&str> = program
        .get_subcommands()
        .filter(|command| has_flag(command, flag))
        .map(clap::Command::get_name)
        .collect();
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "--{flag} can only follow these commands: {}",
        names.join(", ")
    ))
}

fn has_flag(command: &clap::Command, flag: &str) -> bool {
    command
        .get_arguments()
        .any(|argument| argument.get_long() == Some(flag))
}
