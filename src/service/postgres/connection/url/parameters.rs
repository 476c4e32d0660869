//! Splits a database URL into its parameters, and refuses those that inboxd does not support.
//!
//! The crate `url` cannot read several hosts, so the URL is split here, as libpq splits it.

use std::{collections::BTreeMap, net::Ipv6Addr};

use percent_encoding::percent_decode_str;

/// The environment variable for each parameter. sqlx reads `PGPASSFILE` itself. libpq's other
/// variables have no effect on inboxd, or only with a parameter that it refuses.
const VARIABLES: [(&str, &str); 25] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("options", "PGOPTIONS"),
    ("sslmode", "PGSSLMODE"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("gssencmode", "PGGSSENCMODE"),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("service", "PGSERVICE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslsni", "PGSSLSNI"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
];

const PASSED_TO_SQLX: &[&str] = &["user", "dbname", "options"];
const READ_HERE: &[&str] = &[
    "host",
    "port",
    "password",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "connect_timeout",
];

/// Accepted but ignored: inboxd sets its own name, encoding and timeouts, and picks the writable
/// host. No supported server compresses.
const WITHOUT_EFFECT: &[&str] = &[
    "application_name",
    "client_encoding",
    "fallback_application_name",
    "load_balance_hosts",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
    "sslcompression",
];

/// These parameters are supported only with the listed values.
const LIMITED: [(&str, &[&str]); 8] = [
    ("target_session_attrs", &["any", "read-write", "primary"]),
    ("channel_binding", &["disable", "prefer"]),
    ("gssencmode", &["disable", "prefer"]),
    ("sslnegotiation", &["postgres"]),
    ("sslcertmode", &["allow", "disable"]),
    ("sslsni", &["1"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
];

/// These parameters need no refusal if no connection uses TLS.
const ONLY_FOR_TLS: &[&str] = &[
    "sslcrl",
    "sslcrldir",
    "sslsni",
    "ssl_min_protocol_version",
    "ssl_max_protocol_version",
];

/// libpq refuses an empty value of these parameters. For any other, it means the default.
const NEVER_EMPTY: &[&str] = &[
    "sslmode",
    "sslcertmode",
    "sslnegotiation",
    "channel_binding",
    "gssencmode",
];

/// The values of these parameters appear in the log.
const LOGGED: &[&str] = &["host", "dbname", "user"];

/// An `@` in any other parameter means that a password with `/` or `?` was split wrongly.
const MAY_CONTAIN_AT: &[&str] = &["user", "password", "sslpassword", "application_name"];

const SYNTAX: &str = "the value must be a URL of the form \
    postgres://user:password@host:5432/database. Percent-encode special characters in the \
    password, such as %2F for / and %40 for @, but not the : and the @ around it";

pub(super) type Parameters = BTreeMap<String, String>;

/// Returns the connection parameters. A value in the URL overrides its environment variable.
pub(super) fn read(
    url: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Parameters, String> {
    let written = parse_url(url.trim()).ok_or(SYNTAX)?;
    // PostgreSQL's protocol ends a string at a NUL, so no value can contain one.
    let has_nul = written.iter().any(|(_, value)| value.contains('\0'));
    if has_nul || error_could_leak_password(url, &written) {
        return Err(SYNTAX.into());
    }

    let mut parameters = Parameters::new();
    // PGSSLMODE overrides this older variable.
    if variable("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
        parameters.insert("sslmode".into(), "require".into());
    }
    for (key, name) in VARIABLES {
        if let Some(value) = variable(name) {
            parameters.insert(key.into(), value);
        }
    }
    parameters.extend(written);
    parameters.retain(|key, value| !value.is_empty() || NEVER_EMPTY.contains(&key.as_str()));

    let get = |key: &str| parameters.get(key).map_or("", String::as_str);
    if get("sslmode") == "disable" || get("host").split(',').all(is_socket) {
        parameters.retain(|key, _| !ONLY_FOR_TLS.contains(&key.as_str()));
    }
    for (key, value) in &parameters {
        check_support(key, value)?;
    }
    if log_could_leak_password(&parameters) {
        return Err(SYNTAX.into());
    }
    Ok(parameters)
}

/// Whether a value that appears in the log may contain a password. That happens after a typo such
/// as `db;password=…`, and if the `@` before the host was percent-encoded together with the
/// password.
fn log_could_leak_password(parameters: &Parameters) -> bool {
    let get = |key: &str| parameters.get(key).map_or("", String::as_str);
    let has_parameter = |value: &str| value.contains('=') || value.contains("://");
    // If the password has a `/` too, the rest of the URL becomes the name of the database.
    let has_host = |name: &str| name.contains('@') && name.contains(['/', ':']);

    LOGGED.iter().any(|key| has_parameter(get(key)))
        || !get("host").split(',').all(is_host)
        || has_host(get("dbname"))
}

/// Whether a host is the directory of a Unix socket. The default is one.
pub(super) fn is_socket(host: &str) -> bool {
    host.starts_with('/') || host.is_empty()
}

/// Whether a text can be a host name, an IP address or the directory of a socket.
fn is_host(text: &str) -> bool {
    let (address, _zone) = text.split_once('%').unwrap_or((text, ""));
    let has_stray_colon = text.contains(':') && address.parse::<Ipv6Addr>().is_err();
    text.starts_with('/') || !(text.contains('@') || has_stray_colon)
}

/// Whether an unsupported parameter may be a part of the password, so that the error must not name
/// it. It may if it comes after `password=`, or if the only `@` of the URL is percent-encoded.
fn error_could_leak_password(url: &str, written: &[(String, String)]) -> bool {
    let mut follows_password = url.contains("%40") && !url.contains('@');
    for (key, value) in written {
        if follows_password && check_support(key, value).is_err() {
            return true;
        }
        // `written` may have a `password` from before the `@`. Only one in the query counts.
        let is_in_query = url.contains(&format!("?{key}=")) || url.contains(&format!("&{key}="));
        let is_password_parameter = key.ends_with("password") && is_in_query;
        // After a typo such as `/db&password=…`, the password is a part of another value.
        let has_misplaced_password = value.contains("password");
        if is_password_parameter || has_misplaced_password {
            follows_password = true;
        }
    }
    false
}

pub(super) fn is_passed_to_sqlx(key: &str) -> bool {
    PASSED_TO_SQLX.contains(&key)
}

/// Parses `postgres://user:password@host:port,host:port/db?key=value`. Every part is optional.
/// Returns the parameters as keys and values, or `None` if the URL is malformed.
fn parse_url(url: &str) -> Option<Vec<(String, String)>> {
    let rest = url
        .strip_prefix("postgres://")
        .or(url.strip_prefix("postgresql://"))?;
    let (credentials, rest) = match rest.split_once('@') {
        // As in libpq, an `@` after the first `/` does not end the credentials.
        Some((credentials, rest)) if !credentials.contains('/') => (credentials, rest),
        _ => ("", rest),
    };
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    // A `:` that was encoded together with the password would make that a part of the user's name.
    if user.to_ascii_uppercase().contains("%3A") {
        return None;
    }
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = location.split_once('/').unwrap_or((location, ""));
    let (names, ports) = split_hosts(hosts);

    let mut pairs = vec![
        ("user", user),
        ("host", &names),
        ("port", &ports),
        ("dbname", database),
        ("password", password),
    ];
    // Only a parameter in the query can override its variable with an empty value.
    pairs.retain(|(_, value)| !value.is_empty());
    for parameter in query.split_terminator('&') {
        match parameter.split_once('=')? {
            // libpq accepts this spelling from JDBC.
            ("ssl", "true") => pairs.push(("sslmode", "require")),
            pair => pairs.push(pair),
        }
    }
    pairs
        .into_iter()
        .map(|(key, value)| Some((key.to_owned(), decode_value(key, value)?)))
        .collect()
}

/// Splits `a:1,b:2` into `a,b` and `1,2`. Without any port the second is empty, so PGPORT applies.
fn split_hosts(hosts: &str) -> (String, String) {
    let (names, ports): (Vec<&str>, Vec<&str>) = hosts.split(',').map(split_port).unzip();
    if ports.iter().all(|port| port.is_empty()) {
        (names.join(","), String::new())
    } else {
        (names.join(","), ports.join(","))
    }
}

/// Splits `host:port`. An IPv6 address is in brackets, and contains colons itself.
fn split_port(host: &str) -> (&str, &str) {
    let (name, port) = match host.rsplit_once(':') {
        Some(parts) if !host.ends_with(']') => parts,
        _ => (host, ""),
    };
    (name.trim_matches(['[', ']']), port)
}

/// Percent-decodes a value. `None` if it is not UTF-8, or has an `@` that does not belong there.
fn decode_value(key: &str, value: &str) -> Option<String> {
    if value.contains('@') && !MAY_CONTAIN_AT.contains(&key) {
        return None;
    }
    let decoded = percent_decode_str(value).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

/// Fails if inboxd does not support this parameter, or this value of it.
fn check_support(key: &str, value: &str) -> Result<(), String> {
    let name = match VARIABLES.iter().find(|(parameter, _)| *parameter == key) {
        Some((_, variable)) => format!("{key} ({variable})"),
        None => key.to_owned(),
    };
    if let Some((_, values)) = LIMITED.iter().find(|(parameter, _)| *parameter == key) {
        if values.contains(&value) {
            return Ok(());
        }
        let values = values.join(" or ");
        return Err(format!(
            "this value of {name} is not supported: use {values}"
        ));
    }

    let is_supported =
        PASSED_TO_SQLX.contains(&key) || READ_HERE.contains(&key) || WITHOUT_EFFECT.contains(&key);
    let is_word = key
        .chars()
        .all(|c| c.is_ascii_alphabetic() || c == '_' || c == '-');
    if is_supported {
        Ok(())
    } else if key == "passfile" {
        Err(
            "the parameter passfile is not supported: set the environment variable PGPASSFILE \
             instead"
                .into(),
        )
    } else if is_word {
        Err(format!("the parameter {name} is not supported"))
    } else {
        // This key may be a part of a password, so the error must not quote it.
        Err(SYNTAX.into())
    }
}
