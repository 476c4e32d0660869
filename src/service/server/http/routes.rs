//! The list of all endpoints, and the limits that apply to every request.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json, Router,
    extract::{DefaultBodyLimit, Request},
    http::{StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Redirect, Response},
    routing::{get, options},
};
use tokio_util::sync::CancellationToken;
use tower_http::{
    add_extension::AddExtension, catch_panic::CatchPanicLayer, timeout::TimeoutLayer,
};
use utoipa::openapi::OpenApi;
use utoipa_axum::{
    router::{OpenApiRouter, UtoipaMethodRouter},
    routes,
};

use super::{
    access::{self, Access, Readers},
    error::ApiError,
    for_people, healthz, inboxes, messages, no_effect, openapi, runs, shutdown, unknown_input,
    views,
};
use crate::service::server::managed_database::Databases;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

/// The request for a run can list thousands of partitions.
const MAX_BODY_BYTES: usize = 1024 * 1024;

/// Builds all routes. The database of `DATABASE_URL` has its web UI and API at the root. Named
/// databases have them under `/databases/NAME/`, and the root has an overview.
pub(crate) fn router(databases: Databases, access: Access, stop: CancellationToken) -> Router {
    let access = Arc::new(access);
    let (api, document) = api_routes().split_for_parts();
    let document = openapi::complete(document, probe_routes().into_openapi());
    let database_routes = with_access_control(
        api.merge(web_ui_routes()),
        &document,
        &access,
        "There is no such endpoint. See /v1/status or /healthz for the health status, and \
         /openapi.json for the list of endpoints",
    );

    let has_names = databases.iter().any(|database| database.name().is_some());
    let root = if has_names {
        let overview = overview_routes(&databases, document, &access);
        nest_databases(overview, &databases, database_routes)
    } else {
        database_routes
    };

    root.layer(Extension(databases))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(TimeoutLayer::with_status_code(
            StatusCode::GATEWAY_TIMEOUT,
            REQUEST_TIMEOUT,
        ))
        .layer(middleware::map_response(explain_timeout))
        .layer(middleware::from_fn_with_state(
            stop,
            shutdown::interrupt_slow_request,
        ))
        .layer(middleware::from_fn(for_people::negotiate))
        .layer(CatchPanicLayer::new())
}

/// The API of one database.
fn api_routes() -> OpenApiRouter {
    api([
        routes!(inboxes::status),
        routes!(inboxes::list),
        routes!(inboxes::read, inboxes::unmanage_inbox),
        routes!(inboxes::read_policy, inboxes::change_policy),
        routes!(inboxes::acknowledge_day),
        routes!(inboxes::acknowledge_doubled),
        routes!(inboxes::acknowledge_policy),
        routes!(inboxes::acknowledge_publication),
        routes!(runs::repair),
        routes!(runs::events),
        routes!(inboxes::partitions),
        routes!(inboxes::hold_day, inboxes::release_day),
        routes!(messages::find_message, messages::forget_message),
        routes!(runs::plan),
        routes!(runs::runs, runs::start_run),
        routes!(runs::read_run),
        routes!(runs::pause, runs::resume),
    ])
}

/// Joins endpoints under `/v1`. Unlike the probes and the web UI, they refuse unknown input.
fn api(endpoints: impl IntoIterator<Item = UtoipaMethodRouter>) -> OpenApiRouter {
    let mut router = OpenApiRouter::with_openapi(openapi::empty_document());
    for endpoint in endpoints {
        router = router.routes(unknown_input::refuse(endpoint));
    }
    router
}

/// The endpoints for monitoring, of one database or of all.
fn probe_routes() -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(healthz::liveness))
        .routes(routes!(healthz::readiness))
        .routes(routes!(healthz::health))
        .routes(routes!(healthz::metrics))
}

/// Serves the probes. They also answer `OPTIONS`, which HAProxy's checks send by default, and no
/// cache may answer in their place.
fn probe_router() -> Router {
    let no_store = async |response: Response| ([(header::CACHE_CONTROL, "no-store")], response);
    Router::from(probe_routes())
        .route("/livez", options(healthz::liveness))
        .route("/readyz", options(healthz::readiness))
        .route("/healthz", options(healthz::health))
        .layer(middleware::map_response(no_store))
}

