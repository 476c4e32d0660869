//! The one host that a session is connected to, and the options for another connection to it.

use std::sync::Arc;

use sqlx::postgres::PgConnectOptions;

use super::{UrlSource, url::Host};

pub(super) struct Endpoint {
    pub(super) url: Arc<UrlSource>,
    pub(super) host: Host,
    /// The options with which the session has connected.
    pub(super) options: PgConnectOptions,
}

impl Endpoint {
    /// The options for a second connection as the same user, whose password may have been rotated.
    pub(super) fn current_options(&self) -> PgConnectOptions {
        // Another user could neither see nor cancel the session's statement.
        if let Ok(url) = self.url.read()
            && let Ok(current) = url.options(&self.host)
            && current.get_username() == self.options.get_username()
        {
            // Keep the mode that worked: the session may have fallen back to no TLS.
            return current.ssl_mode(self.options.get_ssl_mode());
        }
        self.options.clone()
    }
}
