//! A receiver of the webhook, which records every request and responds as a test tells it to.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use parking_lot::Mutex;
use serde_json::Value;
use sha2::Sha256;
use tempfile::TempDir;
use tokio::time::sleep;

use super::{serve, wait_until};

/// An HTTP server that stands in for the application's webhook endpoint.
pub(crate) struct Receiver {
    pub(crate) url: String,
    pub(crate) secret_file: String,
    state: Arc<Mutex<State>>,
    /// Requests wait while this is locked.
    gate: Arc<tokio::sync::Mutex<()>>,
    _dir: TempDir,
}

#[derive(Debug)]
pub(crate) struct WebhookRequest {
    /// The sender's address, which tells one leader's requests from another's.
    pub(crate) connection: SocketAddr,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Value,
    /// The length of the body as it was sent.
    pub(crate) bytes: usize,
    /// The CRC-32 of the body as it was sent.
    pub(crate) checksum: u32,
    pub(crate) at: Instant,
    /// Whether the request has exactly one signature, and that is the right one for [`Receiver::SECRET`].
    pub(crate) is_signed: bool,
    pub(crate) is_acknowledged: bool,
}

type Respond = Box<dyn FnMut(&WebhookRequest) -> u16 + Send>;

#[derive(Default)]
struct State {
    arrivals: usize,
    /// Chooses the status of each response. The default is 204.
    respond: Option<Respond>,
    latency: Option<Duration>,
    requests: Vec<Arc<WebhookRequest>>,
}

impl Receiver {
    /// The signing key, in Base64.
    pub(crate) const SECRET: &str = "c2VjcmV0LW9mLXR3ZW50eS1mb3VyLWJ5dGVz";

    /// A secret in the query of the URL.
    pub(crate) const PASSWORD: &str = "password-in-the-url";

    /// The `Retry-After` header of a 429 response.
    pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(4);

    /// Listens on loopback. The secret file has a byte order mark and CRLF, as if a Windows editor had saved it.
    pub(crate) async fn start() -> Self {
        let receiver = Self::listen("127.0.0.1").await;
        fs::write(&receiver.secret_file, format!("\u{feff}whsec_{}\r\n", Self::SECRET)).expect("written");
        receiver
    }

    pub(crate) async fn listen(host: &str) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let gate = Arc::<tokio::sync::Mutex<()>>::default();
        let shared = Arc::clone(&state);
        let shared_gate = Arc::clone(&gate);

        let router = Router::new().fallback(async move |ConnectInfo(connection), headers: HeaderMap, body: String| {
            shared.lock().arrivals += 1;
            drop(shared_gate.lock().await);

            let status = shared.lock().record(WebhookRequest::new(connection, headers, &body));
            let latency = shared.lock().latency;
            if let Some(latency) = latency {
                sleep(latency).await;
            }

            let retry_after = if status == StatusCode::TOO_MANY_REQUESTS { Self::RETRY_AFTER.as_secs() } else { 0 };
            (status, [("location", "/elsewhere".to_owned()), ("retry-after", retry_after.to_string())])
        });
        let url = format!("http://{}/hook?key={}", serve(host, router).await, Self::PASSWORD);

        let dir = tempfile::tempdir().expect("a directory");
        let secret_file = dir.path().join("secret").display().to_string();
        fs::write(&secret_file, format!("whsec_{}", Self::SECRET)).expect("written");

        Self { url, secret_file, state, gate, _dir: dir }
    }

    /// The arguments that make a node post the messages of `orders:*` to this receiver.
    pub(crate) fn arguments(&self) -> [&str; 6] {
        ["--webhook-url", &self.url, "--webhook-match", "orders:*", "--webhook-secret-file", &self.secret_file]
    }

    /// From now on, `respond` chooses the status of each request.
    pub(crate) fn respond_with(&self, respond: impl FnMut(&WebhookRequest) -> u16 + Send + 'static) {
        self.state.lock().respond = Some(Box::new(respond));
    }

    /// Like [`Self::respond_with`], for a status that depends only on the body.
    pub(crate) fn answer_with(&self, status: fn(&Value) -> u16) {
        self.respond_with(move |request| status(&request.body));
    }

    /// Delays each response, after its request has been recorded.
    pub(crate) fn set_latency(&self, latency: Duration) {
        self.state.lock().latency = Some(latency);
    }

    /// Holds back all responses until the result is dropped.
    pub(crate) async fn pause(&self) -> impl Drop {
        self.gate.lock().await
    }

    /// The number of requests so far, including those that [`Self::pause`] holds back.
    pub(crate) fn arrivals(&self) -> usize {
        self.state.lock().arrivals
    }

    /// The requests that have been given a status, oldest first.
    pub(crate) fn requests(&self) -> Vec<Arc<WebhookRequest>> {
        self.state.lock().requests.clone()
    }

    pub(crate) async fn wait_for_refused(&self, count: usize) -> Vec<Arc<WebhookRequest>> {
        wait_until("requests are refused", async || {
            let refused: Vec<_> = self.requests().into_iter().filter(|request| !request.is_acknowledged).collect();
            (refused.len() >= count).then_some(refused)
        })
        .await
    }

    /// Waits until a request with a matching body has been refused.
    pub(crate) async fn wait_until_refused(&self, matches: fn(&Value) -> bool) {
        let is_refused_match = |request: &Arc<WebhookRequest>| !request.is_acknowledged && matches(&request.body);
        wait_until("a request is refused", async || self.requests().iter().any(is_refused_match).then_some(())).await;
    }

    /// Waits for the value `last`, and returns all acknowledged values. A gap appears as the list of its topics.
    pub(crate) async fn wait_for(&self, last: u64) -> Vec<Value> {
        let has_last = |request: &Arc<WebhookRequest>| {
            request.is_acknowledged
                && request.body["messages"].as_array().unwrap().iter().any(|message| message["value"] == last)
        };
        let has_arrived = async || self.requests().iter().any(has_last).then_some(());
        wait_until(&format!("the receiver has {last}"), has_arrived).await;

        let mut values = Vec::new();
        for body in self.requests().iter().filter(|request| request.is_acknowledged).map(|request| &request.body) {
            values.extend(body.pointer("/gap/topics").cloned());
            values.extend(body["messages"].as_array().unwrap().iter().map(|message| message["value"].clone()));
        }
        values
    }
}

impl State {
    fn record(&mut self, request: WebhookRequest) -> StatusCode {
        let status = self.respond.as_mut().map_or(204, |respond| respond(&request));
        let status = StatusCode::from_u16(status).expect("a status");
        self.requests.push(Arc::new(WebhookRequest { is_acknowledged: status.is_success(), ..request }));
        status
    }
}

impl WebhookRequest {
    fn new(connection: SocketAddr, headers: HeaderMap, body: &str) -> Self {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let key = Hmac::<Sha256>::new_from_slice(&STANDARD.decode(Receiver::SECRET).expect("Base64")).expect("a key");
        let signature = key.chain_update(format!("{}.{}.{body}", header("webhook-id"), header("webhook-timestamp")));
        let expected = format!("v1,{}", STANDARD.encode(signature.finalize().into_bytes()));
        let is_signed = header("webhook-signature") == expected;

        Self {
            connection,
            headers,
            body: serde_json::from_str(body).expect("JSON"),
            bytes: body.len(),
            checksum: crc32fast::hash(body.as_bytes()),
            at: Instant::now(),
            is_signed,
            is_acknowledged: false,
        }
    }
}