/// The web pages of one database.
fn web_ui_routes() -> Router {
    Router::new()
        .route("/", get(views::overview))
        .route("/inbox", get(views::inbox))
        .route("/message", get(views::message))
        .route("/history", get(views::history))
        .route("/run", get(views::run))
}

/// The web UI and the API about all databases.
fn overview_routes(
    databases: &Databases,
    database_document: OpenApi,
    access: &Arc<Access>,
) -> Router {
    let (api, document) = api([routes!(inboxes::status_of_all)]).split_for_parts();
    let probes = openapi::for_all_databases(probe_routes().into_openapi());
    let mut document = openapi::complete(document, probes);

    let names = databases.iter().filter_map(|database| database.name());
    document.merge(openapi::nest_databases(database_document, names));

    with_access_control(
        api.route("/", get(views::databases)),
        &document,
        access,
        "There is no such endpoint. See /v1/status or /healthz for the health status. The \
         endpoints of each database are under /databases/NAME/",
    )
}

/// Serves `database_routes` under the path of each database, where they see only that database.
fn nest_databases(mut root: Router, databases: &Databases, database_routes: Router) -> Router {
    // Finish the routes now. Otherwise axum would do that again for each request.
    let database_routes = database_routes.with_state(());

    for database in databases.iter() {
        let only_this = Databases::from([database.clone()]);
        let service = AddExtension::new(database_routes.clone(), only_this);
        let page = format!("{}/", database.path_prefix());
        // A relative address also works behind a proxy that serves inboxd under a path.
        let redirect = Redirect::to(&format!("{}/", database.name().unwrap_or_default()));
        root = root
            .nest_service(&page, service)
            .route(&database.path_prefix(), get(redirect));
    }
    root
}

/// Adds the probes, the static files and the OpenAPI document to `routes`, and puts them all behind
/// the access control.
fn with_access_control(
    routes: Router,
    document: &OpenApi,
    access: &Arc<Access>,
    not_found_detail: &'static str,
) -> Router {
    let document = Json(Arc::new(document.clone()));
    let authorization =
        middleware::from_fn_with_state(Arc::clone(access), access::require_authorization);

    // A layer applies only to the routes that were added before it, and the last layer runs first.
    routes
        .merge(probe_router())
        .route("/page.css", get(views::style))
        .route("/page.js", get(views::script))
        .route("/openapi.json", get(async || document))
        .layer(middleware::from_fn(no_effect::mark_error))
        .layer(middleware::from_fn(keep_anonymous_to_listed_routes))
        .layer(authorization)
        .fallback(async move || ApiError::not_found(not_found_detail))
        .method_not_allowed_fallback(method_not_allowed)
}

/// Middleware that refuses a local client without a token, unless the route is listed for it.
async fn keep_anonymous_to_listed_routes(
    Extension(databases): Extension<Databases>,
    request: Request,
    next: Next,
) -> Response {
    // A client has the same rights in every database.
    let database = &databases[0];
    let path = request.uri().path();
    match (Readers::of(path), access::require_token(database)) {
        (Readers::Token, Err(error)) if path.starts_with("/v1/") => error.into_response(),
        (Readers::Token, Err(error)) => views::refusal(database, error).await.into_response(),
        _ => next.run(request).await,
    }
}

async fn method_not_allowed() -> ApiError {
    ApiError::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method-not-allowed",
        "This endpoint does not support the HTTP method of the request. See /openapi.json",
    )
}

/// Gives the empty response of the [`TimeoutLayer`] the body that clients expect of an error.
async fn explain_timeout(response: Response) -> Response {
    if response.status() != StatusCode::GATEWAY_TIMEOUT {
        return response;
    }
    let detail = format!(
        "The request did not finish within {} s. If it was a change, it may have taken effect",
        REQUEST_TIMEOUT.as_secs()
    );
    ApiError::new(response.status(), "timeout", detail).into_response()
}
