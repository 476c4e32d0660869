//! The HTTP interface. Reads are answered from the snapshot, and commands go to `maintenance`.

mod access;
mod error;
mod events;
mod extract;
mod inboxes;
mod listener;
mod maintenance;
mod messages;
mod page;
mod probes;

use std::{sync::Arc, time::Duration};

use axum::{Json, Router, extract::DefaultBodyLimit, http::StatusCode, middleware, routing::get};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower_http::{catch_panic::CatchPanicLayer, timeout::TimeoutLayer};
use utoipa::{OpenApi, openapi};
use utoipa_axum::{router::OpenApiRouter, routes};

use self::error::ApiError;
use super::{observer::Snapshots, scheduler::Worker, watchdog::Watchdog};
use crate::{
    health::Snapshot,
    inbox::{QualifiedName, Replica},
    inspect::Inbox,
    postgres::{Database, Session},
    run::{Observation, observe},
};

pub(super) use access::Access;
pub(super) use listener::listen;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const MAX_BODY_BYTES: usize = 16 * 1024;

/// Requests that may use the database at the same time. Each has a session of its own.
const MAX_SESSIONS: usize = 4;

/// What the handlers share.
#[derive(Clone)]
pub(super) struct Api {
    snapshots: Snapshots,
    worker: Worker,
    watchdog: Watchdog,
    database: Database,
    replica: Arc<Replica>,
    sessions: Arc<Semaphore>,
}

/// A session that counts towards [`MAX_SESSIONS`] until it is dropped.
struct Slot {
    session: Session,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Api {
    pub(super) fn new(
        snapshots: Snapshots,
        worker: Worker,
        watchdog: Watchdog,
        database: Database,
        replica: Replica,
    ) -> Self {
        Self {
            snapshots,
            worker,
            watchdog,
            database,
            replica: replica.into(),
            sessions: Arc::new(Semaphore::new(MAX_SESSIONS)),
        }
    }

    async fn snapshot(&self) -> Result<Arc<Snapshot>, ApiError> {
        let snapshot = self.snapshots.clone().current().await;
        snapshot.ok_or_else(|| ApiError::unavailable("The service is shutting down"))
    }

    async fn connect(&self) -> Result<Slot, ApiError> {
        let _permit = self.sessions.clone().acquire_owned().await.ok();
        Ok(Slot {
            session: self.database.connect().await?,
            _permit,
        })
    }

    /// Commands work on the present state, and not on the snapshot.
    async fn observe(&self) -> Result<(Slot, Observation), ApiError> {
        let mut slot = self.connect().await?;
        let observation = observe(&mut slot.session, &self.replica).await?;
        Ok((slot, observation))
    }

    async fn inbox(&self, name: &QualifiedName) -> Result<(Slot, Inbox), ApiError> {
        let (slot, observation) = self.observe().await?;
        Ok((slot, observation.choose(Some(name))?))
    }
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "inboxd",
        description = "Exactly-once message processing with a partitioned PostgreSQL inbox"
    ),
    components(schemas(ApiError))
)]
struct Document;

/// Every operation can also answer with an error.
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

fn endpoints() -> OpenApiRouter<Api> {
    OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(inboxes::status))
        .routes(routes!(inboxes::list))
        .routes(routes!(inboxes::read, inboxes::unmanage))
        .routes(routes!(inboxes::change_policy))
        .routes(routes!(inboxes::acknowledge_day))
        .routes(routes!(inboxes::acknowledge_publication))
        .routes(routes!(maintenance::repair))
        .routes(routes!(events::events))
        .routes(routes!(inboxes::partitions))
        .routes(routes!(inboxes::hold_day, inboxes::release_day))
        .routes(routes!(messages::find_message, messages::forget_message))
        .routes(routes!(maintenance::plan))
        .routes(routes!(maintenance::runs, maintenance::start_run))
        .routes(routes!(maintenance::read_run))
        .routes(routes!(maintenance::pause, maintenance::resume))
}

/// Probes, health and metrics answer without a token.
pub(super) fn router(api: Api, access: Access) -> Router {
    let (protected, mut document) = endpoints().split_for_parts();
    let protected = protected
        .route("/", get(page::overview))
        .route("/inbox", get(page::inbox))
        .route("/message", get(page::message))
        .route("/history", get(page::history))
        .route("/run", get(page::run))
        .layer(middleware::from_fn_with_state(
            Arc::new(access),
            access::check,
        ));
    describe_errors(&mut document);
    let document = Json(document);
    let alive = get(probes::alive).with_state(api.watchdog.clone());
    Router::new()
        .route("/livez", alive.clone())
        .route("/readyz", alive)
        .route("/healthz", get(probes::health))
        .route("/metrics", get(probes::metrics))
        .route("/page.css", get(page::style))
        .route("/page.js", get(page::script))
        .route("/openapi.json", get(async || document))
        .merge(protected)
        .fallback(async || ApiError::not_found("There is no such endpoint"))
        .method_not_allowed_fallback(async || ApiError::method_not_allowed())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(TimeoutLayer::with_status_code(
            StatusCode::GATEWAY_TIMEOUT,
            REQUEST_TIMEOUT,
        ))
        .layer(CatchPanicLayer::new())
        .with_state(api)
}
