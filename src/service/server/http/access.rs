//! Authenticates HTTP requests. A route needs a token unless it is listed in [`OPEN`] or in
//! [`READABLE_FROM_LOCALHOST`]. [`authorize`] has the other rules.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    Extension,
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header},
    middleware::Next,
    response::{AppendHeaders, IntoResponse, Response},
};
use headers::{
    Authorization, HeaderMapExt,
    authorization::{Basic, Bearer},
};
use secrecy::{ExposeSecret, SecretString};
use subtle::ConstantTimeEq;

use super::error::{ApiError, ApiResult};
use crate::service::{
    config::Token,
    server::managed_database::{Databases, ManagedDatabase},
};

/// The routes that anybody may read.
const OPEN: &[&str] = &[
    "/livez",
    "/readyz",
    "/healthz",
    "/metrics",
    "/openapi.json",
    "/page.css",
    "/page.js",
];

/// The routes that localhost may read while no token is configured. They must then show neither
/// messages nor the history.
const READABLE_FROM_LOCALHOST: &[&str] = &[
    "/",
    "/inbox",
    "/v1/status",
    "/v1/plan",
    "/v1/inboxes",
    "/v1/inboxes/{name}",
    "/v1/inboxes/{name}/partitions",
    "/v1/inboxes/{name}/policy",
];

/// The challenges of a response 401. `Basic` makes a browser prompt for a password, and the user
/// enters a token. Each needs a header of its own: Chromium reads only one challenge per header.
const CHALLENGES: [(HeaderName, &str); 2] = [
    (
        header::WWW_AUTHENTICATE,
        "Basic realm=\"inboxd: enter a token as the password\"",
    ),
    (header::WWW_AUTHENTICATE, "Bearer realm=\"inboxd\""),
];

const CHANGES_NEED_TOKEN: &str = "Changes over HTTP need an admin token, and none is configured. \
    Set INBOXD_ADMIN_TOKEN to a secret of at least 16 characters, restart inboxd, and send the \
    secret as `Authorization: Bearer …`. Readers will then need a token too, such as \
    INBOXD_READ_TOKEN. The command line needs no token";

const REMOTE_CLIENTS_NEED_TOKEN: &str = "No access token is configured, so inboxd accepts only \
    direct requests from localhost. To allow remote access, set INBOXD_READ_TOKEN or \
    INBOXD_ADMIN_TOKEN";

const RECORDS_NEED_TOKEN: &str = "Messages and the history need a token, and none is \
    configured. Set INBOXD_READ_TOKEN to a secret of at least 16 characters, and restart inboxd. \
    The command line needs no token";

/// The database handle of an authorised request. The history records the token's name as author.
pub(super) type Authorized = Extension<ManagedDatabase>;

/// Who may use the API and the web UI.
pub(crate) struct Access {
    pub(crate) tokens: Vec<Token>,
    pub(crate) local: LocalAccess,
}

/// What clients on this host may do if no token is configured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalAccess {
    /// inboxd cannot tell a local client from a proxy on this host, or from another user here.
    /// They may therefore read neither messages nor the history.
    Read,
    /// Only for trying inboxd on a private PostgreSQL server.
    Admin,
}

/// Who may read a route.
#[derive(PartialEq, Eq)]
pub(super) enum Readers {
    Anybody,
    LocalhostOrToken,
    Token,
}

impl Readers {
    /// Looks up a path, which does not include the prefix of a database.
    pub(super) fn of(path: &str) -> Self {
        let is_in = |routes: &[&str]| routes.iter().any(|route| matches_route(path, route));
        if is_in(OPEN) {
            Self::Anybody
        } else if is_in(READABLE_FROM_LOCALHOST) {
            Self::LocalhostOrToken
        } else {
            Self::Token
        }
    }
}

/// Whether a path belongs to a route, in which `{name}` stands for any one segment.
fn matches_route(path: &str, route: &str) -> bool {
    let segments = || route.split('/');
    let mut pairs = segments().zip(path.split('/'));
    segments().count() == path.split('/').count()
        && pairs.all(|(expected, given)| expected == given || expected == "{name}")
}

/// The sender of an authorised request.
struct Client {
    name: String,
    may_change: bool,
    is_anonymous: bool,
}

/// Middleware that refuses unauthorised requests, and gives the others handles with the rights of
/// their client. A request to one database gets its [`Authorized`] handle.
pub(super) async fn require_authorization(
    State(access): State<Arc<Access>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Extension(databases): Extension<Databases>,
    mut request: Request,
    next: Next,
) -> Response {
    if request.method().is_safe() && Readers::of(request.uri().path()) == Readers::Anybody {
        return next.run(request).await;
    }
    let client = match authorize(&access, peer.ip(), request.method(), request.headers()) {
        Ok(client) => client,
        Err(error) => return refusal_response(error),
    };

    let databases = Databases::from_iter(databases.iter().cloned().map(|mut database| {
        database.context.audit.actor.clone_from(&client.name);
        database.may_change = client.may_change;
        database.is_anonymous = client.is_anonymous;
        database
    }));
    // The routes of a database are mounted with exactly one database.
    if let [database] = &*databases {
        request.extensions_mut().insert(database.clone());
    }
    request.extensions_mut().insert(databases);
    next.run(request).await
}

