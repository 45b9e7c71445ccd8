//! A client for the public HTTP API, used by commands such as `repl pub` and `repl sub`.
//!
//! It knows several servers, and switches to the next one when one fails. Requests are retried until a deadline if they are
//! idempotent. A [`Subscription`] reconnects and resumes without gaps or duplicates. The module `policy` decides what
//! follows each failure.

mod attempts;
mod batch;
mod certificates;
mod error;
mod failover;
mod policy;
mod response;
mod retry;
mod server;
pub(crate) mod sse;
mod start;
mod status_stream;
mod stream;
mod subscription;
mod tail_limit;

use std::time::Duration;

use parking_lot::Mutex;
use reqwest::redirect::Policy;
use reqwest::{Certificate, RequestBuilder};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

pub use reqwest::{Method, header};

use self::attempts::Attempts;
pub(crate) use self::batch::Atomic;
use self::batch::Batches;
pub(crate) use self::certificates::Certificates;
pub use self::error::ClientError;
use self::policy::RequestKind;
use self::response::read_object;
use self::retry::{Contact, Retry};
pub use self::server::{Server, ServerError};
pub(crate) use self::start::Start;
pub(crate) use self::status_stream::StatusEvent;
pub(crate) use self::subscription::Step;
pub use self::subscription::{Event, Message, Subscription};
use crate::proxy;
// Why a TLS handshake failed.
pub(crate) use crate::tls::TlsFault;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a server may be silent: before the head of a response, and within its body. Longer than a node waits before it gives
/// up on a write.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The slowest upload speed that the timeouts allow for: half the capacity of a 64 kbit/s link.
const SLOWEST_BYTES_PER_SECOND: usize = 4_000;

/// Default deadline of a request, including retries.
const DEFAULT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How to connect to a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// The servers to try, in order. There must be at least one.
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
    /// The known servers. Requests go to the first one, and a failover rotates the list.
    servers: Mutex<Vec<Server>>,
    contact: Mutex<Contact>,
    batches: Mutex<Batches>,
}

/// Whether a request can be repeated without a further effect. If not, it is only retried if it was certainly not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
    /// Creates a client. Does not connect yet.
    ///
    /// # Errors
    /// [`ClientError::Setup`]: the certificates can't be used.
    pub fn new(options: Options) -> Result<Self, ClientError> {
        let Options { servers, token, authorities: ca_pem, patience: retry_timeout } = options;
        let ca_certificates = Certificate::from_pem_bundle(&ca_pem).map_err(ClientError::Setup)?;

        // A redirect could turn a POST into a GET, whose success would be mistaken for that of the POST.
        let builder = || proxy::client().connect_timeout(CONNECT_TIMEOUT).redirect(Policy::none()).tls_info(true);
        let http = builder().tls_certs_merge(ca_certificates.clone()).build();
        // Building fails if the system has no CA certificates. Plain HTTP needs none, so try again without them.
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
    pub(crate) fn with_retry_callback(self, on_retry: fn(&ClientError)) -> Self {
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
        self.send_and_parse(method, route, idempotent, customize, Some).await
    }

    /// As [`Self::send`], for a route that responds with a `T`. A success with any other body can't come from a node,
    /// and counts as a failure. Also returns the JSON, which may have fields that `T` lacks.
    pub(crate) async fn fetch<T: DeserializeOwned>(
        &self,
        method: Method,
        route: &str,
        idempotent: Idempotent,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<(T, Value), ClientError> {
        self.send_and_parse(method, route, idempotent, customize, |json| Some((T::deserialize(&json).ok()?, json)))
            .await
    }

    /// As [`Self::send`], for a route that responds with 204. Any other success can't come from a node, and counts as a
    /// failure.
    pub(crate) async fn execute(
        &self,
        method: Method,
        route: &str,
        idempotent: Idempotent,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<(), ClientError> {
        self.send_and_parse(method, route, idempotent, customize, |json| json.as_null()).await
    }

    async fn send_and_parse<T>(
        &self,
        method: Method,
        route: &str,
        idempotent: Idempotent,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
        parse: fn(Value) -> Option<T>,
    ) -> Result<T, ClientError> {
        let mut retry = Retry::new(self);
        loop {
            let error = match retry.attempt(method.clone(), route, &customize, parse).await {
                Ok(parsed) => return Ok(parsed),
                Err(error) => error,
            };
            let decision = retry.decide(&error, RequestKind::Unit(idempotent)).await;
            retry.pause(error, decision).await?;
        }
    }

    /// Sends a GET to the current server, without retries.
    ///
    /// # Errors
    /// The server refused the request, or didn't respond in time.
    pub(crate) async fn get_once(&self, route: &str) -> Result<Value, ClientError> {
        self.with_deadline(Attempts::new(self).fetch(Method::GET, route, |request| request, Some)).await
    }

    /// Finds the current server's size limit for a message, by sending a body of `bytes` to a route that publishes.
    /// Returns `None` unless the server rejects the body and names its limit.
    pub(crate) async fn message_bytes_max(&self, route: &str, bytes: usize) -> Option<usize> {
        // The body is not valid JSON, so nothing is stored.
        let probe = |request: RequestBuilder| {
            request.header(header::CONTENT_TYPE, "application/x-ndjson").body("x".repeat(bytes))
        };
        let body =
            async { read_object(&self.server(), Attempts::new(self).send(Method::POST, route, probe).await?).await };

        let problem = self.with_deadline(body).await.ok()??;
        problem.get("maxBytes")?.as_u64()?.try_into().ok()
    }

    /// Applies the deadline to a request without retries.
    async fn with_deadline<T>(&self, request: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
        let retry_timeout = self.retry_timeout.unwrap_or(DEFAULT_RETRY_TIMEOUT);
        timeout(retry_timeout, request).await.unwrap_or(Err(ClientError::Timeout(retry_timeout)))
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
    pub(crate) fn server(&self) -> Server {
        self.servers.lock().first().expect("at least one").clone()
    }

    /// Adds servers that the cluster advertises, for failover. Ignored if there is a token, which must only be sent to
    /// the configured servers.
    pub(crate) fn add_servers(&self, others: impl IntoIterator<Item = Server>) {
        if self.token.is_some() {
            return;
        }

        let mut servers = self.servers.lock();
        for server in others {
            if !servers.contains(&server) {
                servers.push(server);
            }
        }
    }

    /// Switches to the next server. Returns how many there are.
    fn next_server(&self) -> usize {
        let mut servers = self.servers.lock();
        servers.rotate_left(1);
        servers.len()
    }

    /// Switches to this server, which may be a new one.
    fn switch_to(&self, server: Server) {
        let mut servers = self.servers.lock();
        servers.retain(|known| *known != server);
        servers.insert(0, server);
    }
}
