//! The handlers of the HTML pages. They get their data from the handlers of the JSON API.

use askama::Template;
use axum::{
    Extension, Json,
    http::{StatusCode, header},
    response::{Html, IntoResponse, Response},
};
use serde::Deserialize;

use super::{
    access::Authorized,
    error::{Answer, ApiError},
    extract::{Path, Query},
    inboxes, messages, runs,
};
use crate::service::{
    inbox::QualifiedName,
    server::{
        managed_database::{Databases, ManagedDatabase, snapshots},
        page::{
            self, DatabasesPage, ErrorPage, Frame, HistoryPage, InboxPage, MessagePage,
            OverviewPage, RunPage,
        },
    },
};

/// The Content-Security-Policy: the page loads nothing from other sites, and cannot be framed.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

type View = Answer<Response>;

/// A page's query string. The handler gets parse errors too, so that it can show them as HTML.
type Input<T> = Answer<Query<T>>;

#[derive(Deserialize)]
pub(super) struct ByName {
    name: QualifiedName,
}

#[derive(Deserialize)]
pub(super) struct ById {
    id: i64,
}

pub(super) async fn databases(all: Extension<Databases>) -> View {
    render(StatusCode::OK, &DatabasesPage::new(snapshots(&all).await?))
}

pub(super) async fn overview(database: Authorized) -> View {
    let frame = &frame(&database).await?;
    show(frame, Ok(OverviewPage { frame }))
}

pub(super) async fn inbox(database: Authorized, input: Input<ByName>) -> View {
    let frame = &frame(&database).await?;
    let page = async {
        let Json(inbox) = inboxes::read(database, Path(input?.0.name)).await?;
        Ok(InboxPage { frame, inbox })
    };
    show(frame, page.await)
}

/// The message search page. An error is shown below the form, so the user can correct the input.
pub(super) async fn message(
    database: Authorized,
    Query(mut query): Query<messages::Pairs>,
) -> View {
    // Drop trailing empty values: the form has fields for the longest key of any inbox.
    while query.pop_if(|(_, value)| value.is_empty()).is_some() {}
    let frame = &frame(&database).await?;
    let key = messages::values(&query, "key");
    let inbox = messages::inbox(&query).unwrap_or_default();
    let (status, result) = match messages::find_message(database, Query(query)).await {
        Ok(Json(found)) => (StatusCode::OK, Ok(found.items)),
        Err(error) => (error.status(), Err(error.sentence())),
    };
    render(
        status,
        &MessagePage {
            frame,
            inbox,
            key,
            result,
        },
    )
}

pub(super) async fn history(database: Authorized, input: Input<runs::EventQuery>) -> View {
    let frame = &frame(&database).await?;
    let page = async {
        let filter = input?;
        let inbox = filter.0.inbox.clone();
        let Json(found) = runs::events(database, filter).await?;
        Ok(HistoryPage {
            frame,
            inbox,
            events: found.items,
            older: found.next_cursor,
        })
    };
    show(frame, page.await)
}

pub(super) async fn run(database: Authorized, input: Input<ById>) -> View {
    let frame = &frame(&database).await?;
    let page = async {
        let Json(run) = runs::read_run(database, Path(input?.0.id)).await?;
        Ok(RunPage { frame, run })
    };
    show(frame, page.await)
}

async fn frame(database: &ManagedDatabase) -> Answer<Frame> {
    Ok(Frame {
        snapshot: database.snapshot().await?,
        database: database.context.database.to_string(),
        is_one_of_many: database.name().is_some(),
    })
}

fn show(frame: &Frame, page: Answer<impl Template>) -> View {
    match page {
        Ok(page) => render(StatusCode::OK, &page),
        Err(error) => {
            let text = error.sentence();
            render(error.status(), &ErrorPage { frame, text })
        }
    }
}

fn render(status: StatusCode, page: &impl Template) -> View {
    let html = page
        .render()
        .map_err(|error| ApiError::unavailable(error.to_string()))?;
    let headers = [(header::CONTENT_SECURITY_POLICY, SECURITY_POLICY)];
    Ok((status, headers, Html(html)).into_response())
}

pub(super) async fn style() -> impl IntoResponse {
    let headers = [(header::CONTENT_TYPE, "text/css; charset=utf-8")];
    (headers, page::STYLE)
}

pub(super) async fn script() -> impl IntoResponse {
    let headers = [(header::CONTENT_TYPE, "text/javascript; charset=utf-8")];
    (headers, page::SCRIPT)
}
