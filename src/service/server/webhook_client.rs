//! Delivers a post to the receiver of the webhook, and names the cause if that fails.
//!
//! Every part of the URL can be a secret, including the host. A [`Failure`] therefore never quotes
//! the HTTP client's error or the receiver's answer.

use std::{error::Error, io, time::Duration};

use anyhow::ensure;
use backon::{ExponentialBuilder, Retryable};
use chrono::{DateTime, Utc};
use reqwest::{Certificate, StatusCode, Url, header::RETRY_AFTER, redirect};
use rustls::CertificateError;
use secrecy::{ExposeSecret, SecretString};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::{sync::watch, time::Instant};

use crate::clock;
use crate::service::postgres::environment::system_roots;

const USER_AGENT: &str = concat!("inboxd/", env!("CARGO_PKG_VERSION"));
const POST_TIMEOUT: Duration = Duration::from_secs(10);

/// All attempts together take 30 seconds, or 80 if the receiver never answers.
const RETRIES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(2))
    .with_max_times(4);

/// A receiver cannot hold alarms back for longer than this.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);

/// Sends the posts. All databases share it.
#[derive(Clone)]
pub(super) struct WebhookClient {
    url: SecretString,
    client: reqwest::Client,
    /// The end of the wait that the receiver has asked for with `Retry-After`.
    busy_until: watch::Sender<Instant>,
}

/// Why a post was not delivered.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("the receiver answers {0}")]
    Status(StatusCode),
    #[error("the receiver redirects to an invalid address, or too often")]
    Redirect,
    #[error("the receiver does not answer within {POST_TIMEOUT:?}")]
    Timeout,
    #[error("the receiver's host name cannot be resolved")]
    Dns,
    #[error("the receiver's certificate {0}")]
    Certificate(&'static str),
    #[error("the TLS handshake with the receiver fails")]
    Tls,
    #[error("{0}")]
    Network(io::ErrorKind),
    #[error("the connection ends without a valid HTTP response")]
    NoResponse,
}

impl WebhookClient {
    pub(super) fn new(url: SecretString) -> anyhow::Result<Self> {
        let roots = system_roots();
        ensure!(
            !roots.is_empty() || Url::parse(url.expose_secret())?.scheme() == "http",
            "an https:// webhook needs the system's root certificates, and there are none: \
             install the package ca-certificates, or set SSL_CERT_FILE"
        );
        let roots = roots.iter().flat_map(|root| Certificate::from_der(root));

        // Ignore the error: it only means that a TLS crypto provider is already installed.
        #[expect(deprecated, reason = "Cargo.toml says why ring stays")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder()
            .tls_certs_only(roots)
            .user_agent(USER_AGENT)
            .timeout(POST_TIMEOUT)
            .redirect(redirect::Policy::custom(follow_if_body_is_kept))
            // The header `Referer` would reveal the URL to the target of a redirect.
            .referer(false)
            .build()?;
        Ok(Self {
            url,
            client,
            busy_until: watch::Sender::new(Instant::now()),
        })
    }

    /// Identifies this receiver in the database without revealing its URL.
    pub(super) fn id(&self) -> i32 {
        let hash = Sha256::digest(self.url.expose_secret());
        // The shift clears the sign bit.
        i32::from_be_bytes([hash[0] >> 1, hash[1], hash[2], hash[3]])
    }

    /// Whether the receiver has asked not to get a post now.
    pub(super) fn is_receiver_busy(&self) -> bool {
        Instant::now() < *self.busy_until.borrow()
    }

    /// Repeats a failed post, unless its answer has the header `Retry-After`.
    pub(super) async fn post_with_retries(&self, body: &Value) -> Result<(), Failure> {
        let post = || self.post(body);
        post.retry(RETRIES).when(|_| !self.is_receiver_busy()).await
    }

    pub(super) async fn post(&self, body: &Value) -> Result<(), Failure> {
        let request = self.client.post(self.url.expose_secret()).json(body);
        let response = request.send().await?;
        if response.status().is_success() {
            return Ok(());
        }

        if let Some(value) = response.headers().get(RETRY_AFTER)
            && let Ok(text) = value.to_str()
            && let Some(wait) = parse_retry_after(text, clock::now())
        {
            let end = Instant::now() + wait;
            self.busy_until
                .send_modify(|until| *until = end.max(*until));
        }
        Err(Failure::Status(response.status()))
    }
}

/// Any redirect but 307 and 308 would turn the post into a `GET` without a body, which a login page
/// answers with 200.
fn follow_if_body_is_kept(attempt: redirect::Attempt) -> redirect::Action {
    match attempt.status() {
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => {
            redirect::Policy::default().redirect(attempt)
        }
        _ => attempt.stop(),
    }
}

/// Reads a number of seconds or a date. The result is at least a second, so that the receiver
/// counts as busy when the retries are decided.
fn parse_retry_after(text: &str, now: DateTime<Utc>) -> Option<Duration> {
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = DateTime::parse_from_rfc2822(text).ok()?;
            (date.to_utc() - now).to_std().unwrap_or_default()
        }
    };
    Some(wait.clamp(Duration::from_secs(1), MAX_RETRY_AFTER))
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        if error.is_timeout() {
            return Self::Timeout;
        }
        if error.is_dns() {
            return Self::Dns;
        }
        // The configured URL is valid, so only a redirect can have led to an invalid request.
        if error.is_redirect() || error.is_builder() {
            return Self::Redirect;
        }

        let cause = root_cause(&error);
        match (cause.downcast_ref(), cause.downcast_ref::<io::Error>()) {
            (Some(rustls::Error::InvalidCertificate(fault)), _) => Self::Certificate(match fault {
                CertificateError::ExpiredContext { .. } => "has expired",
                CertificateError::NotValidForNameContext { .. } => "is for another host",
                _ => "is not trusted",
            }),
            (Some(_), _) => Self::Tls,
            (None, Some(error)) => Self::Network(error.kind()),
            (None, None) => Self::NoResponse,
        }
    }
}

fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    // The `source` of an I/O error skips the error that it wraps.
    let cause = match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &dyn Error),
        None => error.source(),
    };
    cause.map_or(error, root_cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_number_or_a_date_and_is_honoured_for_up_to_ten_minutes() {
        let now = "2027-03-01T12:00:00Z".parse().unwrap();
        for (text, seconds) in [
            ("90", Some(90)),
            ("0", Some(1)),
            ("18446744073709551615", Some(600)),
            ("Mon, 01 Mar 2027 12:02:00 GMT", Some(120)),
            ("Mon, 01 Mar 2027 11:00:00 GMT", Some(1)),
            ("Tue, 02 Mar 2027 12:00:00 GMT", Some(600)),
            ("later", None),
        ] {
            let expected = seconds.map(Duration::from_secs);
            assert_eq!(parse_retry_after(text, now), expected, "{text}");
        }
    }
}
