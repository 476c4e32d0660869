//! The list of all endpoints, and the limits that apply to every request.

use std::{sync::Arc, time::Duration};

use axum::{Json, Router, extract::DefaultBodyLimit, http::StatusCode, middleware, routing::get};
use tower_http::{catch_panic::CatchPanicLayer, timeout::TimeoutLayer};
use utoipa::{OpenApi, openapi};
use utoipa_axum::{router::OpenApiRouter, routes};

use super::{access, error::ApiError, inboxes, messages, probes, runs, views};
use crate::{config::Token, server::managed_database::ManagedDatabase};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const MAX_BODY_BYTES: usize = 16 * 1024;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "inboxd",
        description = "Exactly-once message processing with a partitioned PostgreSQL inbox"
    ),
    components(schemas(ApiError))
)]
struct Document;

fn describe_errors(document: &mut openapi::OpenApi) {
    let schema = openapi::Ref::from_schema_name("ApiError");
    let error = openapi::ResponseBuilder::new()
        .description("An error: its `type` is stable")
        .content(
            "application/problem+json",
            openapi::Content::new(Some(schema)),
        )
        .build();
    for path in document.paths.paths.values_mut() {
        let operations = [
            &mut path.get,
            &mut path.put,
            &mut path.post,
            &mut path.patch,
            &mut path.delete,
        ];
        for operation in operations.into_iter().flatten() {
            let responses = &mut operation.responses.responses;
            responses.insert("default".into(), error.clone().into());
        }
    }
}

fn endpoints() -> OpenApiRouter<ManagedDatabase> {
    OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(inboxes::status))
        .routes(routes!(inboxes::list))
        .routes(routes!(inboxes::read, inboxes::unmanage_inbox))
        .routes(routes!(inboxes::change_policy))
        .routes(routes!(inboxes::acknowledge_day))
        .routes(routes!(inboxes::acknowledge_publication))
        .routes(routes!(runs::repair))
        .routes(routes!(runs::events))
        .routes(routes!(inboxes::partitions))
        .routes(routes!(inboxes::hold_day, inboxes::release_day))
        .routes(routes!(messages::find_message, messages::forget_message))
        .routes(routes!(runs::plan))
        .routes(routes!(runs::runs, runs::start_run))
        .routes(routes!(runs::read_run))
        .routes(routes!(runs::pause, runs::resume))
}

/// Builds all routes. Only probes, metrics, static files and the OpenAPI document need no token.
pub(crate) fn router(database: ManagedDatabase, tokens: Vec<Token>) -> Router {
    let (protected, mut document) = endpoints().split_for_parts();
    let protected = protected
        .route("/", get(views::overview))
        .route("/inbox", get(views::inbox))
        .route("/message", get(views::message))
        .route("/history", get(views::history))
        .route("/run", get(views::run))
        .layer(middleware::from_fn_with_state(
            (Arc::new(tokens), database.clone()),
            access::check,
        ));
    describe_errors(&mut document);
    let document = Json(document);
    let alive = get(probes::alive).with_state(database.watchdog.clone());
    Router::new()
        .route("/livez", alive.clone())
        .route("/readyz", alive)
        .route("/healthz", get(probes::health))
        .route("/metrics", get(probes::metrics))
        .route("/page.css", get(views::style))
        .route("/page.js", get(views::script))
        .route("/openapi.json", get(async || document))
        .merge(protected)
        .fallback(async || ApiError::not_found("There is no such endpoint"))
        .method_not_allowed_fallback(async || {
            ApiError::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "method-not-allowed",
                "See /openapi.json",
            )
        })
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(TimeoutLayer::with_status_code(
            StatusCode::GATEWAY_TIMEOUT,
            REQUEST_TIMEOUT,
        ))
        .layer(CatchPanicLayer::new())
        .with_state(database)
}
