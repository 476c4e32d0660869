//! The list of all endpoints, and the limits that apply to every request.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json, Router, extract::DefaultBodyLimit, http::StatusCode, middleware,
    response::Redirect, routing::get,
};
use tower_http::{
    add_extension::AddExtension, catch_panic::CatchPanicLayer, timeout::TimeoutLayer,
};
use utoipa::{
    OpenApi,
    openapi::{self, Type, path::Parameter},
};
use utoipa_axum::{router::OpenApiRouter, routes};

use super::{access, error::ApiError, inboxes, messages, probes, runs, views};
use crate::service::{config::Token, server::managed_database::Databases};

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

/// Completes the description of each operation with its errors, and with a parameter if given.
fn complete(document: &mut openapi::OpenApi, parameter: Option<Parameter>) {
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
            operation
                .parameters
                .get_or_insert_default()
                .extend(parameter.clone().map(Into::into));
        }
    }
}

fn endpoints() -> OpenApiRouter {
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

/// Builds all routes. The database of `DATABASE_URL` has its page and API at the root. Named
/// databases have them under `/databases/NAME/`, and the root has an overview.
pub(crate) fn router(databases: Databases, tokens: Vec<Token>) -> Router {
    let tokens = Arc::new(tokens);
    let (api, mut document) = endpoints().split_for_parts();
    let pages = Router::new()
        .route("/", get(views::overview))
        .route("/inbox", get(views::inbox))
        .route("/message", get(views::message))
        .route("/history", get(views::history))
        .route("/run", get(views::run));
    complete(&mut document, None);
    let mut root = with_probes(
        api.merge(pages),
        &document,
        &tokens,
        "There is no such endpoint",
    );
    if databases[0].name().is_some() {
        let of_one = root.with_state(());
        root = overview(&databases, document, &tokens);
        for database in databases.iter() {
            let service = AddExtension::new(of_one.clone(), Databases::from([database.clone()]));
            let page = format!("{}/", database.path());
            root = root
                .nest_service(&page, service)
                .route(&database.path(), get(Redirect::to(&page)));
        }
    }
    root.layer(Extension(databases))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(TimeoutLayer::with_status_code(
            StatusCode::GATEWAY_TIMEOUT,
            REQUEST_TIMEOUT,
        ))
        .layer(CatchPanicLayer::new())
}

fn overview(databases: &Databases, of_one: openapi::OpenApi, tokens: &Arc<Vec<Token>>) -> Router {
    let names = databases.iter().flat_map(|database| database.name());
    let names = openapi::ObjectBuilder::new()
        .schema_type(Type::String)
        .enum_values(Some(names));
    let mut parameter = Parameter::new("database");
    parameter.schema = Some(names.into());
    let mut nested = Document::openapi().nest("/databases/{database}", of_one);
    complete(&mut nested, Some(parameter));
    let (api, mut document) = OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(inboxes::status_of_all))
        .split_for_parts();
    complete(&mut document, None);
    let not_found = "There is no such endpoint. Each database has its own under /databases/NAME/";
    with_probes(
        api.route("/", get(views::databases)),
        &document.merge_from(nested),
        tokens,
        not_found,
    )
}

/// Adds the only routes that need no token: probes, metrics, static files and the OpenAPI document.
fn with_probes(
    protected: Router,
    document: &openapi::OpenApi,
    tokens: &Arc<Vec<Token>>,
    not_found: &'static str,
) -> Router {
    let document = Json(Arc::new(document.clone()));
    protected
        .layer(middleware::from_fn_with_state(
            Arc::clone(tokens),
            access::check,
        ))
        .route("/livez", get(probes::alive))
        .route("/readyz", get(probes::alive))
        .route("/healthz", get(probes::health))
        .route("/metrics", get(probes::metrics))
        .route("/page.css", get(views::style))
        .route("/page.js", get(views::script))
        .route("/openapi.json", get(async || document))
        .fallback(async move || ApiError::not_found(not_found))
        .method_not_allowed_fallback(async || {
            ApiError::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "method-not-allowed",
                "See /openapi.json",
            )
        })
}
