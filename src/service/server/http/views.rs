//! The handlers of the HTML pages. They get their data from the handlers of the JSON API.

use askama::Template;
use axum::{
    Extension, Json,
    http::{StatusCode, header},
    response::{Html, IntoResponse, Response},
};
use serde::Deserialize;

use super::{
    access::{Authorized, require_token},
    error::{ApiError, ApiResult},
    extract::{Path, Query},
    inboxes,
    messages::{self, MessageQuery},
    runs::{self, ById, EventQuery},
};
use crate::clock;
use crate::service::{
    commands::{message::check_forgettable, runs::find as find_run},
    error::ErrorKind,
    inbox::QualifiedName,
    postgres::messages::Message,
    server::{
        managed_database::{Databases, ManagedDatabase, snapshots},
        web_ui::{
            self, DatabasesPage, ErrorPage, FoundMessage, Frame, HistoryPage, InboxPage,
            MessagePage, OverviewPage, RunPage, UnansweredPage,
        },
    },
};

/// The Content-Security-Policy: the page loads nothing from other sites, and cannot be framed.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// A page's query string. The handler gets parse errors too, so that it can show them as HTML.
type Input<T> = ApiResult<Query<T>>;

#[derive(Deserialize)]
pub(super) struct ByName {
    name: QualifiedName,
}

/// The overview of all databases.
pub(super) async fn databases(Extension(databases): Extension<Databases>) -> ApiResult<Response> {
    let page = DatabasesPage::new(&databases, &snapshots(&databases).await?);
    render(StatusCode::OK, &page)
}

/// The overview of one database and its inboxes.
pub(super) async fn overview(database: Authorized) -> ApiResult<Response> {
    let frame = load_frame(&database).await?;
    render(StatusCode::OK, &OverviewPage { frame: &frame })
}

/// The page that shows one inbox.
pub(super) async fn inbox(database: Authorized, input: Input<ByName>) -> ApiResult<Response> {
    let frame = load_frame(&database).await?;
    let page = inbox_page(&frame, database, input).await;
    render_page_or_error(&frame, page)
}

async fn inbox_page(
    frame: &Frame,
    database: Authorized,
    input: Input<ByName>,
) -> ApiResult<InboxPage<'_>> {
    let Query(ByName { name }) = input?;
    let Json(inbox) = inboxes::read(database, Path(name)).await?;
    Ok(InboxPage { frame, inbox })
}

/// The message search page. An error is shown below the form, so the user can correct the input.
pub(super) async fn message(
    database: Authorized,
    Query(mut query): Query<MessageQuery>,
) -> ApiResult<Response> {
    query.drop_trailing_empty_values();
    let frame = load_frame_for_query(&database).await?;
    let key = query.key();
    // The search below reports an invalid name.
    let inbox = query.inbox().unwrap_or_default();

    let (status, result) = match messages::find_message(database.clone(), Query(query)).await {
        Ok(Json(found)) => (
            StatusCode::OK,
            Ok(group_by_inbox(&database, &key, &found.items).await),
        ),
        Err(error) => (error.status(), Err(error.detail_as_sentence())),
    };
    let page = MessagePage {
        frame: &frame,
        inbox,
        key,
        result,
    };
    render(status, &page)
}

/// Groups the rows of a message by their inbox, and finds out where it cannot be forgotten.
async fn group_by_inbox(
    database: &ManagedDatabase,
    key: &[String],
    rows: &[Message],
) -> Vec<FoundMessage> {
    let mut found = Vec::new();
    for rows in rows.chunk_by(|a, b| a.inbox == b.inbox) {
        let inbox = rows[0].inbox.clone();
        let mut refusal = None;
        if database.may_change {
            let context = database.context_for(Some(inbox.clone()));
            let check = database.execute(check_forgettable(&context, key)).await;
            refusal = check
                .err()
                .filter(|error| error.kind == ErrorKind::InvalidData)
                .map(|error| ApiError::from(error).detail_as_sentence());
        }
        found.push(FoundMessage {
            inbox,
            rows: rows.to_vec(),
            refusal,
        });
    }
    found
}

