//! Posts each change of the verdict as JSON. Chat services such as Slack show the `text` as it is.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use secrecy::{ExposeSecret, SecretString};
use serde::Serialize;

use super::observer::Snapshots;
use crate::health::{Problem, Snapshot, Status};

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRIES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(2))
    .with_max_times(4);

#[derive(Serialize)]
struct Message<'a> {
    text: String,
    status: Status,
    problems: &'a [Problem],
}

/// Posts until the shutdown. While the receiver is down, only the latest change is kept.
pub(super) async fn run(
    url: SecretString,
    database_name: String,
    mut snapshots: Snapshots,
) -> anyhow::Result<()> {
    // An error means that a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder().timeout(TIMEOUT).build()?;
    // A start with a healthy database is not posted.
    let mut posted = Status::Healthy.to_string();
    while let Some(snapshot) = snapshots.next().await {
        let text = text(&snapshot);
        if text != posted {
            let message = Message {
                text: format!("inboxd, {database_name}: {text}"),
                status: snapshot.status,
                problems: &snapshot.problems,
            };
            if post(&client, &url, &message).await {
                posted = text;
            }
        }
    }
    Ok(())
}

/// Returns whether the receiver has accepted the message. If not, the next snapshot leads to
/// another attempt.
async fn post(client: &reqwest::Client, url: &SecretString, message: &Message<'_>) -> bool {
    let send = || async {
        client
            .post(url.expose_secret())
            .json(message)
            .send()
            .await?
            .error_for_status()
    };
    let Err(error) = send.retry(RETRIES).await else {
        return true;
    };
    tracing::warn!(error = %error.without_url(), "could not post to the webhook");
    false
}

/// The verdict in a line for each problem.
fn text(snapshot: &Snapshot) -> String {
    let titles = snapshot
        .problems
        .iter()
        .map(|problem| format!("\n• {}", problem.title));
    snapshot.status.to_string() + &titles.collect::<String>()
}
