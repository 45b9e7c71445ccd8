//! An HTTP client for the API of the nodes, independent of the program's own client.

use std::time::Duration;

use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap};
use reqwest::{Method, RequestBuilder, StatusCode};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::interval;

use super::wait::{POLL_INTERVAL, wait_until, with_timeout};

/// The timeout of one request. Only a suspended node takes longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(crate) struct Client {
    http: reqwest::Client,
}

/// A response whose body has been read.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) media_type: String,
    pub(crate) text: String,
}

impl Response {
    pub(crate) fn new(status: StatusCode, headers: &HeaderMap, text: String) -> Self {
        let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        Self { status: status.as_u16(), media_type: media_type.unwrap_or_default().to_owned(), text }
    }

    /// Returns the value of a metric, if this is a response of `/metrics`.
    pub(crate) fn metric(&self, name: &str) -> Option<u64> {
        self.text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{self:?}: {error}"))
    }

    /// The `code` of an error response (RFC 9457 problem details). `None` for other responses.
    pub(crate) fn code(&self) -> Option<String> {
        if self.media_type != "application/problem+json" {
            return None;
        }

        let problem: Value = serde_json::from_str(&self.text).ok()?;
        problem["code"].as_str().map(str::to_owned)
    }

    /// Asserts that the response has this status.
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{self:?}");
        self
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Message {
    pub(crate) id: String,
    pub(crate) topic: String,
    /// The message's number within its topic.
    pub(crate) seq: u64,
    pub(crate) value: Value,
    pub(crate) created_at: String,
}

/// A node's view of the cluster (`GET /cluster`).
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ClusterView {
    pub(crate) cluster: String,
    pub(crate) leader: Option<u64>,
    pub(crate) nodes: Vec<Member>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) role: String,
    #[serde(default)]
    pub(crate) ephemeral: bool,
    pub(crate) state: String,
    #[serde(rename = "silentMs")]
    pub(crate) last_contact_ms: Option<u64>,
    pub(crate) lag: Option<u64>,
    pub(crate) cores: u32,
    pub(crate) connections: u64,
    pub(crate) client_url: String,
    /// The node's peer address, which only operators see.
    #[serde(default)]
    pub(crate) peer_addr: String,
}

/// Raises this process's limit on open files to its maximum. Some tests open over a thousand connections, and all tests
/// share one process.
fn raise_open_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("up to the hard limit");
}

impl ClusterView {
    /// The ids of the members that match, in ascending order.
    pub(crate) fn ids(&self, matches: impl Fn(&Member) -> bool) -> Vec<u64> {
        let mut ids: Vec<u64> = self.nodes.iter().filter(|member| matches(member)).map(|member| member.id).collect();
        ids.sort_unstable();
        ids
    }

    pub(crate) fn voters(&self) -> usize {
        self.nodes.iter().filter(|member| member.role != "learner").count()
    }
}

impl Client {
    pub(crate) fn new() -> Self {
        Self::with(None, None)
    }

    /// Creates a client that trusts only the given certificate authority (PEM), and sends `token` with every request.
    pub(crate) fn with(authority: Option<&str>, token: Option<&str>) -> Self {
        raise_open_file_limit();

        let mut http = reqwest::Client::builder().no_proxy().connect_timeout(REQUEST_TIMEOUT);
        if let Some(pem) = authority {
            http = http.tls_certs_only([reqwest::Certificate::from_pem(pem.as_bytes()).expect("a certificate")]);
        }

        let header = token.map(|token| (AUTHORIZATION, format!("Bearer {token}").parse().expect("a header")));
        Self { http: http.default_headers(header.into_iter().collect()).build().expect("a client") }
    }

    pub(crate) fn request(&self, method: Method, url: &str) -> RequestBuilder {
        self.http.request(method, url)
    }

    /// Sends a request once, and reads the response.
    ///
    /// # Errors
    /// The connection failed or broke. The request may have taken effect.
    pub(crate) async fn try_send(&self, request: RequestBuilder) -> Result<Response, reqwest::Error> {
        let response = request.timeout(REQUEST_TIMEOUT).send().await?;
        let status = response.status();
        let headers = response.headers().clone();
        Ok(Response::new(status, &headers, response.text().await?))
    }

    pub(crate) async fn send(&self, request: RequestBuilder) -> Response {
        self.try_send(request).await.expect("a response")
    }

    pub(crate) async fn get(&self, node: &str, path: &str) -> Response {
        self.send(self.request(Method::GET, &format!("{node}{path}"))).await
    }

    pub(crate) async fn post(&self, node: &str, path: &str, body: &Value) -> Response {
        self.send(self.request(Method::POST, &format!("{node}{path}")).json(body)).await
    }

    /// Tries once to create a topic.
    pub(crate) async fn create(&self, node: &str, topic: &str) -> Response {
        self.post(node, "/topics", &json!({ "name": topic })).await
    }

    /// Creates a topic unless it exists, and retries until that is certain.
    pub(crate) async fn ensure_topic(&self, node: &str, topic: &str) {
        self.ensure_topic_with(node, &json!({ "name": topic })).await;
    }

    /// Like [`Self::ensure_topic`], but limits the number of messages that the topic retains.
    pub(crate) async fn ensure_topic_with_retention(&self, node: &str, topic: &str, max_messages: u64) {
        self.ensure_topic_with(node, &json!({ "name": topic, "retention": { "maxMessages": max_messages } })).await;
    }

