//! Chooses the TLS mode and the certificates by the rules of libpq. The files are read for each
//! connection, so they can be renewed.
//!
//! Error messages never quote a path, because a mistyped password can end up in one.

use std::{env, fs, os::unix::fs::MetadataExt, path::PathBuf};

use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::{environment::system_roots, roots};
use crate::service::{
    error::{Error, ErrorKind, Result},
    file,
};

#[derive(Debug, Clone)]
pub(super) struct TlsSettings {
    mode: PgSslMode,
    /// `None` for `sslrootcert=system`.
    roots: Option<TlsFile>,
    certificate: TlsFile,
    key: TlsFile,
}

/// The file that a parameter names, or else its default in `~/.postgresql`.
#[derive(Debug, Clone)]
struct TlsFile {
    path: PathBuf,
    is_default: bool,
    /// How errors refer to the file.
    name: String,
}

impl TlsSettings {
    /// `get` returns the value of a connection parameter.
    pub(super) fn parse<'a>(get: impl Fn(&'static str) -> Option<&'a str>) -> Result<Self, String> {
        let has_system_roots = get("sslrootcert") == Some("system");
        let mode = match (get("sslmode"), has_system_roots) {
            (Some("verify-full"), _) | (None, true) => PgSslMode::VerifyFull,
            (Some(_), true) => return Err("sslrootcert=system requires sslmode=verify-full".into()),
            (Some("disable"), _) => PgSslMode::Disable,
            (Some("allow" | "prefer") | None, _) => PgSslMode::Prefer,
            (Some("require"), _) => PgSslMode::Require,
            (Some("verify-ca"), _) => PgSslMode::VerifyCa,
            (Some(_), _) => {
                let modes = "disable, allow, prefer, require, verify-ca or verify-full";
                return Err(format!("sslmode (PGSSLMODE) must be {modes}"));
            }
        };
        let file = |parameter, default| match get(parameter) {
            Some(path) => TlsFile::given_in(parameter, path),
            None => TlsFile::in_home(default),
        };
        Ok(Self {
            mode,
            roots: (!has_system_roots).then(|| file("sslrootcert", "root.crt")),
            certificate: file("sslcert", "postgresql.crt"),
            key: file("sslkey", "postgresql.key"),
        })
    }

    pub(super) fn is_disabled(&self) -> bool {
        matches!(self.mode, PgSslMode::Disable)
    }

    /// Whether a server that has no TLS, or that forbids it, may be used without.
    pub(super) fn is_optional(&self) -> bool {
        matches!(self.mode, PgSslMode::Prefer)
    }

    /// Adds TLS to the options of a connection. Fails if a file cannot be used.
    pub(super) fn apply(&self, options: PgConnectOptions) -> Result<PgConnectOptions> {
        let mut options = match (self.read_roots()?, self.mode) {
            (None, mode) => options.ssl_mode(mode),
            (Some(pem), PgSslMode::VerifyFull) => {
                options.ssl_root_cert_from_pem(pem).ssl_mode(self.mode)
            }
            // If there are roots, libpq verifies the server in every mode.
            (Some(pem), _) => options
                .ssl_root_cert_from_pem(pem)
                .ssl_mode(PgSslMode::VerifyCa),
        };
        if !self.certificate.is_default || self.certificate.path.exists() {
            options = options
                .ssl_client_cert_from_pem(self.certificate.read()?)
                .ssl_client_key_from_pem(self.key.read_private()?);
        }
        Ok(options)
    }

    /// The roots as PEM. `None` if the server is not verified.
    fn read_roots(&self) -> Result<Option<Vec<u8>>> {
        let Some(file) = &self.roots else {
            return Ok(Some(roots::to_pem(&system_roots())));
        };
        if !file.path.exists() {
            return match self.mode {
                PgSslMode::Prefer => Ok(None),
                PgSslMode::Require if file.is_default => Ok(None),
                _ => Err(file.fault("does not exist").with_hint(
                    "Set sslrootcert to the file with the server's root certificate. For a \
                     certificate of a public authority, set sslrootcert=system",
                )),
            };
        }

        let revoked = TlsFile::in_home("root.crl");
        if revoked.path.exists() {
            return Err(revoked.fault("is a revocation list, which inboxd does not support"));
        }
        let trusted = roots::trusted_by_libpq(&file.read()?);
        if trusted.is_empty() {
            return Err(file.fault("has no usable root").with_hint(
                "Check the PEM files: this one needs an undamaged, self-signed certificate within \
                 its validity period",
            ));
        }
        Ok(Some(roots::to_pem(&trusted)))
    }
}

impl TlsFile {
    fn given_in(parameter: &str, path: &str) -> Self {
        Self {
            path: path.into(),
            is_default: false,
            name: format!("given in {parameter}"),
        }
    }

    fn in_home(name: &str) -> Self {
        let path = env::home_dir().map(|home| home.join(".postgresql").join(name));
        Self {
            path: path.unwrap_or_default(),
            is_default: true,
            name: format!("~/.postgresql/{name}"),
        }
    }

    fn read(&self) -> Result<Vec<u8>> {
        file::read(&self.path).map_err(|cause| self.fault(&format!("cannot be read: {cause}")))
    }

    /// Refuses a key that others can read. If root owns it, its group may, as in a mounted secret.
    fn read_private(&self) -> Result<Vec<u8>> {
        let key = self.read()?;
        let is_private = fs::metadata(&self.path).is_ok_and(|file| {
            let forbidden = if file.uid() == 0 { 0o037 } else { 0o077 };
            file.mode() & forbidden == 0
        });
        if !is_private {
            let hint = "Give it the permissions 0600, or 0640 if it belongs to root";
            return Err(self.fault("is open to other users").with_hint(hint));
        }
        Ok(key)
    }

    fn fault(&self, fault: &str) -> Error {
        let message = format!("the file {} {fault}", self.name);
        Error::new(ErrorKind::TlsFailed, message)
    }
}
