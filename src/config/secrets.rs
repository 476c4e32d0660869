//! Reads tokens, and keeps secrets out of errors. A `SecretString` cannot be printed.

use std::path::PathBuf;

use secrecy::SecretString;
use serde::Deserialize;

use super::{Environment, Http, InvalidConfig};

const MIN_TOKEN_CHARACTERS: usize = 16;
const READ_TOKEN: &str = "INBOXD_READ_TOKEN";
const ADMIN_TOKEN: &str = "INBOXD_ADMIN_TOKEN";

/// Where a token is stored. Only `inboxd serve` reads it.
#[derive(Debug, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "the place of the token, as in { name = \"ops\", variable = \"OPS_TOKEN\" }"
)]
pub(crate) struct TokenSource {
    /// The token's name in the audit log.
    pub(crate) name: String,
    file: Option<PathBuf>,
    pub(super) variable: Option<String>,
}

impl TokenSource {
    /// An error names the token by `key`, because any of its fields may be the token by mistake.
    pub(crate) fn read(&self, key: &str) -> Result<SecretString, InvalidConfig> {
        let key = match self.variable.as_deref() {
            Some(variable @ (READ_TOKEN | ADMIN_TOKEN)) => variable,
            _ => key,
        };
        let text = match (&self.file, &self.variable) {
            (Some(file), None) => std::fs::read_to_string(file)
                .map_err(|error| format!("cannot read its file: {error}")),
            (None, Some(variable)) => {
                std::env::var(variable).map_err(|_| "its variable is not set".into())
            }
            _ => Err("set either file or variable".into()),
        };
        let token = text.and_then(|text| match text.trim() {
            token if token.chars().count() >= MIN_TOKEN_CHARACTERS => Ok(token.into()),
            _ => Err(format!("use at least {MIN_TOKEN_CHARACTERS} characters")),
        });
        token.map_err(|problem| InvalidConfig(vec![format!("{key}: {problem}")]))
    }
}

/// Adds the two tokens that need no configuration file, unless the file names their variables.
pub(super) fn add_token_variables(environment: &Environment, http: &mut Http) {
    for (name, variable, tokens) in [
        ("read", READ_TOKEN, &mut http.read_tokens),
        ("admin", ADMIN_TOKEN, &mut http.admin_tokens),
    ] {
        let names_it = |token: &TokenSource| token.variable.as_deref() == Some(variable);
        if environment.get(variable).is_some() && !tokens.iter().any(names_it) {
            tokens.push(TokenSource {
                name: name.into(),
                file: None,
                variable: Some(variable.into()),
            });
        }
    }
}

/// Input for an error message, or `…` if it may be a connection string in the wrong place.
pub(crate) fn redact(input: &str) -> &str {
    if input.contains([':', '@', '=']) {
        "…"
    } else {
        input
    }
}
