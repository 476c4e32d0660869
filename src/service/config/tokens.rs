//! The section `[http]`: the address to listen on, and the files or variables that hold the tokens.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;

use super::{Variables, input::read_secret};

const MIN_TOKEN_CHARACTERS: usize = 16;

/// These two environment variables set HTTP access tokens without a configuration file.
const READ_TOKEN: &str = "INBOXD_READ_TOKEN";
const ADMIN_TOKEN: &str = "INBOXD_ADMIN_TOKEN";

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "the section [http]")]
pub(crate) struct Http {
    pub(crate) listen: SocketAddr,
    read_tokens: Vec<TokenSource>,
    admin_tokens: Vec<TokenSource>,
}

#[derive(Debug, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "the place of the token, as in { name = \"ops\", variable = \"OPS_TOKEN\" }"
)]
struct TokenSource {
    name: String,
    file: Option<PathBuf>,
    variable: Option<String>,
}

impl TokenSource {
    fn read(&self, variables: &Variables) -> Result<SecretString> {
        read_secret(self.file.as_deref(), self.variable.as_deref(), variables)
    }
}

/// A secret that gives access to the web page and the HTTP API.
pub(crate) struct Token {
    /// The history records this name as the author of each command sent with the token.
    pub(crate) name: String,
    pub(crate) secret: SecretString,
    pub(crate) may_change: bool,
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

impl Http {
    /// Loads the HTTP tokens. Only `inboxd serve` does, so other commands work without the secrets.
    pub(crate) fn read_tokens(&self, variables: &Variables) -> Result<Vec<Token>> {
        let mut tokens = Vec::new();
        for (kind, variable, sources) in [
            ("read", READ_TOKEN, &self.read_tokens),
            ("admin", ADMIN_TOKEN, &self.admin_tokens),
        ] {
            let may_change = variable == ADMIN_TOKEN;
            if let Some(text) = variables.get(variable) {
                let token = Token::new(kind, text.trim().into(), may_change).context(variable)?;
                tokens.push(token);
            }
            for (index, source) in sources.iter().enumerate() {
                // The error gives the entry's index, not its name, which may be a misplaced token.
                let token = source
                    .read(variables)
                    .and_then(|secret| Token::new(&source.name, secret, may_change))
                    .with_context(|| format!("http.{kind}_tokens[{index}]"))?;
                tokens.push(token);
            }
        }
        Ok(tokens)
    }

    pub(super) fn token_variables(&self) -> impl Iterator<Item = &str> {
        let sources = self.read_tokens.iter().chain(&self.admin_tokens);
        sources
            .filter_map(|source| source.variable.as_deref())
            .chain([READ_TOKEN, ADMIN_TOKEN])
    }
}

impl Token {
    fn new(name: &str, secret: SecretString, may_change: bool) -> Result<Self> {
        let is_long = secret.expose_secret().chars().count() >= MIN_TOKEN_CHARACTERS;
        ensure!(is_long, "use at least {MIN_TOKEN_CHARACTERS} characters");
        Ok(Self {
            name: name.into(),
            secret,
            may_change,
        })
    }
}
