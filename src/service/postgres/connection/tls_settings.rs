//! Chooses the TLS mode and the certificates by the rules of libpq. The files are read for each
//! connection, so they can be renewed.
//!
//! Error messages never quote a path, because a mistyped password can end up in one.

use std::{env, fs, os::unix::fs::MetadataExt, path::PathBuf};

use rustls::{
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::{environment::system_roots, roots};
use crate::service::{
    error::{Error, ErrorKind, Result},
    file,
};

const HOW_TO_DO_WITHOUT: &str = "To connect without a client certificate, set sslcertmode=disable";

#[derive(Debug, Clone)]
pub(super) struct TlsSettings {
    mode: PgSslMode,
    /// For `sslmode=allow`, which continues as `prefer` if the server refuses plain text.
    pub(super) tries_plain_text_first: bool,
    /// `None` for `sslrootcert=system`.
    roots: Option<TlsFile>,
    /// `None` for `sslcertmode=disable`.
    certificate: Option<TlsFile>,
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
        let may_send_certificate = get("sslcertmode") != Some("disable");
        Ok(Self {
            mode,
            tries_plain_text_first: get("sslmode") == Some("allow"),
            roots: (!has_system_roots).then(|| file("sslrootcert", "root.crt")),
            certificate: may_send_certificate.then(|| file("sslcert", "postgresql.crt")),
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
        if let Some(certificate) = &self.certificate
            && (!certificate.is_default || certificate.path.exists())
        {
            options = add_client_certificate(options, certificate, &self.key)
                .map_err(|error| error.with_hint(HOW_TO_DO_WITHOUT))?;
        }
        Ok(options)
    }

    /// The roots as PEM. `None` if the server is not verified.
    fn read_roots(&self) -> Result<Option<Vec<u8>>> {
        let Some(file) = &self.roots else {
            let trusted = roots::trusted_by_libpq(system_roots());
            return Ok(Some(roots::to_pem(&trusted)));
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
        let store = CertificateDer::pem_slice_iter(&file.read()?)
            .flatten()
            .collect();
        let trusted = roots::trusted_by_libpq(store);
        if trusted.is_empty() {
            return Err(file.fault("has no usable root").with_hint(
                "Check the PEM files: this one needs an undamaged, self-signed certificate within \
                 its validity period",
            ));
        }
        Ok(Some(roots::to_pem(&trusted)))
    }
}

/// Checks the two files as sqlx will, because its errors name neither the file nor the cause.
fn add_client_certificate(
    options: PgConnectOptions,
    certificate: &TlsFile,
    key: &TlsFile,
) -> Result<PgConnectOptions> {
    let certificate_pem = certificate.read()?;
    let key_pem = key.read_private()?;

    let Ok(key_der) = PrivateKeyDer::from_pem_slice(&key_pem) else {
        return Err(key.fault(
            "has no unencrypted key in PEM format. If the key is encrypted or in DER format, \
             convert it with `openssl pkey`",
        ));
    };
    let Ok(signer) = any_supported_type(&key_der) else {
        return Err(
            key.fault("needs a key of type RSA (2048 to 4096 bits), Ed25519, P-256 or P-384")
        );
    };
    let chain: Result<_, _> = CertificateDer::pem_slice_iter(&certificate_pem).collect();
    match chain.map(|chain| CertifiedKey::new(chain, signer).keys_match()) {
        Ok(Ok(())) => Ok(options
            .ssl_client_cert_from_pem(certificate_pem)
            .ssl_client_key_from_pem(key_pem)),
        Ok(Err(rustls::Error::InconsistentKeys(_))) => {
            Err(key.fault("has the key of another certificate"))
        }
        _ => Err(certificate.fault("has no X.509 version 3 certificate in PEM format")),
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
            return Err(self.fault(
                "is open to other users. Give it the permissions 0600, or 0640 if it belongs to \
                 root",
            ));
        }
        Ok(key)
    }

    fn fault(&self, fault: &str) -> Error {
        let message = format!("the file {} {fault}", self.name);
        Error::new(ErrorKind::TlsFailed, message)
    }
}
