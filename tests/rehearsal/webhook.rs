//! The channel of the people on call: it receives the posts of the service's webhook.

use std::sync::{Arc, Mutex};

use axum::{Json, Router, routing::post};
use serde_json::Value;
use tokio::net::TcpListener;

use crate::support::eventually;

pub(crate) struct Webhook {
    pub(crate) url: String,
    posts: Arc<Mutex<Vec<Value>>>,
}

impl Webhook {
    pub(crate) async fn start() -> Self {
        let posts = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&posts);
        let receive = async move |Json(post): Json<Value>| received.lock().unwrap().push(post);
        let router = Router::new().route("/", post(receive));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
        Self { url, posts }
    }

    /// Waits until the latest post has this health status, and returns the post.
    pub(crate) async fn wait_for(&self, status: &str) -> Value {
        eventually(&format!("{status:?} at the webhook"), async || {
            let latest = self.posts.lock().unwrap().last().cloned();
            latest.filter(|post| post["status"] == status)
        })
        .await
    }

    /// Returns the texts of the posts since the last call.
    pub(crate) fn take_posts(&self) -> Vec<String> {
        let posts = std::mem::take(&mut *self.posts.lock().unwrap());
        posts.iter().map(|post| post["text"].to_string()).collect()
    }
}
