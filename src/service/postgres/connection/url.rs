//! Parses `DATABASE_URL` and the `PG…` environment variables by the rules of libpq.
//!
//! Error messages never quote a value, because a mistyped password can end up in any part of a URL.

mod parameters;
#[cfg(test)]
mod tests;

use std::{fmt, path::PathBuf, time::Duration};

use reqwest::Url;
use secrecy::{ExposeSecret, SecretString};
use sqlx::{
    ConnectOptions,
    postgres::{PgConnectOptions, PgSslMode},
};

use self::parameters::Parameters;
use super::{environment::is_password_file_a_pipe, tls_settings::TlsSettings};

const DEFAULT_PORT: u16 = 5432;
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(crate) struct ConnectionString {
    pub(crate) hosts: Vec<Host>,
    pub(crate) requires_writes: bool,
    pub(crate) connect_timeout: Duration,
    pub(super) tls: TlsSettings,
    password: Option<SecretString>,
    passed_to_sqlx: Parameters,
}

#[derive(Debug, Clone)]
pub(crate) struct Host {
    /// A host name, an IP address, or a Unix socket's directory. Empty for the default socket.
    name: String,
    port: u16,
}

impl ConnectionString {
    /// Parses a URL. `variable` looks up the environment variables that supply what the URL omits.
    pub(crate) fn parse(
        text: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let parameters = parameters::read(text, &variable)?;
        let get = |key: &str| parameters.get(key).map(String::as_str);
        Ok(Self {
            hosts: parse_hosts(get("host"), get("port"))?,
            requires_writes: get("target_session_attrs").is_some_and(|value| value != "any"),
            connect_timeout: parse_connect_timeout(get("connect_timeout"))?,
            tls: TlsSettings::parse(get)?,
            password: get("password").map(SecretString::from),
            passed_to_sqlx: parameters
                .into_iter()
                .filter(|(key, _)| parameters::is_passed_to_sqlx(key))
                .collect(),
        })
    }

    /// Builds the options for one connection. Rereads the password file, which may be rotated.
    pub(super) fn options_without_tls(&self, host: &Host) -> sqlx::Result<PgConnectOptions> {
        let url = self.url_for_sqlx(host)?;
        let mut options = PgConnectOptions::from_url(&url)?.ssl_mode(PgSslMode::Disable);
        if host.is_socket() {
            options = options.socket(host.name_or_default_socket());
        }
        // pgbouncer refuses `extra_float_digits`.
        Ok(options.extra_float_digits(None).disable_statement_logging())
    }

    /// Builds a URL for one host, because sqlx reads `.pgpass` only when it parses a URL that has
    /// no password.
    fn url_for_sqlx(&self, host: &Host) -> sqlx::Result<Url> {
        // In `.pgpass`, a socket is `localhost`.
        let host_name = if host.is_socket() {
            "localhost"
        } else {
            &host.name
        };
        let mut url =
            Url::parse("postgres://?application_name=inboxd").map_err(sqlx::Error::config)?;
        url.query_pairs_mut()
            .append_pair("host", host_name)
            .append_pair("port", &host.port.to_string());
        if let Some(name) = self.database() {
            url.query_pairs_mut().append_pair("dbname", name);
        }
        if let Some(password) = &self.password {
            url.query_pairs_mut()
                .append_pair("password", password.expose_secret());
        } else if is_password_file_a_pipe() {
            tracing::warn!("PGPASSFILE or ~/.pgpass is not a regular file, so neither is read");
            url.query_pairs_mut().append_pair("password", "");
        }
        url.query_pairs_mut().extend_pairs(&self.passed_to_sqlx);
        Ok(url)
    }

    /// The hosts with their ports, as in `db1:5432, db2:5432`.
    pub(crate) fn server(&self) -> String {
        let hosts: Vec<String> = self.hosts.iter().map(Host::to_string).collect();
        hosts.join(", ")
    }

    /// The name of the database. As in libpq, the default is the user's name.
    fn database(&self) -> Option<&String> {
        self.passed_to_sqlx
            .get("dbname")
            .or(self.passed_to_sqlx.get("user"))
    }
}

impl Host {
    pub(super) fn is_socket(&self) -> bool {
        parameters::is_socket(&self.name)
    }

    /// The host's name. Without one, Debian's socket directory if it has the socket, or else
    /// `/tmp`.
    fn name_or_default_socket(&self) -> &str {
        const DEBIAN_DIRECTORY: &str = "/var/run/postgresql";
        if !self.name.is_empty() {
            return &self.name;
        }
        let debian_socket = PathBuf::from(format!("{DEBIAN_DIRECTORY}/.s.PGSQL.{}", self.port));
        if debian_socket.exists() {
            DEBIAN_DIRECTORY
        } else {
            "/tmp"
        }
    }
}

/// Pairs the comma-separated host names with their ports. A single port applies to all hosts.
fn parse_hosts(names: Option<&str>, ports: Option<&str>) -> Result<Vec<Host>, String> {
    let names: Vec<&str> = names.unwrap_or_default().split(',').collect();
    let ports: Vec<u16> = ports
        .unwrap_or_default()
        .split(',')
        .map(parse_port)
        .collect::<Result<_, _>>()?;
    if ports.len() != 1 && ports.len() != names.len() {
        return Err("specify either a single port, or one port for each host".into());
    }

    let hosts = names
        .into_iter()
        .zip(ports.into_iter().cycle())
        .map(|(name, port)| Host {
            name: name.to_owned(),
            port,
        })
        .collect();
    Ok(hosts)
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    if text.is_empty() {
        return Ok(DEFAULT_PORT);
    }
    text.parse()
        .map_err(|_| "port must be a number up to 65535")
}

fn parse_connect_timeout(seconds: Option<&str>) -> Result<Duration, String> {
    match seconds.map(str::parse) {
        None => Ok(DEFAULT_CONNECT_TIMEOUT),
        // In libpq, 0 means no limit. inboxd never waits without one.
        Some(Ok(0)) => Ok(MAX_CONNECT_TIMEOUT),
        Some(Ok(seconds)) => Ok(Duration::from_secs(seconds).min(MAX_CONNECT_TIMEOUT)),
        Some(Err(_)) => Err("connect_timeout must be a number of seconds".into()),
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name_or_default_socket(), self.port)
    }
}

/// Formats the target without credentials, as in `database shop at db1:5432, db2:5432`.
impl fmt::Display for ConnectionString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.database() {
            Some(name) => write!(f, "database {name} at {}", self.server()),
            None => write!(f, "database at {}", self.server()),
        }
    }
}
