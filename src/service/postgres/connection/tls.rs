//! Connects with or without TLS, as `sslmode` says. rustls refuses some certificates that libpq
//! accepts, so a failed handshake is always explained.

use std::io;

use rustls::AlertDescription::{HandshakeFailure, ProtocolVersion};
use sqlx::postgres::PgSslMode;

use super::{endpoint::Endpoint, link::Link};
use crate::service::error::{Error, ErrorKind, Result};

const REQUIRED_CERTIFICATE: &str = "The server needs an X.509 version 3 certificate. To be \
    verified, it must be within its validity period, lead to a trusted root (a self-signed \
    certificate in sslrootcert, or else in ~/.postgresql/root.crt), and not be a CA certificate \
    itself (basicConstraints=CA:FALSE). With sslmode=verify-full, its subjectAltName must also \
    contain the host";

const REQUIRED_CLIENT_CERTIFICATE: &str = "A client certificate (sslcert, or else \
    ~/.postgresql/postgresql.crt) must be within its validity period, and be signed by a root that \
    the server trusts (ssl_ca_file). To connect without one, set sslcertmode=disable";

const REQUIRED_ALGORITHMS: &str = "The server needs TLS 1.2 or later, and a certificate whose key \
    is RSA, Ed25519, or ECDSA with the curve P-256 or P-384. Its setting ssl_ecdh_curve, which is \
    ssl_groups from PostgreSQL 18 on, must allow prime256v1, secp384r1 or X25519";

const HOW_TO_DO_WITHOUT: &str =
    "The server offers TLS, so inboxd connects without it only with sslmode=disable or allow";

/// sqlx has no variant for this error, only the text.
const NO_TLS: &str = "server does not support TLS";

/// Connects, and leaves in `endpoint` how it has done so. Once optional TLS has been tried, it is
/// left out only if the server has none, or rejects the login with it. libpq also leaves it out
/// after a failed handshake, but it might have completed one that fails here.
pub(super) async fn connect(endpoint: &mut Endpoint) -> Result<Link> {
    let plain = endpoint.options.clone();
    let Some(tls) = &endpoint.tls else {
        return Ok(Link::open(&plain).await?);
    };

    let mut why_not_plain = tls.is_optional().then(|| HOW_TO_DO_WITHOUT.into());
    if tls.tries_plain_text_first {
        match Link::open(&plain).await.map_err(Error::from) {
            Err(error) if matches!(error.kind, ErrorKind::LoginRefused | ErrorKind::Database) => {
                why_not_plain = Some(format!("The login without TLS has failed too: {error}"));
            }
            result => {
                endpoint.tls = None;
                return result;
            }
        }
    }

    let mut file_error = None;
    endpoint.options = tls.apply(plain.clone()).unwrap_or_else(|error| {
        // The files do not matter if the server has no TLS. Without roots, the attempt ends as
        // soon as the server has said whether it has.
        file_error = Some(error);
        plain.clone().ssl_mode(PgSslMode::VerifyCa)
    });
    let error = match Link::open(&endpoint.options).await {
        Ok(link) => return Ok(link),
        Err(error) => error,
    };

    let has_no_tls = matches!(&error, sqlx::Error::Tls(cause) if cause.to_string() == NO_TLS);
    let mut error = explain(error);
    if !has_no_tls && error.kind == ErrorKind::TlsFailed {
        error = file_error.unwrap_or(error);
        error.detail = why_not_plain;
    }
    if !tls.is_optional() || !(has_no_tls || error.is_unauthorized()) {
        return Err(error);
    }

    endpoint.tls = None;
    endpoint.options = plain;
    match Link::open(&endpoint.options).await.map_err(Error::from) {
        // These errors can mean that the server or a pooler insists on TLS, so the first one leads.
        Err(second)
            if !has_no_tls && (second.is_unauthorized() || second.kind == ErrorKind::Database) =>
        {
            Err(error)
        }
        result => result,
    }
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
    match cause.downcast_ref() {
        Some(rustls::Error::InvalidCertificate(_)) => failure.with_hint(REQUIRED_CERTIFICATE),
        Some(rustls::Error::AlertReceived(HandshakeFailure | ProtocolVersion)) => {
            failure.with_hint(REQUIRED_ALGORITHMS)
        }
        Some(rustls::Error::AlertReceived(_)) => failure.with_hint(REQUIRED_CLIENT_CERTIFICATE),
        _ => failure,
    }
}
