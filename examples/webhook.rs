//! An HTTP server that receives a payment provider's webhooks, and records each payment exactly
//! once.
//!
//! The inbox is an ordinary table that belongs to the application. Its message key consists of two
//! text columns:
//!
//! ```sql
//! create table webhooks (provider text, event_id text, primary key (provider, event_id));
//! ```
//!
//! ```sh
//! DATABASE_URL=postgres://… cargo run --example webhook
//! ```
//!
//! This example does not authenticate requests. Before you expose it to a network, add code that
//! verifies your provider's signature.

use std::{env, time::Duration};

use anyhow::Context;
use axum::{Json, Router, extract::State, http::StatusCode, routing::post};
use inboxd::consumer::{Disposition, Inbox, Message, MessageId};
use serde::Deserialize;
use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::signal::unix::{SignalKind, signal};

/// A provider does not wait for the default limit of one minute before it repeats its request.
const TIME_LIMIT: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
struct Payment {
    event_id: String,
    customer: String,
    cents: i64,
}

async fn receive(
    State((inbox, pool)): State<(Inbox, PgPool)>,
    Json(payment): Json<Payment>,
) -> StatusCode {
    let Ok(id) = MessageId::new(&payment.event_id) else {
        return StatusCode::UNPROCESSABLE_ENTITY;
    };
    let message = Message::from(id).with("provider", "acme");
    let processing = inbox.process(&pool, &message, async |mut transaction| {
        sqlx::query("insert into payments (customer, cents) values ($1, $2)")
            .bind(&payment.customer)
            .bind(payment.cents)
            .execute(&mut *transaction)
            .await
    });
    // A duplicate is a success too. The provider repeats a request until it gets one.
    let Err(error) = processing.await else {
        return StatusCode::NO_CONTENT;
    };
    tracing::warn!(payment.event_id, %error, "a payment was not booked");
    match error.disposition() {
        Disposition::Reject => StatusCode::UNPROCESSABLE_ENTITY,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let pool = PgPoolOptions::new()
        .acquire_timeout(Duration::from_secs(5))
        .connect_lazy(&env::var("DATABASE_URL").context("DATABASE_URL")?)?;

    let inbox = Inbox::new("webhooks")?
        .with_id_column("event_id")
        .with_timeout(TIME_LIMIT);
    let router = Router::new()
        .route("/payments", post(receive))
        .with_state((inbox, pool));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:3000").await?;
    axum::serve(listener, router)
        .with_graceful_shutdown(shutdown)
        .await?;
    Ok(())
}
