//! The section `[http]`: the address to listen on, and the files or variables that hold the tokens.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context as _, Result, bail, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Deserializer, de::Error};

use super::Variables;
use crate::service::{file, parse};

const DEFAULT_PORT: u16 = 8087;
const MIN_TOKEN_CHARACTERS: usize = 16;

/// These two environment variables set HTTP access tokens without a configuration file.
const READ_TOKEN: &str = "INBOXD_READ_TOKEN";
const ADMIN_TOKEN: &str = "INBOXD_ADMIN_TOKEN";

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "the section [http]")]
pub(crate) struct Http {
    #[serde(deserialize_with = "address")]
    pub(crate) listen: SocketAddr,
    #[serde(deserialize_with = "parse::list")]
    read_tokens: Vec<TokenSource>,
    #[serde(deserialize_with = "parse::list")]
    admin_tokens: Vec<TokenSource>,
}

/// Deserializes an IP address with a port. The only host name that it accepts is `localhost`.
fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(deserializer).ok();
    text.and_then(|text| text.replace("localhost:", "127.0.0.1:").parse().ok())
        .ok_or_else(|| Error::custom(r#"expected an address such as "127.0.0.1:8087""#))
}

#[derive(Debug, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "the file or variable that holds the token, as in { name = \"ops\", variable = \
         \"OPS_TOKEN\" }"
)]
struct TokenSource {
    name: String,
    file: Option<PathBuf>,
    variable: Option<String>,
}

/// A secret that gives access to the web UI and the HTTP API.
pub(crate) struct Token {
    /// The history records this name as the author of each command sent with the token.
    pub(crate) name: String,
    pub(crate) may_change: bool,
    secret: Secret,
    /// Whether the last request could read the secret, so that a failure is logged only once.
    was_usable: AtomicBool,
}

enum Secret {
    Fixed(SecretString),
    /// The file is read for each request, so that a token can be replaced or revoked.
    File(PathBuf),
}

#[derive(Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
enum Access {
    Read,
    Admin,
}

impl Token {
    /// Reads the secret once, so that a bad one fails at startup and not in a request.
    fn new(name: String, access: Access, secret: Secret) -> Result<Self> {
        secret.read()?;
        Ok(Self {
            name,
            may_change: access == Access::Admin,
            secret,
            was_usable: AtomicBool::new(true),
        })
    }

    /// Returns the current secret. Fails if its file cannot be read, or if it is too short.
    pub(crate) fn secret(&self) -> Result<SecretString> {
        let secret = self.secret.read();
        let was_usable = self.was_usable.swap(secret.is_ok(), Ordering::Relaxed);
        if was_usable && let Err(error) = &secret {
            tracing::warn!(name = self.name, "a token is no longer accepted: {error:#}");
        }
        secret
    }
}

impl Secret {
    fn read(&self) -> Result<SecretString> {
        let text = match self {
            Self::Fixed(secret) => secret.expose_secret(),
            Self::File(path) => &file::read_text(path).context("cannot read the token's file")?,
        };
        let text = text.trim();
        ensure!(
            text.chars().count() >= MIN_TOKEN_CHARACTERS,
            "a token must have at least {MIN_TOKEN_CHARACTERS} characters"
        );
        Ok(text.into())
    }
}

impl TokenSource {
    /// Reads the variable now. A file is only named here, and [`Token::secret`] reads it.
    fn resolve(&self, variables: &Variables) -> Result<Secret> {
        match (&self.file, &self.variable) {
            (Some(file), None) => Ok(Secret::File(file.clone())),
            (None, Some(name)) => match variables.get(name) {
                Some(text) => Ok(Secret::Fixed(text.as_str().into())),
                None => bail!("the environment variable is not set"),
            },
            (Some(_), Some(_)) | (None, None) => bail!("set exactly one of file and variable"),
        }
    }
}

impl Default for Http {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT)),
            read_tokens: Vec::new(),
            admin_tokens: Vec::new(),
        }
    }
}

impl Http {
    /// Loads the HTTP tokens. Only `inboxd serve` needs them, so the configuration loads without.
    ///
    /// # Errors
    /// Fails if a token cannot be read now, or is too short.
    pub(crate) fn load_tokens(&self, variables: &Variables) -> Result<Vec<Token>> {
        let mut tokens = Vec::new();
        let kinds = [
            (Access::Read, READ_TOKEN, &self.read_tokens),
            (Access::Admin, ADMIN_TOKEN, &self.admin_tokens),
        ];
        for (access, variable, sources) in kinds {
            if let Some(text) = variables.get(variable) {
                let secret = Secret::Fixed(text.as_str().into());
                let name = access.to_string();
                tokens.push(Token::new(name, access, secret).context(variable)?);
            }
            for (index, source) in sources.iter().enumerate() {
                // An error gives the entry's index, not its name, which may be a misplaced token.
                let setting = format!("http.{access}_tokens[{index}]");
                let secret = source.resolve(variables).context(setting.clone())?;
                tokens.push(Token::new(source.name.clone(), access, secret).context(setting)?);
            }
        }
        Ok(tokens)
    }

    /// The names of the environment variables that may hold a token.
    pub(super) fn token_variables(&self) -> impl Iterator<Item = &str> {
        let sources = self.read_tokens.iter().chain(&self.admin_tokens);
        sources
            .filter_map(|source| source.variable.as_deref())
            .chain([READ_TOKEN, ADMIN_TOKEN])
    }
}
