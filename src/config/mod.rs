//! The configuration: a TOML file, with the environment on top.
//!
//! Every problem is found at once and names its key. A command reads only what it uses: the tokens are read by `serve`.

pub(crate) mod cron;

use std::{
    collections::{HashMap, HashSet},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::Value;
use serde_path_to_error::Segment;
use sqlx::postgres::PgConnectOptions;

use crate::{config::cron::Cron, inbox::Policy};

/// Everything that can be configured.
#[derive(Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    /// The database that holds the inboxes.
    pub(crate) database: Database,
    /// The inboxes; `public.inbox` if none is configured.
    #[serde(rename = "inbox")]
    pub(crate) inboxes: Vec<Policy>,
    /// The time of the runs.
    pub(crate) schedule: Schedule,
    /// The HTTP server.
    pub(crate) http: Http,
    /// The receiver of changes in health.
    pub(crate) webhook: Webhook,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            database: Database::default(),
            inboxes: vec![Policy::default()],
            schedule: Schedule::default(),
            http: Http::default(),
            webhook: Webhook::default(),
        }
    }
}

/// `[database]`
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Database {
    /// The URL; the variable `DATABASE_URL` outranks it.
    #[serde(deserialize_with = "database_url")]
    pub(crate) url: Option<PgConnectOptions>,
}

/// `[schedule]`
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Schedule {
    /// The time of the runs, in UTC.
    pub(crate) cron: Cron,
}

/// `[http]`
#[derive(Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Http {
    /// The address of the listener.
    #[serde(deserialize_with = "listen_address")]
    pub(crate) listen: SocketAddr,
    /// Tokens that may read.
    pub(crate) read_tokens: Vec<TokenSource>,
    /// Tokens that may read and change.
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

/// `[webhook]`
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Webhook {
    /// Each change of the verdict is posted to it.
    #[serde(deserialize_with = "webhook_url")]
    pub(crate) url: Option<reqwest::Url>,
}

/// The place of a token: a file or a variable of the environment.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenSource {
    /// Its name in logs and in the audit.
    pub(crate) name: String,
    file: Option<PathBuf>,
    variable: Option<String>,
}

const MIN_TOKEN_CHARACTERS: usize = 16;

impl TokenSource {
    /// Reads the token.
    ///
    /// # Errors
    /// If it cannot be read or is shorter than 16 characters.
    pub(crate) fn read(&self) -> Result<secrecy::SecretString, InvalidConfig> {
        let problem = |problem| InvalidConfig(vec![format!("token {:?}: {problem}", self.name)]);
        let text = match (&self.file, &self.variable) {
            (Some(file), None) => std::fs::read_to_string(file)
                .map_err(|error| problem(format!("{}: {error}", file.display())))?,
            (None, Some(variable)) => std::env::var(variable)
                .map_err(|error| problem(format!("variable {variable}: {error}")))?,
            _ => return Err(problem("set either file or variable".into())),
        };
        let token = text.trim();
        if token.chars().count() < MIN_TOKEN_CHARACTERS {
            return Err(problem(format!(
                "use at least {MIN_TOKEN_CHARACTERS} characters"
            )));
        }
        Ok(token.into())
    }
}

fn database_url<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PgConnectOptions>, D::Error> {
    // The text may contain a password: it is not repeated.
    let invalid = |error| {
        D::Error::custom(format!(
            "{error}; write it as postgres://user:password@host:5432/database"
        ))
    };
    String::deserialize(deserializer)?
        .parse()
        .map(Some)
        .map_err(invalid)
}

fn listen_address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(deserializer)?;
    let invalid = |_| {
        D::Error::custom(format!(
            "{text:?} is not an address and port; write it as \"127.0.0.1:8087\""
        ))
    };
    text.parse().map_err(invalid)
}

