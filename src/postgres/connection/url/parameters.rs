//! The syntax of a connection string, and the parameters that are supported.
//!
//! `tokio_postgres::Config` parses one part at a time, because that parser lacks some parameters.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use tokio_postgres::{Config, config::Host};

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

pub(super) type Parameters = BTreeMap<String, String>;

/// The parameters of a URL or of `keyword=value` pairs. They outrank the environment variables.
pub(super) fn read(
    text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Parameters, String> {
    let text = text.trim();
    let is_url = text.starts_with("postgres://") || text.starts_with("postgresql://");
    let parse = if is_url { parse_url } else { parse_pairs };
    let written = parse(text).ok_or(SYNTAX)?;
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
        follows_password |=
            (key.ends_with("password") || value.contains("password")) && text.contains("password");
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
    Ok(parameters)
}

pub(super) fn is_passed_to_sqlx(key: &str) -> bool {
    lists(PASSED_TO_SQLX, key)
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
        Host::Tcp(name) => name.clone(),
        Host::Unix(folder) => folder.display().to_string(),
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
    let authority = authority
        .into_iter()
        .map(|(key, value)| Some((key.to_owned(), value)));
    authority
        .chain(query.split_terminator('&').map(parse_query_pair))
        .collect()
}

fn parse_query_pair(pair: &str) -> Option<(String, String)> {
    let pair = if pair == "ssl=true" {
        "sslmode=require"
    } else {
        pair
    };
    let (key, value) = pair.split_once('=')?;
    // Elsewhere, an `@` is the end of a password that has `/` and `?` in it.
    let is_sound = !pair.contains('@') || lists("user password sslpassword application_name", key);
    let value = percent_decode_str(value).decode_utf8().ok()?;
    is_sound.then(|| (key.to_owned(), value.into_owned()))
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
