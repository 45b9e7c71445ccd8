//! A client for the public HTTP API, used by commands such as `repl pub` and `repl sub`.
//!
//! It knows several servers, and switches to the next one when one fails. Requests are retried until a deadline if they are
//! idempotent. A [`Subscription`] reconnects and resumes without gaps or duplicates. Once a node has served the client, a response
//! that is not a node's, such as a router's 404, counts as a lost connection.

mod batch;
mod certificates;
mod error;
mod failover;
mod retry;
mod server;
pub(crate) mod sse;
mod status_stream;
mod stream;
mod subscription;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::header::AUTHORIZATION;
use reqwest::redirect::Policy;
use reqwest::{Body, Certificate, RequestBuilder, Response, StatusCode};
use serde_json::Value;
use tokio::time::timeout;

pub use reqwest::{Method, header};

pub(crate) use self::batch::Atomic;
use self::batch::Batches;
pub use self::certificates::Certificates;
pub use self::error::ClientError;
use self::retry::{Contact, Retry};
pub use self::server::{Server, ServerError};
pub use self::status_stream::{StatusEvent, StatusStream};
pub(crate) use self::subscription::Step;
pub use self::subscription::{Event, Message, Subscription};
pub use crate::compat::client::*;
use crate::proxy;
// Why a TLS handshake failed.
pub use crate::tls::TlsFault;

/// The largest responses are those to batches: 4 MiB, and the metadata of each message.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a server may be silent: before the head of a response, and within its body. Longer than a node waits before it gives
/// up on a write.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The slowest link that a request allows for: half of 64 kbit/s.
const SLOWEST_BYTES_PER_SECOND: usize = 4_000;

/// Default deadline of a request, including retries.
const DEFAULT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How to connect to a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// At least one.
    pub servers: Vec<Server>,
    pub token: Option<String>,
    /// CA certificates (PEM) to trust in addition to the system's.
    pub authorities: Vec<u8>,
    /// The retry timeout: how long to retry a request, and to try to connect a stream. By default, each server is tried
    /// once until the first connection succeeds; after that, requests are retried for 30 s and streams forever. Waiting
    /// for the publish rate doesn't count against that default.
    pub patience: Option<Duration>,
}

#[derive(Debug)]
pub struct Client {
    http: reqwest::Client,
    token: Option<String>,
    retry_timeout: Option<Duration>,
    on_retry: fn(&ClientError),
    /// The first one is the current server.
    servers: Mutex<Vec<Server>>,
    contact: parking_lot::Mutex<Contact>,
    batches: parking_lot::Mutex<Batches>,
}

/// Whether a request can be repeated without a further effect. If not, it is only retried if it was certainly not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotent {
    /// Idempotent: repeating it has the same effect as sending it once.
    Same,
    /// Not idempotent: repeating it may have a different effect.
    Different,
}

impl Idempotent {
    pub(crate) const YES: Self = Self::Same;
    pub(crate) const NO: Self = Self::Different;
}

impl Client {
    /// Does not connect yet.
    ///
    /// # Errors
    /// [`ClientError::Setup`]: the certificates can't be used.
    pub fn new(options: Options) -> Result<Self, ClientError> {
        let Options { servers, token, authorities: ca_pem, patience: retry_timeout } = options;
        let ca_certificates = Certificate::from_pem_bundle(&ca_pem).map_err(ClientError::Setup)?;
        // A redirect could turn a POST into a GET, whose success would be mistaken for that of the POST.
        let builder = || proxy::client().connect_timeout(CONNECT_TIMEOUT).redirect(Policy::none()).tls_info(true);
        let http = builder().tls_certs_merge(ca_certificates.clone()).build();
        // That fails on a machine without CA certificates, which plain HTTP doesn't need.
        let http = http.or_else(|_| builder().tls_certs_only(ca_certificates).build()).map_err(ClientError::Setup)?;
        Ok(Self {
            http,
            token,
            retry_timeout,
            on_retry: |_| (),
            servers: Mutex::new(servers),
            contact: Contact::None.into(),
            batches: Batches::default().into(),
        })
    }

    /// Sets a function that is called once for each request that is retried for longer than a second.
    #[must_use]
    pub fn with_retry_callback(self, on_retry: fn(&ClientError)) -> Self {
        Self { on_retry, ..self }
    }

