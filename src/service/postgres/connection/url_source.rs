//! Where the URL of a database comes from. A file is read for each connection, so that a password
//! can be rotated. A URL that is missing fails only the connections to its own database.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::ConnectionString;
use crate::service::{
    error::{Error, ErrorKind, Result},
    file,
};

pub(crate) enum UrlSource {
    Fixed(Arc<ConnectionString>),
    File(UrlFile),
    /// The environment variable with the URL is missing or invalid. Only a restart changes that.
    Unusable(Error),
}

pub(crate) struct UrlFile {
    /// The setting that names the file. Errors do not quote the path, which may be a misplaced URL.
    setting: String,
    path: PathBuf,
    /// The environment, whose `PG…` variables complete the URL.
    variables: BTreeMap<String, String>,
    last_read: Mutex<Option<Arc<ConnectionString>>>,
}

impl UrlSource {
    pub(crate) fn file(
        setting: String,
        path: PathBuf,
        variables: BTreeMap<String, String>,
    ) -> Self {
        let file = UrlFile {
            setting,
            path,
            variables,
            last_read: Mutex::default(),
        };
        // Fill `last_read`, so that the server's name is known before the first connection. That
        // connection reports any error.
        let _ = file.read();
        Self::File(file)
    }

    pub(crate) fn unusable(setting: &str, cause: &str) -> Self {
        Self::Unusable(no_url_error(setting, cause))
    }

    /// Returns the URL for a new connection.
    pub(super) fn read(&self) -> Result<Arc<ConnectionString>> {
        match self {
            Self::Fixed(url) => Ok(Arc::clone(url)),
            Self::File(file) => file.read(),
            Self::Unusable(error) => Err(error.clone()),
        }
    }

    /// The last valid URL. `None` if there has never been one.
    pub(super) fn last_read(&self) -> Option<Arc<ConnectionString>> {
        match self {
            Self::Fixed(url) => Some(Arc::clone(url)),
            Self::File(file) => file.lock_last_read().clone(),
            Self::Unusable(_) => None,
        }
    }
}

impl From<ConnectionString> for UrlSource {
    fn from(url: ConnectionString) -> Self {
        Self::Fixed(Arc::new(url))
    }
}

impl UrlFile {
    /// Reads the URL from the file, and remembers it as the last valid one.
    fn read(&self) -> Result<Arc<ConnectionString>> {
        let url = self
            .parse_file()
            .map_err(|cause| no_url_error(&self.setting, &cause))?;
        let url = Arc::new(url);
        *self.lock_last_read() = Some(Arc::clone(&url));
        Ok(url)
    }

    fn parse_file(&self) -> Result<ConnectionString, String> {
        let text = file::read_text(&self.path)
            .map_err(|error| format!("cannot read the file: {error}"))?;
        let text = text.trim();
        if text.is_empty() {
            return Err("the file is empty".into());
        }
        ConnectionString::parse(text, |name| self.variables.get(name).cloned())
    }

    fn lock_last_read(&self) -> MutexGuard<'_, Option<Arc<ConnectionString>>> {
        self.last_read
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

fn no_url_error(setting: &str, cause: &str) -> Error {
    Error::new(ErrorKind::NoUrl, format!("{setting}: {cause}"))
}
