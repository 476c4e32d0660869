//! Authentication and authorisation. Without tokens, only this host has access.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use headers::{
    Authorization, HeaderMapExt,
    authorization::{Basic, Bearer},
};
use secrecy::{ExposeSecret, SecretString};
use subtle::ConstantTimeEq;

use super::error::ApiError;
use crate::{config::Token, postgres::store::events::Audit};

/// The name of the token that a request came with, for the audit log.
#[derive(Clone)]
pub(super) struct Actor(pub(super) String);

impl Actor {
    pub(super) fn audit(self, reason: impl Into<String>) -> Audit {
        Audit {
            actor: self.0,
            reason: reason.into(),
        }
    }
}

/// The most privileged token with this secret. Every token is compared, so that the time does
/// not depend on which one matches.
fn find<'a>(tokens: &'a [Token], secret: &SecretString) -> Option<&'a Token> {
    let given = secret.expose_secret().as_bytes();
    tokens
        .iter()
        .filter(|token| given.ct_eq(token.secret.expose_secret().as_bytes()).into())
        .max_by_key(|token| token.may_change)
}

/// Decides whether a request is allowed, by these rules:
///
/// 1. Another web site may change nothing.
/// 2. Without tokens, a direct request from this host may do everything, and others nothing.
/// 3. With tokens, every request needs one, and a change needs an admin token.
fn decide(
    tokens: &[Token],
    peer: IpAddr,
    method: &Method,
    headers: &HeaderMap,
) -> Result<Actor, ApiError> {
    let changes = !method.is_safe();
    let forbidden = |kind, detail: &str| Err(ApiError::new(StatusCode::FORBIDDEN, kind, detail));
    if changes && !is_same_origin(headers) {
        return forbidden("other-origin", "Another web site sent this request");
    }
    if tokens.is_empty() {
        return if peer.to_canonical().is_loopback()
            && is_local_host(headers)
            && !is_forwarded(headers)
        {
            Ok(Actor("local".into()))
        } else {
            forbidden(
                "no-tokens",
                "Set INBOXD_READ_TOKEN or INBOXD_ADMIN_TOKEN for access from elsewhere",
            )
        };
    }
    match find(tokens, &secret(headers).unwrap_or_default()) {
        None => Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "unauthorized",
            "Send a token as `Authorization: Bearer …`",
        )),
        Some(token) if changes && !token.may_change => {
            forbidden("read-only", "This token may only read")
        }
        Some(token) => Ok(Actor(token.name.clone())),
    }
}

/// Refuses requests without access, and adds the [`Actor`] to the others.
pub(super) async fn check(
    State(tokens): State<Arc<Vec<Token>>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    match decide(&tokens, peer.ip(), request.method(), request.headers()) {
        Ok(actor) => {
            request.extensions_mut().insert(actor);
            next.run(request).await
        }
        Err(error) => {
            let mut response = error.into_response();
            if response.status() == StatusCode::UNAUTHORIZED {
                // A browser asks for a password, which is the token.
                let challenge = HeaderValue::from_static(
                    "Basic realm=\"inboxd: the password is a token\", Bearer",
                );
                response
                    .headers_mut()
                    .insert(header::WWW_AUTHENTICATE, challenge);
            }
            response
        }
    }
}

/// The token of `Authorization: Bearer`, or the password that a browser sends.
fn secret(headers: &HeaderMap) -> Option<SecretString> {
    match headers.typed_get::<Authorization<Bearer>>() {
        Some(bearer) => Some(bearer.token().into()),
        None => Some(
            headers
                .typed_get::<Authorization<Basic>>()?
                .password()
                .into(),
        ),
    }
}

/// A reverse proxy on this host connects over loopback, but its clients are anywhere.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers
        .keys()
        .map(|name| name.as_str())
        .any(|name| name.contains("forwarded") || name.ends_with("-ip") || name == "via")
}

/// Browsers add the password to requests of other web sites too, but name their origin.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => site == "same-origin",
        // Over plain HTTP, browsers do not send Sec-Fetch-Site.
        (None, Some(origin)) => {
            origin.split_once("://").map(|(_, authority)| authority) == text("host")
        }
        (None, None) => true,
    }
}

/// Protects against DNS rebinding. A web site can point its own name at this host, but it cannot
/// change what the browser sends as `Host`.
fn is_local_host(headers: &HeaderMap) -> bool {
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok()?.parse::<Uri>().ok());
    let Some(host) = host.as_ref().and_then(Uri::host) else {
        return false;
    };
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