    /// Like [`Self::ensure_topic`], but takes the whole body of the request.
    pub(crate) async fn ensure_topic_with(&self, node: &str, topic: &Value) {
        let response = self.send_with_retries(self.request(Method::POST, &format!("{node}/topics")).json(topic)).await;
        assert!(matches!(response.status, 200 | 201), "{response:?}");
    }

    /// Publishes a message exactly once, with as many retries as that takes. Returns it as stored.
    pub(crate) fn publish(&self, node: &str, topic: &str, value: Value) -> impl Future<Output = Message> + use<> {
        let client = self.clone();
        let node = node.to_owned();
        let topic = topic.to_owned();
        let key = format!("{:032x}", fastrand::u128(..));

        async move {
            let request = client.publish_request(&node, &topic, &value).header("Idempotency-Key", &key);
            let response = client.send_with_retries(request).await;
            assert!(matches!(response.status, 200 | 201), "{response:?}");
            serde_json::from_value(response.json()).expect("a message")
        }
    }

    /// Sends an idempotent request, and retries it after a timeout or a status of 503 or 504.
    pub(crate) async fn send_with_retries(&self, request: RequestBuilder) -> Response {
        let mut attempts = interval(POLL_INTERVAL);
        let response = async {
            loop {
                attempts.tick().await;
                match self.try_send(request.try_clone().expect("its body is in memory")).await {
                    Ok(response) if !matches!(response.status, 503 | 504) => return response,
                    Ok(_) => {}
                    Err(error) => assert!(error.is_timeout(), "no response: {error:?}"),
                }
            }
        };
        with_timeout("a status other than 503 or 504", response).await
    }

    /// Requests a stream until it gets an error status. A node that can't yet tell whether to allow the stream returns
    /// 200 and closes it.
    pub(crate) async fn wait_until_refused(&self, node: &str, path: &str) -> Response {
        let what = format!("{node} refuses {path}");
        wait_until(&what, async || Some(self.get(node, path).await).filter(|response| response.status != 200)).await
    }

    /// Publishes values one by one.
    pub(crate) async fn publish_all(
        &self,
        node: &str,
        topic: &str,
        values: impl IntoIterator<Item = u64>,
    ) -> Vec<Message> {
        let mut messages = Vec::new();
        for value in values {
            messages.push(self.publish(node, topic, value.into()).await);
        }
        messages
    }

    /// Builds a publish request, for the caller to send.
    pub(crate) fn publish_request(&self, node: &str, topic: &str, value: &Value) -> RequestBuilder {
        self.request(Method::POST, &format!("{node}/topics/{topic}")).json(&json!({ "value": value }))
    }

    /// Reads all messages of a topic from a node. Returns `None` if the node has no such topic, or can't respond now.
    pub(crate) async fn messages(&self, node: &str, topic: &str) -> Option<Vec<Message>> {
        self.history(node, topic).await
    }

    /// Like [`Self::messages`], but deserializes each message as `T`.
    pub(crate) async fn history<T: DeserializeOwned>(&self, node: &str, topic: &str) -> Option<Vec<T>> {
        #[derive(Deserialize)]
        struct Page<T> {
            messages: Vec<T>,
            next: Option<String>,
        }

        let mut messages = Vec::new();
        let mut after = String::new();
        loop {
            let url = format!("{node}/topics/{topic}/messages?limit=1000{after}");
            let response = self.try_send(self.request(Method::GET, &url)).await.ok()?;
            if response.status != 200 {
                return None;
            }

            let page: Page<T> = serde_json::from_str(&response.text).ok()?;
            messages.extend(page.messages);
            match page.next {
                Some(next) => after = format!("&after={next}"),
                None => return Some(messages),
            }
        }
    }

    /// Waits until a node stores exactly these messages of a topic.
    pub(crate) async fn wait_until_stored(&self, node: &str, topic: &str, expected: &[Message]) {
        let what = format!("{node} stores {} messages of {topic}", expected.len());
        wait_until(&what, async || self.messages(node, topic).await.filter(|messages| messages == expected)).await;
    }

    /// Fetches a node's view of the cluster. Returns `None` if the node doesn't respond.
    pub(crate) async fn view(&self, node: &str) -> Option<ClusterView> {
        let response = self.try_send(self.request(Method::GET, &format!("{node}/cluster"))).await.ok()?;
        serde_json::from_str(&response.text).ok()
    }

    /// Waits until a condition holds for a node's view of the cluster.
    pub(crate) async fn wait_for_view(
        &self,
        node: &str,
        what: &str,
        matches: impl Fn(&ClusterView) -> bool,
    ) -> ClusterView {
        wait_until(what, async || self.view(node).await.filter(&matches)).await
    }

    /// Waits until a node reports a leader other than the one with the id `old`.
    pub(crate) async fn wait_for_new_leader(&self, node: &str, old: u64) {
        self.wait_for_view(node, "another leader", |view| view.leader.is_some_and(|leader| leader != old)).await;
    }

    /// Fetches the value of a metric. Returns `None` if the node doesn't report it.
    pub(crate) async fn metric(&self, node: &str, name: &str) -> Option<u64> {
        self.try_send(self.request(Method::GET, &format!("{node}/metrics"))).await.ok()?.metric(name)
    }

    /// Waits until `/readyz` responds with this status.
    pub(crate) async fn wait_for_readyz(&self, node: &str, status: u16) -> Response {
        let request = || self.request(Method::GET, &format!("{node}/readyz"));
        let what = format!("{node} returns {status} for /readyz");
        wait_until(&what, async || self.try_send(request()).await.ok().filter(|response| response.status == status))
            .await
    }
}
