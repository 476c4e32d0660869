//! `DATABASE_URL` and the `PG…` variables as libpq reads them: hosts, password file and TLS modes.
//!
//! The syntax is parsed by `tokio_postgres::Config`, one part at a time, because that parser lacks
//! some parameters. No error repeats a value: a mistyped password can end up in any of them.

use std::{collections::BTreeMap, fmt, path::PathBuf, time::Duration};

use percent_encoding::percent_decode_str;
use reqwest::Url;
use secrecy::{ExposeSecret, SecretString};
use sqlx::{
    ConnectOptions,
    postgres::{PgConnectOptions, PgSslMode},
};
use tokio_postgres::{Config, config::Host as ParsedHost};

const DEFAULT_PORT: u16 = 5432;
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The variables that are read here. sqlx reads those of the other parameters.
const VARIABLES: [(&str, &str); 15] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("gssencmode", "PGGSSENCMODE"),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("service", "PGSERVICE"),
    ("sslcrl", "PGSSLCRL"),
];

const PASSED_TO_SQLX: &str = "user dbname options sslcert sslkey application_name";
const READ_HERE: &str = "host hostaddr port password sslmode sslrootcert connect_timeout";

/// inboxd has its own encoding and deadlines, and always looks for the one writable host.
const WITHOUT_EFFECT: &str = "client_encoding fallback_application_name load_balance_hosts \
    keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout";

/// Parameters of which only these values are supported.
const LIMITED: [(&str, &str); 7] = [
    ("target_session_attrs", "any read-write primary"),
    ("channel_binding", "disable prefer"),
    ("gssencmode", "disable prefer"),
    ("sslnegotiation", "postgres"),
    ("sslcompression", "0"),
    ("sslsni", "1"),
    ("ssl_min_protocol_version", "TLSv1 TLSv1.1 TLSv1.2"),
];

const UNSUPPORTED: &str = "passfile service replication require_auth requirepeer requiressl \
    sslpassword sslcertmode sslcrl sslcrldir ssl_max_protocol_version krbsrvname gsslib \
    gssdelegation";

const SYNTAX: &str = "write it as postgres://user:password@host:5432/database, and \
    percent-encode special characters in the password, such as %2F for / and %40 for @";

type Parameters = BTreeMap<String, String>;

#[derive(Debug, Clone)]
pub(crate) struct ConnectionString {
    pub(super) hosts: Vec<Host>,
    pub(super) requires_writes: bool,
    pub(super) connect_timeout: Duration,
    password: Option<SecretString>,
    ssl_mode: PgSslMode,
    /// `None` for the system's certificates.
    root_certificate: Option<PathBuf>,
    passed_to_sqlx: Parameters,
}

#[derive(Debug, Clone)]
pub(super) struct Host {
    /// A name, an address, or the folder of a socket. Empty for the default socket.
    name: String,
    port: u16,
}

impl ConnectionString {
    /// Reads a URL or `keyword=value` pairs. `variable` returns an environment variable.
    pub(crate) fn parse(
        text: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let text = text.trim();
        let is_url = text.starts_with("postgres://") || text.starts_with("postgresql://");
        let written = if is_url {
            parse_url(text)
        } else {
            parse_pairs(text)
        }
        .ok_or(SYNTAX)?;
        let inherited = VARIABLES
            .iter()
            .filter_map(|(key, name)| Some(((*key).to_owned(), variable(name)?)));
        let mut parameters = Parameters::new();
        let mut follows_password = false;
        for (key, value) in inherited.chain(written) {
            // An unknown name behind `password=` may be the rest of that password.
            if follows_password && !is_known(&key) || value.contains('\0') {
                return Err(SYNTAX.into());
            }
            follows_password |= (key.ends_with("password") || value.contains("password"))
                && text.contains("password");
            parameters.extend((!value.is_empty()).then_some((key, value)));
        }
        parameters
            .iter()
            .try_for_each(|(key, value)| check_support(key, value))?;
        // These values are shown. `host=db;password=…` is the syntax of other drivers.
        let is_shown = |key| lists("host hostaddr dbname user", key);
        let has_more = |value: &str| value.contains('=') || value.contains("://");
        if parameters
            .iter()
            .any(|(key, value)| is_shown(key) && has_more(value))
        {
            return Err(SYNTAX.into());
        }

        let get = |key| parameters.get(key).map(String::as_str);
        let (ssl_mode, root_certificate) =
            tls(get("sslmode"), get("sslrootcert"), variable("HOME"))?;
        if get("hostaddr").is_some()
            && get("host").is_some()
            && matches!(ssl_mode, PgSslMode::VerifyFull)
        {
            return Err("hostaddr is not supported with sslmode=verify-full".into());
        }
        Ok(Self {
            hosts: hosts(get("hostaddr").or(get("host")), get("port"))?,
            requires_writes: get("target_session_attrs").is_some_and(|value| value != "any"),
            connect_timeout: connect_timeout(get("connect_timeout"))?,
            password: get("password").map(SecretString::from),
            ssl_mode,
            root_certificate,
            passed_to_sqlx: parameters
                .into_iter()
                .filter(|(key, _)| lists(PASSED_TO_SQLX, key))
                .collect(),
        })
    }

