//! The configuration: a TOML file, with environment variables and then flags on top.
//!
//! All problems are reported at once. Each names its key and never its value, which may be secret.

pub(crate) mod cron;
mod environment;
mod flags;
mod parse;
pub(crate) mod secrets;
#[cfg(test)]
mod tests;

use std::{net::SocketAddr, path::Path, time::Duration};

use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;
use serde_json::{Map, Value};

use self::{cron::Cron, parse::Problems, secrets::TokenSource};
pub(crate) use self::{environment::Environment, flags::Flags};
use crate::{
    inbox::{Layer, Policy, QualifiedName},
    postgres::ConnectionString,
};

const DEFAULT_OBSERVER_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) database: Option<ConnectionString>,
    /// The explicit settings of inboxes. Everything else about them is stored in the database.
    pub(crate) layers: Vec<Layer>,
    pub(crate) cron: Cron,
    pub(crate) observer_interval: Duration,
    pub(crate) log_format: LogFormat,
    /// The environment variables that begin with `INBOXD_`, but are not settings.
    pub(crate) unknown_variables: Vec<String>,
    pub(crate) http: Http,
    pub(crate) webhook_url: Option<SecretString>,
}

/// Everything that is wrong with a configuration.
#[derive(Debug, thiserror::Error)]
#[error("the configuration is invalid:\n  {}", .0.join("\n  "))]
pub(crate) struct InvalidConfig(Vec<String>);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    database: UrlSection,
    inbox: Vec<Map<String, Value>>,
    schedule: ScheduleSection,
    observer: ObserverSection,
    log: LogSection,
    http: Http,
    webhook: UrlSection,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a section with `url = …`")]
struct UrlSection {
    url: Option<SecretString>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a section with `cron = …`")]
struct ScheduleSection {
    cron: Cron,
}

#[derive(Default, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    expecting = "a section with `interval = …`"
)]
struct ObserverSection {
    #[serde(with = "crate::duration")]
    interval: Option<Duration>,
}

#[derive(Default, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    expecting = "a section with `format = …`"
)]
struct LogSection {
    format: LogFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogFormat {
    #[default]
    Text,
    Json,
}

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "the section [http]")]
pub(crate) struct Http {
    #[serde(deserialize_with = "parse::listen_address")]
    pub(crate) listen: SocketAddr,
    pub(crate) read_tokens: Vec<TokenSource>,
    pub(crate) admin_tokens: Vec<TokenSource>,
}

impl Default for Http {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 8087)),
            read_tokens: Vec::new(),
            admin_tokens: Vec::new(),
        }
    }
}

impl Config {
    pub(crate) fn load(
        file: Option<&Path>,
        environment: &Environment,
        flags: &Flags,
    ) -> Result<Self, InvalidConfig> {
        let mut tree = file.map(parse::read_file).transpose()?.unwrap_or_default();
        let mut problems = Problems::default();
        if !tree.get("inbox").is_none_or(Value::is_array) {
            tree.remove("inbox");
            problems.add(
                "inbox",
                "begin each inbox with [[inbox]], in double brackets",
            );
        }
        environment.apply_to(&mut tree);
        let mut file: File = problems.deserialize(Value::Object(tree), str::to_owned);
        secrets::add_token_variables(environment, &mut file.http);

        let mut layers = file_layers(file.inbox, &mut problems);
        layers.push(environment.layer(&mut problems));
        layers.push(flags.layer(&mut problems));
        check_schedule(&file.schedule.cron, &layers, &mut problems);
        let observer_interval = file.observer.interval.unwrap_or(DEFAULT_OBSERVER_INTERVAL);
        if !(Duration::from_millis(100)..=Duration::from_secs(60)).contains(&observer_interval) {
            problems.add("observer.interval", "use 100ms to 60s");
        }

        let database = connection_string(file.database, environment, &mut problems);
        if let Some(url) = &file.webhook.url
            && !is_web_url(url.expose_secret())
        {
            problems.add(
                "webhook.url",
                "expected a URL that begins with https:// or http://",
            );
        }
        problems.or_ok(Self {
            database,
            layers,
            cron: file.schedule.cron,
            observer_interval,
            log_format: file.log.format,
            unknown_variables: environment.unknown(&file.http),
            http: file.http,
            webhook_url: file.webhook.url,
        })
    }
}

fn connection_string(
    section: UrlSection,
    environment: &Environment,
    problems: &mut Problems,
) -> Option<ConnectionString> {
    let (key, url): (_, SecretString) = match environment.get("DATABASE_URL") {
        Some(url) => ("DATABASE_URL", url.into()),
        None => ("database.url", section.url?),
    };
    let parsed = ConnectionString::parse(url.expose_secret(), |name| environment.get(name));
    problems.check(key, parsed)
}

/// A section without `table` is about `public.inbox`.
fn file_layers(sections: Vec<Map<String, Value>>, problems: &mut Problems) -> Vec<Layer> {
    let mut layers: Vec<Layer> = Vec::new();
    for (index, section) in sections.into_iter().enumerate() {
        let mut layer = problems.layer(section, |key| format!("inbox[{index}].{key}"));
        let table = layer.table.get_or_insert_with(QualifiedName::default_inbox);
        if layers
            .iter()
            .any(|other| other.table.as_ref() == Some(table))
        {
            problems.add(
                format!("inbox[{index}]"),
                format!("{table} is configured twice"),
            );
        }
        layers.push(layer);
    }
    layers
}

fn check_schedule(cron: &Cron, layers: &[Layer], problems: &mut Problems) {
    let ahead = layers.iter().filter_map(|layer| layer.settings.ahead).min();
    let ahead = ahead.unwrap_or(Policy::default().ahead).max(1);
    let days = cron.longest_gap().as_secs().div_ceil(86_400);
    if days > u64::from(ahead) {
        let remedy = format!("run more often, or set ahead to at least {days}");
        problems.add(
            "schedule.cron",
            format!("it pauses for up to {days} days: {remedy}"),
        );
    }
}

fn is_web_url(text: &str) -> bool {
    reqwest::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}
