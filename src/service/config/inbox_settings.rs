//! Reads the settings of inboxes from the sections `[[inbox]]` and from environment variables.
//!
//! Each setting is parsed separately, so that every invalid one is reported.

use std::iter::once;

use clap::Args;
use serde_json::{Map, Value};

use super::{Variables, input};
use crate::service::inbox::{InvalidSetting, QualifiedName, Settings};

/// The names of the fields of [`Settings`]. All but `table` have a flag of that name.
fn keys() -> Vec<String> {
    let command = Settings::augment_args(clap::Command::default());
    let flags = command
        .get_arguments()
        .map(|flag| flag.get_id().to_string());
    once("table".into()).chain(flags).collect()
}

/// Each setting is also an environment variable: `retention` is `INBOXD_RETENTION`.
pub(super) fn variable_names() -> impl Iterator<Item = String> {
    keys().into_iter().map(|key| variable_name(&key))
}

fn variable_name(key: &str) -> String {
    format!("INBOXD_{}", key.to_uppercase())
}

/// The flag of a setting, without its leading dashes.
fn flag_name(key: &str) -> String {
    match key {
        "table" => "inbox".to_owned(),
        _ => key.replace('_', "-"),
    }
}

/// Parses the sections `[[inbox]]` at `path`. A section without `table` applies to `public.inbox`.
/// Each invalid setting and each repeated table is added to `errors`.
pub(super) fn from_sections(
    path: &str,
    sections: &[Map<String, Value>],
    errors: &mut Vec<String>,
) -> Vec<Settings> {
    let mut all: Vec<Settings> = Vec::new();
    for (index, section) in sections.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let mut settings = parse_section(&path, section, errors);

        let table = settings
            .table
            .get_or_insert_with(QualifiedName::default_inbox);
        if all.iter().any(|other| other.table.as_ref() == Some(table)) {
            errors.push(format!("{path}: {table} is configured twice"));
        }
        all.push(settings);
    }
    all
}

/// Returns those settings of a section that can be parsed. Each invalid one is added to `errors`.
fn parse_section(path: &str, section: &Map<String, Value>, errors: &mut Vec<String>) -> Settings {
    let mut settings = Settings::default();
    for (key, value) in section {
        match parse_setting(key, value.clone()) {
            Ok(parsed) => settings = settings.or(parsed),
            Err(error) => errors.push(format!("{path}.{error}")),
        }
    }
    for InvalidSetting { name, error } in settings.errors() {
        errors.push(format!("{path}.{name}: {error}"));
    }
    settings
}

/// The settings that outrank the configuration file.
pub(super) struct Overrides {
    pub(super) flags: Settings,
    pub(super) variables: Settings,
    /// Whether `INBOXD_TABLE` assigns the variables to one table.
    pub(super) has_table_variable: bool,
    /// Set if the variables were left out, because they belong to another table.
    pub(super) left_out_warning: Option<String>,
}

/// Reads the environment variables for a command with these flags. Each invalid setting is added to
/// `errors`.
///
/// 1. With `INBOXD_TABLE`, the variables belong to that table. If `--inbox` names another one, they
///    are left out.
/// 2. Otherwise they apply to the table of `--inbox`, or else to all inboxes.
pub(super) fn from_flags_and_variables(
    flags: Settings,
    variables: &Variables,
    errors: &mut Vec<String>,
) -> Overrides {
    let mut variables = parse_variables(variables, errors);
    let has_table_variable = variables.table.is_some();
    let mut left_out_warning = None;
    if let Some(chosen) = &flags.table {
        if let Some(other) = variables.table.as_ref().filter(|table| *table != chosen)
            && !variables.is_empty()
        {
            left_out_warning = Some(format!(
                "the policy settings in the environment variables are left out for {chosen}, \
                 because INBOXD_TABLE assigns them to {other}"
            ));
            variables = Settings::default();
        }
        variables.table = Some(chosen.clone());
    }

    let settings = flags.clone().or(variables.clone());
    for InvalidSetting { name: key, error } in settings.errors() {
        let flag = flag_name(key);
        let variable = variable_name(key);
        errors.push(format!("--{flag} or {variable}: {error}"));
    }
    Overrides {
        flags,
        variables,
        has_table_variable,
        left_out_warning,
    }
}

/// Returns the settings of those variables that can be parsed, and adds the others to `errors`.
fn parse_variables(variables: &Variables, errors: &mut Vec<String>) -> Settings {
    let mut settings = Settings::default();
    for key in &keys() {
        let variable = variable_name(key);
        let Some(text) = variables.get(&variable) else {
            continue;
        };
        match parse_setting(key, value_of_variable(key, text)) {
            Ok(parsed) => settings = settings.or(parsed),
            Err(error) => errors.push(format!("{variable}: {}", error.problem)),
        }
    }
    settings
}

/// Converts the text of a variable into the value that the file would have.
fn value_of_variable(key: &str, text: &str) -> Value {
    match key {
        // Text that is not a number is passed on, so that the parser reports it.
        "ahead" => text.parse::<i64>().map_or(text.into(), Value::from),
        "consumer_roles" => text.split(',').collect(),
        _ => text.into(),
    }
}

/// Parses a single setting, as if it were the only one in a section.
fn parse_setting(key: &str, value: Value) -> Result<Settings, input::Invalid> {
    let mut section = Map::new();
    section.insert(key.into(), value);
    input::deserialize(section)
}