    /// Sends a request, with retries until the deadline. `customize` adds headers and a body to it. Returns null if the
    /// response has no body.
    ///
    /// # Errors
    /// The last error.
    pub async fn send(
        &self,
        method: Method,
        route: &str,
        idempotent: Idempotent,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Value, ClientError> {
        let mut retry = Retry::new(self, idempotent);
        loop {
            match retry.attempt(method.clone(), route, &customize).await {
                Ok(json) => {
                    self.had_contact(Contact::Node);
                    return Ok(json);
                }
                Err(error) => retry.pause(error).await?,
            }
        }
    }

    /// As [`Self::send`], to a route that responds with 204. Any other success is not a node's.
    pub(crate) async fn execute(
        &self,
        method: Method,
        route: &str,
        idempotent: Idempotent,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<(), ClientError> {
        let response = self.send(method, route, idempotent, customize).await?;
        if response.is_null() { Ok(()) } else { Err(ClientError::Garbled(self.server())) }
    }

    /// Sends a GET to the current server, without retries.
    ///
    /// # Errors
    /// The server refused the request, or didn't respond in time.
    pub async fn get_once(&self, route: &str) -> Result<Value, ClientError> {
        let response = async { read(self.server(), self.request(Method::GET, route, |request| request).await?).await };
        self.with_deadline(response).await
    }

    /// The limit for one message on a route that publishes, if the current server names one below this size.
    pub(crate) async fn message_bytes_max(&self, route: &str, bytes: usize) -> Option<usize> {
        // This is no message, so nothing is stored.
        let probe = |request: RequestBuilder| {
            request.header(header::CONTENT_TYPE, "application/x-ndjson").body("x".repeat(bytes))
        };
        let body = async { read_body(&self.server(), self.request(Method::POST, route, probe).await?).await };
        let problem: Value = serde_json::from_slice(&self.with_deadline(body).await.ok()?).ok()?;
        problem.get("maxBytes")?.as_u64()?.try_into().ok()
    }

    /// Applies the deadline to a request without retries.
    async fn with_deadline<T>(&self, request: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
        let retry_timeout = self.retry_timeout.unwrap_or(DEFAULT_RETRY_TIMEOUT);
        timeout(retry_timeout, request).await.unwrap_or(Err(ClientError::Timeout(retry_timeout)))
    }

    /// Sends a request to the current server.
    async fn request(
        &self,
        method: Method,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, ClientError> {
        self.request_after(0, method, route, customize).await
    }

    /// As [`Self::request`], after so many attempts have timed out.
    async fn request_after(
        &self,
        timeouts: u32,
        method: Method,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, ClientError> {
        let server = self.server();
        let mut request = self.http.request(method, server.url(route));
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let transport_error = |source| ClientError::unanswered(&server, source);
        let request = customize(request).build().map_err(transport_error)?;
        let wait = response_timeout(request.body().and_then(Body::as_bytes).map_or(0, <[u8]>::len), timeouts);
        let response = timeout(wait, self.http.execute(request)).await.map_err(|_| ClientError::Timeout(wait))?;
        let response = response.map_err(transport_error)?;
        self.had_contact(Contact::Server);
        Ok(response)
    }

    fn contact(&self) -> Contact {
        *self.contact.lock()
    }

    fn had_contact(&self, with: Contact) {
        let mut contact = self.contact.lock();
        *contact = with.max(*contact);
    }

    /// The current server.
    ///
    /// # Panics
    /// There are no servers.
    #[must_use]
    pub fn server(&self) -> Server {
        self.servers().first().expect("at least one").clone()
    }

    /// Adds servers that the cluster advertises, for failover. Ignored if there is a token, which must only be sent to
    /// the configured servers.
    pub fn add_servers(&self, others: impl IntoIterator<Item = Server>) {
        let mut servers = self.servers();
        for server in others.into_iter().filter(|_| self.token.is_none()) {
            if !servers.contains(&server) {
                servers.push(server);
            }
        }
    }

    /// Switches to the next server. Returns how many there are.
    fn next_server(&self) -> usize {
        let mut servers = self.servers();
        servers.rotate_left(1);
        servers.len()
    }

    /// Switches to this server, which may be a new one.
    fn switch_to(&self, server: Server) {
        let mut servers = self.servers();
        servers.retain(|known| *known != server);
        servers.insert(0, server);
    }

    fn servers(&self) -> MutexGuard<'_, Vec<Server>> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How long to wait for the head of a response. A server that hangs looks like a body that is still on its way, so each timeout
/// makes the wait longer, up to what the slowest link needs.
fn response_timeout(body_bytes: usize, timeouts: u32) -> Duration {
    let upload = Duration::from_secs(u64::try_from(body_bytes / SLOWEST_BYTES_PER_SECOND).unwrap_or(u64::MAX));
    SILENCE_MAX.saturating_mul(4_u32.saturating_pow(timeouts)).min(SILENCE_MAX.saturating_add(upload))
}

async fn read(server: Server, response: Response) -> Result<Value, ClientError> {
    let problem = ClientError::of(&response);
    let is_empty = response.status() == StatusCode::NO_CONTENT;
    let body = read_body(&server, response).await?;
    match (problem, serde_json::from_slice(&body)) {
        (Some(problem), json) => Err(problem.with_details(&json.unwrap_or_default())),
        (None, Ok(json)) => Ok(json),
        (None, Err(_)) if is_empty => Ok(Value::Null),
        (None, Err(_)) => Err(ClientError::Garbled(server)),
    }
}

async fn read_body(server: &Server, mut response: Response) -> Result<Vec<u8>, ClientError> {
    let mut body = Vec::new();
    loop {
        let bytes = timeout(SILENCE_MAX, response.chunk()).await.map_err(|_| ClientError::Timeout(SILENCE_MAX))?;
        let Some(bytes) = bytes.map_err(|source| ClientError::unanswered(server, source))? else { return Ok(body) };
        body.extend_from_slice(&bytes);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(ClientError::Garbled(server.clone()));
        }
    }
}