    /// The options for one connection. The password file is read each time, as it may be rotated.
    pub(super) fn options(&self, host: &Host) -> sqlx::Result<PgConnectOptions> {
        // sqlx reads the password file only along with a URL. Sockets are `localhost` there.
        let is_socket = host.name.starts_with('/') || host.name.is_empty();
        let mut url =
            Url::parse("postgres://?application_name=inboxd").map_err(sqlx::Error::config)?;
        url.query_pairs_mut()
            .append_pair("host", if is_socket { "localhost" } else { &host.name })
            .append_pair("port", &host.port.to_string())
            .extend_pairs(self.database().map(|name| ("dbname", name)))
            .extend_pairs(&self.passed_to_sqlx);
        let mut options = PgConnectOptions::from_url(&url)?.ssl_mode(self.ssl_mode);
        if is_socket {
            options = options
                .socket(host.socket_folder())
                .ssl_mode(PgSslMode::Disable);
        }
        if let Some(password) = &self.password {
            options = options.password(password.expose_secret());
        }
        options = match &self.root_certificate {
            Some(file) => options.ssl_root_cert(file),
            None => options.ssl_root_cert_from_pem(Vec::new()),
        };
        // pgbouncer refuses `extra_float_digits`.
        Ok(options.extra_float_digits(None).disable_statement_logging())
    }

    fn database(&self) -> Option<&String> {
        self.passed_to_sqlx
            .get("dbname")
            .or(self.passed_to_sqlx.get("user"))
    }
}

impl Host {
    fn socket_folder(&self) -> &str {
        const USUAL: &str = "/var/run/postgresql";
        match self.name.as_str() {
            "" if PathBuf::from(format!("{USUAL}/.s.PGSQL.{}", self.port)).exists() => USUAL,
            "" => "/tmp",
            folder => folder,
        }
    }
}

/// The parameters of a URL. Later ones outrank earlier ones.
fn parse_url(url: &str) -> Option<Vec<(String, String)>> {
    let (_, rest) = url.split_once("://")?;
    let after_credentials = rest
        .split_once('@')
        .filter(|(before, _)| !before.contains('/'))
        .map_or(rest, |(_, after)| after);
    let (hosts_and_path, query) = after_credentials
        .split_once('?')
        .unwrap_or((after_credentials, ""));
    if hosts_and_path.contains('@') {
        return None;
    }
    let base = &url[..url.len() - after_credentials.len() + hosts_and_path.len()];
    let config: Config = base.parse().ok()?;
    let hosts = config.get_hosts().iter().map(|host| match host {
        ParsedHost::Tcp(name) => name.clone(),
        ParsedHost::Unix(folder) => folder.display().to_string(),
    });
    // The parser fills in the default port, which must not outrank PGPORT.
    let ports = config
        .get_ports()
        .iter()
        .filter(|_| hosts_and_path.contains(':'))
        .map(u16::to_string);
    let password = String::from_utf8(config.get_password().unwrap_or_default().to_vec()).ok()?;
    let authority = [
        ("host", hosts.collect::<Vec<_>>().join(",")),
        ("port", ports.collect::<Vec<_>>().join(",")),
        ("user", config.get_user().unwrap_or_default().to_owned()),
        ("dbname", config.get_dbname().unwrap_or_default().to_owned()),
        ("password", password),
    ];
    let parameter = |pair: &str| {
        let pair = if pair == "ssl=true" {
            "sslmode=require"
        } else {
            pair
        };
        let (key, value) = pair.split_once('=')?;
        // Elsewhere, an `@` is the end of a password that has `/` and `?` in it.
        let is_sound =
            !pair.contains('@') || lists("user password sslpassword application_name", key);
        let value = percent_decode_str(value).decode_utf8().ok()?;
        is_sound.then(|| (key.to_owned(), value.into_owned()))
    };
    let authority = authority
        .into_iter()
        .map(|(key, value)| Some((key.to_owned(), value)));
    authority
        .chain(query.split_terminator('&').map(parameter))
        .collect()
}

