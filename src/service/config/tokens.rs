//! The section `[http]`: the address to listen on, and the files or variables that hold the tokens.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;

use super::Variables;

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
        for (kind, variable, sources, may_change) in [
            ("read", READ_TOKEN, &self.read_tokens, false),
            ("admin", ADMIN_TOKEN, &self.admin_tokens, true),
        ] {
            if let Some(text) = variables.get(variable) {
                tokens.push(Token::new(kind, text.trim().into(), may_change).context(variable)?);
            }
            for (index, source) in sources.iter().enumerate() {
                let token = read_secret(&source.file, &source.variable, variables)
                    .and_then(|secret| Token::new(&source.name, secret, may_change));
                // The error gives the entry's index, not its name, which may be a misplaced token.
                tokens.push(token.context(format!("http.{kind}_tokens[{index}]"))?);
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

pub(super) fn read_secret(
    file: &Option<PathBuf>,
    variable: &Option<String>,
    variables: &Variables,
) -> Result<SecretString> {
    let text = match (file, variable) {
        (Some(file), None) => &std::fs::read_to_string(file).context("cannot read the file")?,
        (None, Some(name)) => variables
            .get(name)
            .context("the environment variable is not set")?,
        _ => bail!("set either file or variable"),
    };
    Ok(text.trim().into())
}