fn webhook_url<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<reqwest::Url>, D::Error> {
    let text = String::deserialize(deserializer)?;
    reqwest::Url::parse(&text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"))
        .map(Some)
        .ok_or_else(|| D::Error::custom("not a URL that begins with https:// or http://"))
}

/// Everything that is wrong with a configuration, each problem with its key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the configuration is invalid:\n  {}", .0.join("\n  "))]
pub(crate) struct InvalidConfig(pub(crate) Vec<String>);

impl Config {
    /// Reads a file, if one is named, and the environment.
    ///
    /// # Errors
    /// If the file cannot be read or a setting is invalid.
    pub(crate) fn load(file: Option<&Path>) -> Result<Self, InvalidConfig> {
        let text = |value: std::ffi::OsString| value.into_string().ok();
        Self::read(
            file,
            std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?))),
        )
    }

    /// Reads a file and these variables: `INBOXD_SCHEDULE__CRON` sets `schedule.cron`.
    ///
    /// # Errors
    /// If the file cannot be read or a setting is invalid.
    pub(crate) fn read(
        file: Option<&Path>,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, InvalidConfig> {
        let mut variables: HashMap<String, String> = variables
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .collect();
        let database_url = variables.remove("DATABASE_URL");
        // Without two underscores it is not a setting, such as INBOXD_CONFIG or the variables of Kubernetes.
        variables.retain(|name, _| name.starts_with("INBOXD_") && name.contains("__"));
        let mut sources = config::Config::builder();
        if let Some(file) = file {
            sources = sources.add_source(config::File::from(file).format(config::FileFormat::Toml));
        }
        let environment = config::Environment::with_prefix("INBOXD")
            .prefix_separator("_")
            .separator("__");
        let settings = sources
            .add_source(environment.source(Some(variables)))
            .set_override_option("database.url", database_url)
            .and_then(|sources| sources.build())
            .and_then(config::Config::try_deserialize)
            .map_err(|error| InvalidConfig(vec![error.to_string()]))?;
        let (config, mut problems) = deserialize(settings);
        problems.extend(config.out_of_range());
        if problems.is_empty() {
            problems = config.contradictions();
        }
        if problems.is_empty() {
            Ok(config)
        } else {
            Err(InvalidConfig(problems))
        }
    }

    /// Settings that are out of range.
    fn out_of_range(&self) -> Vec<String> {
        let problems = |policy: &Policy| {
            let key = format!("inbox {}", policy.table);
            policy
                .problems()
                .into_iter()
                .map(move |problem| format!("{key}: {problem}"))
        };
        self.inboxes.iter().flat_map(problems).collect()
    }

    /// Settings that are valid alone but cannot hold together.
    fn contradictions(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut tables = HashSet::new();
        let Schedule { cron } = &self.schedule;
        let pause_days = cron.longest_pause().as_secs().div_ceil(86_400);
        for Policy { table, ahead, .. } in &self.inboxes {
            if !tables.insert(table) {
                problems.push(format!("inbox {table} is configured twice"));
            }
            if pause_days > u64::from(*ahead) {
                problems.push(format!(
                    "schedule.cron = \"{cron}\" pauses for up to {pause_days} days, but inbox {table} has ahead = {ahead}: \
                     run more often, or create more days ahead"
                ));
            }
        }
        problems
    }
}

/// Deserializes the settings. An invalid one is reported and taken out, so that the next one is found too.
fn deserialize(mut settings: Value) -> (Config, Vec<String>) {
    let mut problems = Vec::new();
    loop {
        let error = match serde_path_to_error::deserialize::<_, Config>(&settings) {
            Ok(config) => return (config, problems),
            Err(error) => error,
        };
        problems.push(format!("{}: {}", error.path(), error.inner()));
        if !remove(&mut settings, error.path()) {
            return (Config::default(), problems);
        }
    }
}

