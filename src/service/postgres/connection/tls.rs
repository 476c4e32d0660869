//! Connects with or without TLS, as `sslmode` says. rustls refuses some certificates that libpq
//! accepts, so a failed handshake is always explained.

use std::{
    collections::BTreeSet,
    fs, io,
    sync::{Mutex, PoisonError},
};

use rustls::AlertDescription::{HandshakeFailure, ProtocolVersion};
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::{endpoint::Endpoint, link::Link};
use crate::service::error::{Error, ErrorKind, Result};

const REQUIRED_CERTIFICATE: &str = "The server needs an X.509 version 3 certificate. To be \
    verified, it must be within its validity period, be signed by a trusted root (a PEM file in \
    sslrootcert), and not be a CA certificate itself (basicConstraints=CA:FALSE). With \
    sslmode=verify-full, its subjectAltName must also contain the host";

const REQUIRED_CLIENT_CERTIFICATE: &str = "If you have set sslcert, the certificate must be \
    within its validity period, and be signed by a root that the server trusts (ssl_ca_file)";

const REQUIRED_FILES: &str = "Check the PEM files that you have set: sslrootcert must contain \
    undamaged certificates, and sslcert an X.509 version 3 certificate that matches sslkey";

const REQUIRED_ALGORITHMS: &str = "The server needs TLS 1.2 or later, and a certificate whose key \
    is RSA, Ed25519, or ECDSA with the curve P-256 or P-384";

/// Connects as libpq does. If TLS is only preferred and fails, it is turned off for `endpoint`.
pub(super) async fn connect(endpoint: &mut Endpoint) -> Result<Link> {
    let error = match Link::open(&endpoint.options).await {
        Ok(link) => return Ok(link),
        Err(error) => error,
    };
    if let Some(error) = explain_unreadable_file(&error, endpoint) {
        return Err(error);
    }

    let mut error = explain(error);
    let options = &mut endpoint.options;
    let prefers_tls = matches!(options.get_ssl_mode(), PgSslMode::Prefer);
    let has_tls_failed = error.kind == ErrorKind::TlsFailed;
    // pg_hba.conf can reject a connection because it has TLS.
    if !prefers_tls || !(has_tls_failed || error.is_unauthorized()) {
        return Err(error);
    }

    *options = options.clone().ssl_mode(PgSslMode::Disable);
    match Link::open(options).await.map_err(Error::from) {
        Ok(link) => {
            if has_tls_failed {
                warn_once_of_plain_text(options, &error);
            }
            Ok(link)
        }
        // These errors can mean that the server or a pooler insists on TLS, so the first one leads.
        Err(second) if second.is_unauthorized() || second.kind == ErrorKind::Database => {
            if has_tls_failed {
                error.detail = Some(format!("The attempt without TLS failed too: {second}"));
            }
            Err(error)
        }
        Err(second) => Err(second),
    }
}

/// Recognises a certificate or a key that cannot be read, which sqlx reports as a network error.
fn explain_unreadable_file(error: &sqlx::Error, endpoint: &Endpoint) -> Option<Error> {
    let sqlx::Error::Io(cause) = error else {
        return None;
    };
    if matches!(endpoint.options.get_ssl_mode(), PgSslMode::Disable) {
        return None;
    }
    let files = endpoint.url.last_read()?.tls_files();
    let (parameter, _) = files
        .iter()
        .find(|(_, file)| fs::read(file).is_err_and(|error| error.kind() == cause.kind()))?;
    let message = format!("cannot read the file given in {parameter}: {cause}");
    Some(Error::new(ErrorKind::TlsFailed, message))
}

/// Converts the error of an attempt to connect, and recognises a failure of TLS.
fn explain(error: sqlx::Error) -> Error {
    let cause = match &error {
        sqlx::Error::Tls(cause) => Some(cause.as_ref()),
        sqlx::Error::Io(cause) if cause.kind() == io::ErrorKind::InvalidData => cause.get_ref(),
        // The other errors have nothing to do with encryption.
        _ => None,
    };
    let Some(cause) = cause else {
        return error.into();
    };

    let failure = Error::new(ErrorKind::TlsFailed, format!("TLS failed: {cause}"));
    // sqlx returns `Tls` only before the handshake, when rustls has seen just the client's files.
    let is_before_handshake = matches!(error, sqlx::Error::Tls(_));
    match cause.downcast_ref() {
        Some(_) if is_before_handshake => failure.with_hint(REQUIRED_FILES),
        Some(rustls::Error::InvalidCertificate(_)) => failure.with_hint(REQUIRED_CERTIFICATE),
        Some(rustls::Error::AlertReceived(HandshakeFailure | ProtocolVersion)) => {
            failure.with_hint(REQUIRED_ALGORITHMS)
        }
        Some(rustls::Error::AlertReceived(_)) => failure.with_hint(REQUIRED_CLIENT_CERTIFICATE),
        _ => failure,
    }
}

/// Logs one warning for each server, because a process connects to it again and again.
fn warn_once_of_plain_text(options: &PgConnectOptions, error: &Error) {
    static SERVERS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    let server = format!("{}:{}", options.get_host(), options.get_port());
    let mut servers = SERVERS.lock().unwrap_or_else(PoisonError::into_inner);
    if servers.insert(server.clone()) {
        tracing::warn!("connected to {server} without TLS, which sslmode=prefer allows. {error}");
    }
}
