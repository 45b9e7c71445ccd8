//! `--auth-url`: signing in with the session of an application.

mod browser_streams;
mod guests;
mod polls;
mod refresh;
mod sessions;

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::response::AppendHeaders;
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};

use crate::support::cluster::{Cluster, Response, serve};

/// A node, and an application whose sessions are the names of its users.
struct Site {
    cluster: Cluster,
    application: Arc<Mutex<Application>>,
}

#[derive(Default)]
struct Application {
    requests: Vec<HeaderMap>,
    /// Overrides the response to every request. With status 408 it never responds.
    forced: Option<(u16, String)>,
    /// Of every response.
    headers: Vec<(&'static str, &'static str)>,
    /// Responses wait while it is locked for writing.
    gate: Arc<RwLock<()>>,
}

impl Application {
    fn respond(&mut self, headers: HeaderMap) -> (u16, String) {
        let text = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let user = ["x-api-key", "authorization", "cookie"].into_iter().find_map(text).unwrap_or_default();
        let user = user.rsplit(['=', ' ']).next().unwrap_or_default();
        self.requests.push(headers);
        let exp = jiff::Timestamp::now().as_second() + if user == "brief" { 4 } else { 600 };
        let claims = json!({ "sub": user, "exp": exp, "repl": { "subscribe": ["user:{sub}"], "publish": ["user:{sub}"], "admin": user == "root" } });
        self.forced.clone().unwrap_or(if user == "nobody" { (401, String::new()) } else { (200, claims.to_string()) })
    }
}

impl Site {
    async fn start() -> Self {
        Self::with(&[]).await
    }

    async fn with(arguments: &[&str]) -> Self {
        let application = Arc::<Mutex<Application>>::default();
        let shared = Arc::clone(&application);
        let router = Router::new().fallback(async move |headers: HeaderMap| {
            let (status, body) = shared.lock().respond(headers);
            if status == 408 {
                std::future::pending::<()>().await;
            }
            let gate = Arc::clone(&shared.lock().gate);
            drop(gate.read().await);
            let headers = AppendHeaders(shared.lock().headers.clone());
            (StatusCode::from_u16(status).unwrap(), [("location", "/login")], headers, body)
        });
        let url = format!("http://{}/auth", serve("127.0.0.1", router).await);
        let auth = ["--auth-url", &url, "--auth-header", "X-Api-Key", "--cors-origin", "https://app.example"];
        let mut cluster =
            Cluster::without_nodes(&[&["--auto-create", "--anonymous-subscribe", "public"], arguments, &auth].concat());
        cluster.add(&[]).await;
        Self { cluster, application }
    }

    async fn send(&self, method: Method, path: &str, headers: &[(&str, &str)]) -> Response {
        let client = &self.cluster.client;
        let mut request = client.request(method.clone(), &format!("{}{path}", self.cluster.url(0)));
        if method == Method::POST {
            request =
                request.json(&if path == "/revocations" { json!({ "subject": "ada" }) } else { json!({ "value": 1 }) });
        }
        for (name, value) in headers {
            // A cookie need not be ASCII.
            request = request.header(*name, value.as_bytes());
        }
        client.send(request).await
    }

    /// Publishes to Ada's topic from a page of the application. Returns the status.
    async fn publish(&self, cookie: &str) -> u16 {
        self.send(Method::POST, "/topics/user:ada", &[("cookie", cookie), ("origin", "https://app.example")])
            .await
            .status
    }

    /// Delays all responses until the result is dropped.
    async fn hold_responses(&self) -> OwnedRwLockWriteGuard<()> {
        let gate = Arc::clone(&self.application.lock().gate);
        gate.write_owned().await
    }

    fn calls(&self) -> usize {
        self.application.lock().requests.len()
    }

    fn force_response(&self, response: Option<(u16, &str)>) {
        self.application.lock().forced = response.map(|(status, body)| (status, body.to_owned()));
    }
}