/// Refuses a client that has been let in without a token.
pub(super) fn require_token(database: &ManagedDatabase) -> ApiResult<()> {
    if database.is_anonymous {
        return Err(ApiError::forbidden("no-tokens", RECORDS_NEED_TOKEN));
    }
    Ok(())
}

/// Authorises a request by these rules:
///
/// 1. A request from another web site may not change anything (CSRF protection).
/// 2. If no tokens are configured, only requests from localhost without a proxy are allowed, as
///    far as [`LocalAccess`] permits.
/// 3. Otherwise every request needs a token, and a change needs an admin token.
fn authorize(
    access: &Access,
    peer: IpAddr,
    method: &Method,
    headers: &HeaderMap,
) -> ApiResult<Client> {
    let is_change = !method.is_safe();
    if is_change && !is_same_origin(headers) {
        return Err(ApiError::forbidden(
            "other-origin",
            "This request came from another website, so it is not allowed to make changes. If it \
             came from inboxd's web UI, configure your proxy to pass the Host header on unchanged",
        ));
    }

    if access.tokens.is_empty() {
        let may_change = access.local == LocalAccess::Admin;
        if is_change && !may_change {
            return Err(ApiError::forbidden("no-tokens", CHANGES_NEED_TOKEN));
        }
        if !is_local(peer, headers) {
            return Err(ApiError::forbidden("no-tokens", REMOTE_CLIENTS_NEED_TOKEN));
        }
        return Ok(Client {
            name: "local".into(),
            may_change,
            is_anonymous: !may_change,
        });
    }

    let token = given_secret(headers).and_then(|secret| find_token(&access.tokens, &secret));
    let Some(token) = token else {
        return Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "unauthorized",
            "The access token is missing or invalid. Send a token as `Authorization: Bearer …`. \
             In a browser, reload the page, and enter the token as the password, with any user name",
        ));
    };
    if is_change && !token.may_change {
        return Err(ApiError::forbidden(
            "read-only",
            "This token is read-only. To make changes, use an admin token",
        ));
    }
    Ok(Client {
        name: token.name.clone(),
        may_change: token.may_change,
        is_anonymous: false,
    })
}

/// Converts the error to a response. A 401 also gets the [`CHALLENGES`].
fn refusal_response(error: ApiError) -> Response {
    if error.status() == StatusCode::UNAUTHORIZED {
        (AppendHeaders(CHALLENGES), error).into_response()
    } else {
        error.into_response()
    }
}

/// Returns the request's token: the bearer token, or the Basic password that a browser sends.
fn given_secret(headers: &HeaderMap) -> Option<SecretString> {
    if let Some(bearer) = headers.typed_get::<Authorization<Bearer>>() {
        return Some(bearer.token().into());
    }
    let basic = headers.typed_get::<Authorization<Basic>>()?;
    Some(basic.password().into())
}

/// Returns the most privileged token with this secret. All tokens are compared, so that the
/// response time does not reveal which one matched.
fn find_token<'a>(tokens: &'a [Token], secret: &SecretString) -> Option<&'a Token> {
    tokens
        .iter()
        .filter(|token| has_secret(token, secret))
        .max_by_key(|token| token.may_change)
}

/// Whether the token has this secret, compared in constant time. A token whose file is missing or
/// empty matches nothing.
fn has_secret(token: &Token, given: &SecretString) -> bool {
    let Ok(expected) = token.secret() else {
        return false;
    };
    let given = given.expose_secret().as_bytes();
    given.ct_eq(expected.expose_secret().as_bytes()).into()
}

/// Whether a client on this machine has sent the request directly, and addressed it to localhost.
fn is_local(peer: IpAddr, headers: &HeaderMap) -> bool {
    peer.to_canonical().is_loopback() && is_host_localhost(headers) && !is_forwarded(headers)
}

/// Detects proxied requests. Through a local reverse proxy, remote clients look like localhost.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers
        .keys()
        .map(|name| name.as_str())
        // For example Forwarded, X-Forwarded-For, X-Real-IP and CF-Connecting-IP.
        .any(|name| name.contains("forwarded") || name.ends_with("-ip") || name == "via")
}

/// Whether the request does not come from another web site. This protects against CSRF: a browser
/// also adds the saved password to requests from other sites.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = header_text(headers, "sec-fetch-site") {
        return site == "same-origin";
    }

    // Over plain HTTP, browsers do not send Sec-Fetch-Site.
    // A request without Origin comes from a client such as curl, not from a web site.
    let Some(origin) = header_text(headers, "origin") else {
        return true;
    };
    let authority = origin
        .split_once("://")
        .map(|(_scheme, authority)| authority);
    authority == header_text(headers, "host")
}

/// Whether the `Host` header names this machine. This protects against DNS rebinding: a web site
/// can point its own name at this host, but the browser still sends that name.
fn is_host_localhost(headers: &HeaderMap) -> bool {
    let uri = header_text(headers, "host").and_then(|text| text.parse::<Uri>().ok());
    let Some(host) = uri.as_ref().and_then(Uri::host) else {
        return false;
    };

    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.is_loopback(),
        Err(_) => host == "localhost",
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
