//! Splits a database URL into its parameters, and refuses those that inboxd does not support.
//!
//! The crate `url` cannot read several hosts, so the URL is split here, as libpq splits it.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

/// The environment variable for each parameter. sqlx reads the remaining `PG…` variables itself.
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
const READ_HERE: &str = "host port password sslmode sslrootcert connect_timeout";

/// Accepted but ignored: inboxd sets its own encoding and timeouts, and picks the writable host.
const WITHOUT_EFFECT: &str = "client_encoding fallback_application_name load_balance_hosts \
    keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout";

/// These parameters are supported only with the listed values.
const LIMITED: [(&str, &str); 7] = [
    ("target_session_attrs", "any read-write primary"),
    ("channel_binding", "disable prefer"),
    ("gssencmode", "disable prefer"),
    ("sslnegotiation", "postgres"),
    ("sslcompression", "0"),
    ("sslsni", "1"),
    ("ssl_min_protocol_version", "TLSv1 TLSv1.1 TLSv1.2"),
];

const SYNTAX: &str = "write it as a URL, postgres://user:password@host:5432/database, and \
    percent-encode special characters in the password, such as %2F for / and %40 for @";

pub(super) type Parameters = BTreeMap<String, String>;

/// Returns the connection parameters. A value in the URL overrides its environment variable.
pub(super) fn read(
    url: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Parameters, String> {
    let inherited = VARIABLES
        .iter()
        .filter_map(|(key, name)| Some(((*key).into(), variable(name)?)));
    let written = parse_url(url.trim()).ok_or(SYNTAX)?;
    let mut parameters = Parameters::from_iter(inherited);
    let mut follows_password = false;
    for (key, value) in written {
        // An unknown parameter after `password=` may be part of the password, so do not print it.
        if follows_password && check_support(&key, &value).is_err() || value.contains('\0') {
            return Err(SYNTAX.into());
        }
        let is_in_query = url.contains(&format!("?{key}=")) || url.contains(&format!("&{key}="));
        follows_password |= key.ends_with("password") && is_in_query || value.contains("password");
        parameters.extend((!value.is_empty()).then_some((key, value)));
    }
    parameters
        .iter()
        .try_for_each(|(key, value)| check_support(key, value))?;
    // Host, database and user are logged, so refuse a value such as `db;password=…` in them.
    let is_shown = |key| lists("host dbname user", key);
    let has_more = |value: &str| value.contains('=') || value.contains("://");
    if parameters
        .iter()
        .any(|(key, value)| is_shown(key) && has_more(value))
    {
        return Err(SYNTAX.into());
    }
    Ok(parameters)
}

pub(super) fn is_passed_to_sqlx(key: &str) -> bool {
    lists(PASSED_TO_SQLX, key)
}

/// Parses `postgres://user:password@host:port,host:port/db?key=value`. Every part is optional.
fn parse_url(url: &str) -> Option<Vec<(String, String)>> {
    let rest = url
        .strip_prefix("postgres://")
        .or(url.strip_prefix("postgresql://"))?;
    let credentials = rest
        .split_once('@')
        .filter(|(before, _)| !before.contains('/'));
    let (credentials, rest) = credentials.unwrap_or(("", rest));
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = location.split_once('/').unwrap_or((location, ""));
    let (names, ports): (Vec<_>, Vec<_>) = hosts.split(',').map(split_port).unzip();
    let (names, ports) = (names.join(","), ports.join(","));
    // Without any port in the URL, PGPORT applies.
    let ports = if ports.contains(|one| one != ',') {
        &ports
    } else {
        ""
    };
    let mut pairs = vec![
        ("user", user),
        ("host", &names),
        ("port", ports),
        ("dbname", database),
        ("password", password),
    ];
    for pair in query.split_terminator('&') {
        pairs.push(match pair.split_once('=')? {
            ("ssl", "true") => ("sslmode", "require"),
            pair => pair,
        });
    }
    let decode = |(key, value): (&str, &str)| {
        // An `@` in any other parameter means that a password with `/` or `?` was split wrongly.
        let may_have_at = lists("user password sslpassword application_name", key);
        let decoded = percent_decode_str(value).decode_utf8().ok()?;
        (may_have_at || !value.contains('@')).then(|| (key.into(), decoded.into()))
    };
    pairs.into_iter().map(decode).collect()
}

fn split_port(host: &str) -> (&str, &str) {
    let with_port = host.rsplit_once(':').filter(|_| !host.ends_with(']'));
    let (name, port) = with_port.unwrap_or((host, ""));
    (name.trim_matches(['[', ']']), port)
}

fn lists(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

fn check_support(key: &str, value: &str) -> Result<(), String> {
    match LIMITED.iter().find(|(name, _)| *name == key) {
        Some((_, values)) if lists(values, value) => Ok(()),
        Some((_, values)) => Err(format!(
            "this {key} is not supported: use {}",
            values.replace(' ', " or ")
        )),
        None if [PASSED_TO_SQLX, READ_HERE, WITHOUT_EFFECT]
            .iter()
            .any(|all| lists(all, key)) =>
        {
            Ok(())
        }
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
