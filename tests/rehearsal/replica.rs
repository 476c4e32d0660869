//! One replica of the service, as the image starts it, and the ways in which people look at it.

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde_json::Value;
use tokio::{process::Command, time::timeout};

use crate::support::{Clock, PATIENCE, Program, Service, eventually, succeeded};

pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// The time from the end of a health check to the start of the next.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const BROWSER_FLAGS: &str = "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run
    --disable-background-networking --disable-component-update --disable-sync --dump-dom";

pub(crate) struct Replica(Service);

/// The command line of deploy/Dockerfile. The chart has the same for named databases.
pub(crate) fn arguments_of_the_image() -> Vec<&'static str> {
    let mut lines = include_str!("../../deploy/Dockerfile").lines();
    let arguments = lines.find_map(|line| line.strip_prefix("CMD ")).unwrap();
    serde_json::from_str(arguments).unwrap()
}

impl Replica {
    /// Starts the service, and waits until it is ready.
    pub(crate) async fn start(program: Program) -> Self {
        let service = program.start();
        eventually("a ready replica", async || {
            let response = service.request("GET", "/readyz").send().await.ok()?;
            response.status().is_success().then_some(())
        })
        .await;
        Self(service)
    }

    pub(crate) async fn stop(mut self) {
        self.0.signal("TERM");
        assert!(self.0.ended().await.success(), "{}", self.log());
    }

    pub(crate) fn log(&self) -> String {
        self.0.log()
    }

    /// An answer of the API, such as that for `status`.
    pub(crate) async fn get(&self, resource: &str) -> Value {
        let path = format!("/databases/shop/v1/{resource}");
        let request = self.0.request("GET", &path).bearer_auth(TOKEN);
        let response = request.send().await.unwrap().error_for_status().unwrap();
        response.json().await.unwrap()
    }

    /// Waits for a health check that began after `instant`, and returns its status.
    pub(crate) async fn status_after(&self, instant: DateTime<Utc>) -> Value {
        eventually("the next health check", async || {
            let status = self.get("status").await;
            (observed_at(&status)? > instant).then_some(status)
        })
        .await
    }

    pub(crate) async fn wait_for_metric(&self, series: &str) {
        eventually(series, async || {
            let metrics = self.0.send("GET", "/metrics").await.text().await.unwrap();
            metrics.lines().any(|line| line == series).then_some(())
        })
        .await;
    }

    /// The web UI as Chromium shows it. The browser sends the password of the address only if it
    /// has understood the service's challenge, just as it would open its dialog.
    pub(crate) async fn open_web_ui_in_browser(&self) -> String {
        let address = self.0.url.replace("//", &format!("//operator:{TOKEN}@"));
        let profile = tempfile::tempdir().unwrap();
        let browser = Command::new("chromium")
            .args(BROWSER_FLAGS.split_whitespace())
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg(format!("{address}/databases/shop/"))
            .kill_on_drop(true)
            .output();
        let output = timeout(3 * PATIENCE, browser).await;
        succeeded(output.expect("the browser ends").unwrap())
    }

    /// Suspends the process between two health checks, after one that began later than `instant`.
    pub(crate) async fn freeze_after(&self, instant: DateTime<Utc>, clock: &Clock) {
        eventually("the time between two health checks", async || {
            let checked = observed_at(&self.get("status").await)?;
            let is_resting = || checked > instant && clock.now() < checked + CHECK_INTERVAL;
            if !is_resting() {
                return None;
            }

            self.0.signal("STOP");
            if is_resting() {
                return Some(());
            }
            self.thaw();
            None
        })
        .await;
    }

    pub(crate) fn thaw(&self) {
        self.0.signal("CONT");
    }
}

fn observed_at(status: &Value) -> Option<DateTime<Utc>> {
    status["observed_at"].as_str()?.parse().ok()
}