/// The page that lists the events of one inbox, or of all.
pub(super) async fn history(database: Authorized, input: Input<EventQuery>) -> ApiResult<Response> {
    let frame = load_frame_for_query(&database).await?;
    let page = history_page(&frame, database, input).await;
    render_page_or_error(&frame, page)
}

async fn history_page(
    frame: &Frame,
    database: Authorized,
    input: Input<EventQuery>,
) -> ApiResult<HistoryPage<'_>> {
    let Query(query) = input?;
    let inbox = query.inbox.clone();
    let Json(events) = runs::events(database, Query(query)).await?;
    Ok(HistoryPage {
        frame,
        inbox,
        events: events.items,
        older: events.next_cursor,
    })
}

/// The page that shows one maintenance run.
pub(super) async fn run(database: Authorized, input: Input<ById>) -> ApiResult<Response> {
    let frame = load_frame_for_query(&database).await?;
    let page = run_page(&frame, database, input).await;
    render_page_or_error(&frame, page)
}

async fn run_page(
    frame: &Frame,
    database: Authorized,
    input: Input<ById>,
) -> ApiResult<RunPage<'_>> {
    let Query(ById { id }) = input?;
    let report = database.execute(find_run(&database.context, id)).await?;
    Ok(RunPage { frame, report })
}

/// The page that tells a client why it may not see the one that it has asked for.
pub(super) async fn refusal(database: &ManagedDatabase, error: ApiError) -> ApiResult<Response> {
    let frame = load_frame(database).await?;
    render_page_or_error(&frame, Err::<ErrorPage<'_>, _>(error))
}

/// The page for a request that has reached no other, so that nothing about a database is shown.
pub(super) fn unanswered(path: &str, error: &ApiError) -> ApiResult<Response> {
    let page = UnansweredPage {
        path,
        // A relative address also works behind a proxy that serves inboxd under a path.
        root: format!(
            "./{}",
            "../".repeat(path.matches('/').count().saturating_sub(1))
        ),
        is_refusal: [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&error.status()),
        status: error.status().canonical_reason().unwrap_or_default(),
        text: error.detail_as_sentence(),
    };
    render(error.status(), &page)
}

/// Collects the data that all pages share.
async fn load_frame(database: &ManagedDatabase) -> ApiResult<Frame> {
    let snapshot = database.snapshot().await?;
    Ok(Frame {
        as_of: snapshot.observed_at.unwrap_or_else(clock::now),
        snapshot,
        database: database.context.database.to_string(),
        is_one_of_many: database.name().is_some(),
        may_change: database.may_change,
        refusal: require_token(database)
            .err()
            .map(|error| error.detail_as_sentence()),
    })
}

/// The frame of a page that queries the database itself, and so is newer than the health check.
async fn load_frame_for_query(database: &ManagedDatabase) -> ApiResult<Frame> {
    let mut frame = load_frame(database).await?;
    frame.as_of = clock::now();
    Ok(frame)
}

fn render_page_or_error(frame: &Frame, page: ApiResult<impl Template>) -> ApiResult<Response> {
    match page {
        Ok(page) => render(StatusCode::OK, &page),
        Err(error) => {
            let text = error.detail_as_sentence();
            render(error.status(), &ErrorPage { frame, text })
        }
    }
}

fn render(status: StatusCode, page: &impl Template) -> ApiResult<Response> {
    let html = page
        .render()
        .map_err(|error| ApiError::unavailable(error.to_string()))?;
    let headers = [(header::CONTENT_SECURITY_POLICY, SECURITY_POLICY)];
    Ok((status, headers, Html(html)).into_response())
}

pub(super) async fn style() -> impl IntoResponse {
    let headers = [(header::CONTENT_TYPE, "text/css; charset=utf-8")];
    (headers, web_ui::STYLE)
}

pub(super) async fn script() -> impl IntoResponse {
    let headers = [(header::CONTENT_TYPE, "text/javascript; charset=utf-8")];
    (headers, web_ui::SCRIPT)
}
