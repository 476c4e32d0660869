//! The one host that a session is connected to, and the options for another connection to it.

use std::sync::Arc;

use sqlx::postgres::PgConnectOptions;

use super::{UrlSource, tls_settings::TlsSettings, url::Host};

pub(super) struct Endpoint {
    pub(super) url: Arc<UrlSource>,
    pub(super) host: Host,
    /// `None` without TLS. As in libpq, a Unix socket never has it.
    pub(super) tls: Option<TlsSettings>,
    /// The options with which the session has connected.
    pub(super) options: PgConnectOptions,
}

impl Endpoint {
    /// The options for a second connection as the same user, whose password may have been rotated.
    pub(super) fn current_options(&self) -> PgConnectOptions {
        // Another user could neither see nor cancel the session's statement.
        if let Ok(url) = self.url.read()
            && let Ok(current) = url.options_without_tls(&self.host)
            && current.get_username() == self.options.get_username()
        {
            return match &self.tls {
                Some(tls) => tls.apply(current).unwrap_or_else(|_| self.options.clone()),
                None => current,
            };
        }
        self.options.clone()
    }
}
