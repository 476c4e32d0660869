//! Loads and validates the configuration, and reports all invalid settings in one error.

use std::{ops::RangeInclusive, path::Path, time::Duration};

use anyhow::{Result, ensure};
use secrecy::{ExposeSecret, SecretString};

use super::{
    Variables,
    databases::{Sources, Target},
    file::{File, Log, Observer, Schedule, UrlSection},
    inbox_settings,
    tokens::Http,
};
use crate::service::inbox::{Scope, Settings};

const OBSERVER_INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(60);

const LOCK_TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(10);

const LONGEST_POSTPONEMENT: Duration = Duration::from_hours(366 * 24);

pub(crate) struct Config {
    /// The databases to work on, sorted by name.
    pub(crate) targets: Vec<Target>,
    /// The settings of inboxes that apply in every database.
    pub(crate) scope: Scope,
    pub(crate) schedule: Schedule,
    pub(crate) observer: Observer,
    pub(crate) log: Log,
    pub(crate) http: Http,
    pub(crate) webhook: UrlSection,
    pub(crate) variables: Variables,
    /// The environment variables that hold the settings of inboxes, tokens or URLs.
    pub(crate) known_variables: Vec<String>,
    /// Set if the policy's variables were left out, because they belong to another table.
    pub(crate) left_out_warning: Option<String>,
}

impl Config {
    /// Loads the file, the variables and the flags. `only_database` is the value of `--database`.
    pub(crate) fn load(
        path: Option<&Path>,
        variables: Variables,
        flags: Settings,
        only_database: Option<&str>,
    ) -> Result<Self> {
        let file = File::read(path, &variables)?;
        let mut errors = Vec::new();

        let sections = inbox_settings::from_sections("inbox", &file.inbox, &mut errors);
        let overrides = inbox_settings::from_flags_and_variables(flags, &variables, &mut errors);
        let sources = Sources {
            database: &file.database,
            databases: &file.databases,
            variables: &variables,
            inbox_sections: &sections,
            overrides: &overrides,
        };
        let targets = sources.targets(only_database, &mut errors)?;

        errors.extend(errors_of_service_sections(&file));
        ensure!(
            errors.is_empty(),
            "the configuration is invalid:\n  {}",
            errors.join("\n  ")
        );

        Ok(Self {
            targets,
            scope: sources.scope(Vec::new()),
            known_variables: known_variables(&file),
            left_out_warning: overrides.left_out_warning,
            schedule: file.schedule,
            observer: file.observer,
            log: file.log,
            http: file.http,
            webhook: file.webhook,
            variables,
        })
    }
}

/// Describes each invalid setting of the sections `[schedule]`, `[observer]` and `[webhook]`.
fn errors_of_service_sections(file: &File) -> Vec<String> {
    let mut errors = Vec::new();
    if file.schedule.max_postponement() > LONGEST_POSTPONEMENT {
        errors.push("schedule.max_postponement: must be from 0s to 366d".into());
    }
    if let Some(timeout) = file.schedule.lock_timeout
        && !LOCK_TIMEOUTS.contains(&timeout)
    {
        errors.push("schedule.lock_timeout: must be from 10ms to 10s".into());
    }
    if !OBSERVER_INTERVALS.contains(&file.observer.interval()) {
        errors.push("observer.interval: must be from 100ms to 60s".into());
    }
    if let Some(url) = &file.webhook.url
        && !is_web_url(url)
    {
        errors.push("webhook.url: expected a URL that begins with https:// or http://".into());
    }
    errors
}

/// The names of the environment variables that hold inbox settings, URLs or tokens.
fn known_variables(file: &File) -> Vec<String> {
    let sections = file.databases.values();
    let of_urls = sections.filter_map(|section| section.variable.clone());
    let of_tokens = file.http.token_variables().map(String::from);
    inbox_settings::variable_names()
        .chain(of_urls)
        .chain(of_tokens)
        .collect()
}

fn is_web_url(url: &SecretString) -> bool {
    reqwest::Url::parse(url.expose_secret())
        .is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}
