//! Authenticates HTTP requests. If no tokens are configured, only localhost has access.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    Extension,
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

use super::error::{Answer, ApiError};
use crate::service::{
    config::Token,
    server::managed_database::{Databases, ManagedDatabase},
};

/// This `WWW-Authenticate` header makes a browser prompt for a password. The user enters a token.
const CHALLENGE: &str = "Basic realm=\"inboxd: the password is a token\", Bearer";

/// The database handle of an authorised request. The history records the token's name as author.
pub(super) type Authorized = Extension<ManagedDatabase>;

/// Returns the most privileged token with this secret. All tokens are compared, so that the
/// response time does not reveal which one matched.
fn find<'a>(tokens: &'a [Token], secret: &SecretString) -> Option<&'a Token> {
    let given = secret.expose_secret().as_bytes();
    tokens
        .iter()
        .filter(|token| given.ct_eq(token.secret.expose_secret().as_bytes()).into())
        .max_by_key(|token| token.may_change)
}

/// Authorises a request, and returns the author's name for the history. The rules:
///
/// 1. A request from another web site may not change anything (CSRF protection).
/// 2. If no tokens are configured, only requests from localhost without a proxy are allowed.
/// 3. Otherwise every request needs a token, and a change needs an admin token.
fn decide(tokens: &[Token], peer: IpAddr, method: &Method, headers: &HeaderMap) -> Answer<String> {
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
            Ok("local".into())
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
        Some(token) => Ok(token.name.clone()),
    }
}

/// Middleware that refuses unauthorised requests, and gives the others an [`Authorized`] handle.
pub(super) async fn check(
    State(tokens): State<Arc<Vec<Token>>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Extension(databases): Extension<Databases>,
    mut request: Request,
    next: Next,
) -> Response {
    match decide(&tokens, peer.ip(), request.method(), request.headers()) {
        Ok(actor) => {
            if let [database] = &*databases {
                let mut database = database.clone();
                database.context.audit.actor = actor;
                request.extensions_mut().insert(database);
            }
            next.run(request).await
        }
        Err(error) if error.status() == StatusCode::UNAUTHORIZED => {
            ([(header::WWW_AUTHENTICATE, CHALLENGE)], error).into_response()
        }
        Err(error) => error.into_response(),
    }
}

/// Returns the request's token: the bearer token, or the Basic password that a browser sends.
fn secret(headers: &HeaderMap) -> Option<SecretString> {
    let bearer = headers.typed_get::<Authorization<Bearer>>();
    let basic = headers.typed_get::<Authorization<Basic>>();
    let password = basic.map(|basic| basic.password().into());
    bearer.map(|bearer| bearer.token().into()).or(password)
}

/// Detects proxied requests. Through a local reverse proxy, remote clients look like localhost.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers
        .keys()
        .map(|name| name.as_str())
        .any(|name| name.contains("forwarded") || name.ends_with("-ip") || name == "via")
}

/// Protects against CSRF: a browser also adds the saved password to requests from other sites.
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
