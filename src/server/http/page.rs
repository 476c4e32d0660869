//! The views of the page, with their style and script. They read what the API returns.

use askama::Template;
use axum::{
    Json,
    extract::State,
    http::{StatusCode, header},
    response::{Html, IntoResponse, Response},
};
use serde::Deserialize;

use super::{
    Api, ApiError, events,
    extract::{Path, Query},
    inboxes, maintenance, messages,
};
use crate::{
    inbox::QualifiedName,
    server::page::{
        self, ErrorPage, Frame, HistoryPage, InboxPage, MessagePage, OverviewPage, RunPage,
    },
};

/// Nothing is loaded from elsewhere, and no other site can frame the page.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

type View = Result<Response, ApiError>;

#[derive(Deserialize)]
pub(super) struct ByName {
    name: QualifiedName,
}

#[derive(Deserialize)]
pub(super) struct ById {
    id: i64,
}

pub(super) async fn overview(api: State<Api>) -> View {
    let frame = &frame(&api).await?;
    show(frame, Ok(OverviewPage { frame }))
}

pub(super) async fn inbox(api: State<Api>, Query(ByName { name }): Query<ByName>) -> View {
    let frame = &frame(&api).await?;
    let found = inboxes::read(api, Path(name)).await;
    show(frame, found.map(|Json(inbox)| InboxPage { frame, inbox }))
}

pub(super) async fn message(api: State<Api>, Query(mut query): Query<messages::Pairs>) -> View {
    // The form has as many fields as the longest key, so a shorter key leaves some empty.
    while query.pop_if(|(_, value)| value.is_empty()).is_some() {}
    let (frame, search) = (&frame(&api).await?, messages::search(&query)?);
    let found = messages::find_message(api, Query(query)).await;
    let result = found
        .map(|Json(found)| found.items)
        .map_err(|error| error.sentence());
    let page = MessagePage {
        frame,
        search,
        result,
    };
    show(frame, Ok(page))
}

pub(super) async fn history(api: State<Api>, filter: Query<events::Filter>) -> View {
    let (frame, inbox) = (&frame(&api).await?, filter.0.inbox.clone());
    let page = events::events(api, filter)
        .await
        .map(|Json(found)| HistoryPage {
            frame,
            inbox,
            events: found.items,
            older: found.next_cursor,
        });
    show(frame, page)
}

pub(super) async fn run(api: State<Api>, Query(ById { id }): Query<ById>) -> View {
    let frame = &frame(&api).await?;
    let found = maintenance::read_run(api, Path(id)).await;
    show(frame, found.map(|Json(run)| RunPage { frame, run }))
}

async fn frame(api: &Api) -> Result<Frame, ApiError> {
    Ok(Frame {
        snapshot: api.snapshot().await?,
        database: api.database.to_string(),
    })
}

fn show(frame: &Frame, view: Result<impl Template, ApiError>) -> View {
    let (status, html) = match view {
        Ok(view) => (StatusCode::OK, view.render()),
        Err(error) => {
            let text = error.sentence();
            (error.status(), ErrorPage { frame, text }.render())
        }
    };
    let html = html.map_err(|error| ApiError::unavailable(error.to_string()))?;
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