/// Takes a key out. Returns `false` for an item of a list, whose successors would change their numbers.
fn remove(settings: &mut Value, path: &serde_path_to_error::Path) -> bool {
    let mut segments: Vec<&Segment> = path.iter().collect();
    let Some(Segment::Map { key: last }) = segments.pop() else {
        return false;
    };
    let parent = segments
        .into_iter()
        .try_fold(settings, |value, segment| match segment {
            Segment::Map { key } => value.get_mut(key),
            Segment::Seq { index } => value.get_mut(index),
            _ => None,
        });
    parent
        .and_then(Value::as_object_mut)
        .is_some_and(|parent| parent.remove(last).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(toml: &str, variables: &[(&str, &str)]) -> Result<Config, InvalidConfig> {
        let file = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
        std::fs::write(file.path(), toml).unwrap();
        let variables = variables
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()));
        Config::read(Some(file.path()), variables)
    }

    fn problems(toml: &str) -> Vec<String> {
        read(toml, &[]).err().map_or(Vec::new(), |error| error.0)
    }

    #[test]
    fn nothing_needs_to_be_configured() {
        let config = read(
            "",
            &[("INBOXD_LOG", "debug"), ("INBOXD_PORT_8087_TCP", "1")],
        )
        .unwrap();
        assert_eq!(config.inboxes, [Policy::default()]);
        assert_eq!(config.schedule.cron.pattern(), "0 */10 * * * *");
    }

    #[test]
    fn the_environment_outranks_the_file() {
        let file = "[database]\nurl = 'postgres://a@h/file'\n[schedule]\ncron = '0 * * * *'";
        let variables = [
            ("DATABASE_URL", "postgres://a@h/variable"),
            ("INBOXD_SCHEDULE__CRON", "5 * * * *"),
        ];
        let config = read(file, &variables).unwrap();
        assert_eq!(
            config.database.url.unwrap().get_database(),
            Some("variable")
        );
        assert_eq!(config.schedule.cron.to_string(), "5 * * * *");
    }

    #[test]
    fn every_problem_is_reported_at_once_with_its_key() {
        let found = problems(
            "[[inbox]]\ntable = 'a.b.c'\n[[inbox]]\ntable = 'b'\nahead = 0\nretension = '7d'\nretention = '7 dys'\n\
             [http]\nlisten = 'localhost'\n[database]\nurl = 'secret'\n[webhook]\nurl = 'ftp://x'",
        );
        let keys = [
            "inbox[0].table",
            "inbox[1].retension",
            "inbox[1].retention",
            "http.listen",
            "database.url",
            "webhook.url",
            "ahead = 0",
        ];
        for key in keys {
            assert!(
                found.iter().any(|problem| problem.contains(key)),
                "{key} in {found:#?}"
            );
        }
        assert_eq!(found.len(), keys.len(), "{found:#?}");
        assert!(!found.concat().contains("secret"), "{found:#?}");
    }

    #[test]
    fn a_schedule_must_fire_before_the_partitions_run_out() {
        let schedule = |cron| problems(&format!("[schedule]\ncron = '{cron}'"));
        for accepted in ["*/10 * * * *", "30 */10 * * * *", "0 3 * * *", "0 3 * * 1"] {
            assert_eq!(schedule(accepted), [] as [&str; 0]);
        }
        for refused in [
            "0 3 1 * *",
            "0 3 1,8,15,22 * *",
            "0 0 29 2 *",
            "0 0 31 2 *",
            "61 * * * *",
            "hourly",
            "* * * *",
        ] {
            assert_eq!(
                schedule(refused).len(),
                1,
                "{refused}: {:?}",
                schedule(refused)
            );
        }
    }

    #[test]
    fn a_token_is_read_when_it_is_used() {
        let config = read(
            "[http]\nread_tokens = [{ name = 'a', file = '/nowhere' }]",
            &[],
        )
        .unwrap();
        let error = config.http.read_tokens[0].read().unwrap_err().to_string();
        assert!(
            error.contains("\"a\"") && error.contains("/nowhere"),
            "{error}"
        );
    }

    #[test]
    fn the_example_in_deploy_shows_the_defaults_and_is_valid_with_every_setting() {
        let example = include_str!("../../deploy/inboxd.toml");
        assert_eq!(
            read(example, &[]).unwrap().inboxes,
            Config::default().inboxes
        );
        let is_setting = |line: &str| {
            line.starts_with("# ") && line.contains("_tokens = ") || line.starts_with("# url = ")
        };
        let lines = example
            .lines()
            .map(|line| if is_setting(line) { &line[2..] } else { line });
        let config = read(&lines.collect::<Vec<_>>().join("\n"), &[]).unwrap();
        assert_eq!(
            config.http.read_tokens.len() + config.http.admin_tokens.len(),
            2
        );
        assert!(config.database.url.is_some() && config.webhook.url.is_some());
    }
}