fn parse_pairs(mut text: &str) -> Option<Vec<(String, String)>> {
    let mut parameters = Vec::new();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=')?;
        // The value ends at the first space after which the parser accepts it.
        let spaces = rest.match_indices(char::is_whitespace).map(|(end, _)| end);
        let mut ends = spaces
            .filter(|end| !rest[..*end].ends_with('\\'))
            .chain([rest.len()]);
        let (config, end) = ends.find_map(|end| {
            Some((
                format!("user={}", &rest[..end]).parse::<Config>().ok()?,
                end,
            ))
        })?;
        parameters.push((key.trim().to_owned(), config.get_user()?.to_owned()));
        text = rest[end..].trim_start();
    }
    // Anything with an `=` gets here, such as a URL with a mistyped scheme, or a token.
    let (first, _) = parameters.first()?;
    is_known(first).then_some(parameters)
}

fn lists(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

fn is_supported(key: &str) -> bool {
    [PASSED_TO_SQLX, READ_HERE, WITHOUT_EFFECT]
        .iter()
        .any(|words| lists(words, key))
}

fn is_known(key: &str) -> bool {
    is_supported(key) || lists(UNSUPPORTED, key) || LIMITED.iter().any(|(name, _)| *name == key)
}

fn check_support(key: &str, value: &str) -> Result<(), String> {
    match LIMITED.iter().find(|(name, _)| *name == key) {
        Some((_, values)) if lists(values, value) => Ok(()),
        Some((_, values)) => Err(format!(
            "this {key} is not supported: use {}",
            values.replace(' ', " or ")
        )),
        None if is_supported(key) => Ok(()),
        None if key == "passfile" => Err("passfile is not supported: set PGPASSFILE".into()),
        None if key
            .chars()
            .all(|c| c.is_ascii_alphabetic() || "_-".contains(c)) =>
        {
            Err(format!("the parameter {key} is not supported"))
        }
        None => Err(SYNTAX.into()),
    }
}

fn hosts(names: Option<&str>, ports: Option<&str>) -> Result<Vec<Host>, String> {
    let names: Vec<&str> = names.unwrap_or_default().split(',').collect();
    let port = |text: &str| {
        if text.is_empty() {
            Ok(DEFAULT_PORT)
        } else {
            text.parse()
        }
    };
    let ports: Result<Vec<u16>, _> = ports.unwrap_or_default().split(',').map(port).collect();
    let ports = ports.map_err(|_| "port must be a number up to 65535")?;
    if ports.len() != 1 && ports.len() != names.len() {
        return Err("give one port, or one for each host".into());
    }
    let host = |(name, port): (&str, u16)| Host {
        name: name.to_owned(),
        port,
    };
    Ok(names
        .into_iter()
        .zip(ports.into_iter().cycle())
        .map(host)
        .collect())
}

fn connect_timeout(seconds: Option<&str>) -> Result<Duration, String> {
    match seconds.map(str::parse) {
        None => Ok(DEFAULT_CONNECT_TIMEOUT),
        Some(Ok(0)) => Ok(MAX_CONNECT_TIMEOUT),
        Some(Ok(seconds)) => Ok(Duration::from_secs(seconds).min(MAX_CONNECT_TIMEOUT)),
        Some(Err(_)) => Err("connect_timeout must be a number of seconds".into()),
    }
}

/// The mode and the root certificate, by the rules of libpq.
fn tls(
    mode: Option<&str>,
    root: Option<&str>,
    home: Option<String>,
) -> Result<(PgSslMode, Option<PathBuf>), String> {
    if root == Some("system") {
        return match mode {
            None | Some("verify-full") => Ok((PgSslMode::VerifyFull, None)),
            Some(_) => Err("sslrootcert=system needs sslmode=verify-full".into()),
        };
    }
    let usual = home.map(|home| PathBuf::from(home).join(".postgresql/root.crt"));
    let root = root
        .map(PathBuf::from)
        .or(usual.filter(|file| file.exists()));
    let mode = match (mode.unwrap_or("prefer"), &root) {
        ("disable", _) => PgSslMode::Disable,
        ("allow" | "prefer", _) => PgSslMode::Prefer,
        ("require", None) => PgSslMode::Require,
        ("require" | "verify-ca" | "verify-full", Some(file)) if !file.exists() => {
            return Err("the file of sslrootcert does not exist".into());
        }
        ("require" | "verify-ca", Some(_)) => PgSslMode::VerifyCa,
        ("verify-ca", None) => return Err("sslmode=verify-ca needs sslrootcert".into()),
        ("verify-full", _) => PgSslMode::VerifyFull,
        _ => {
            return Err(
                "sslmode is one of disable, allow, prefer, require, verify-ca, verify-full".into(),
            );
        }
    };
    Ok((mode, root))
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.socket_folder(), self.port)
    }
}

/// `database shop at db1:5432, db2:5432`
impl fmt::Display for ConnectionString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<String> = self.hosts.iter().map(Host::to_string).collect();
        let name = self
            .database()
            .map(|name| format!(" {name}"))
            .unwrap_or_default();
        write!(f, "database{name} at {}", hosts.join(", "))
    }
}

#[cfg(test)]
mod tests;
