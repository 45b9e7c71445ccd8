//! `repl::client` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::fmt::{Debug, Display};
use std::time::Duration;

use axum::http::StatusCode;
use repl::client::{
    Certificates, Client, ClientError, Event, Feed, Idempotent, Message, Method, Options, Server, ServerError,
    StatusEvent, StatusStream, Subscription, TlsFault, Told, Twice, header,
};
use reqwest::RequestBuilder;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

fields! { Certificates { of_clients: Option<jiff::Timestamp>, of_peers: Option<jiff::Timestamp> } }
implements! { Certificates: Send + Sync + Debug + Copy + Default }

implements! { Client: Send + Sync + Debug }
const _: fn(&Client) -> StatusStream<'_> = Client::feed;
const _: for<'s> fn(&'s Client, Vec<(&'static str, String)>) -> Subscription<'s> = Client::subscribe;
const _: fn(Options) -> Result<Client, ClientError> = Client::new;
const _: fn(Client, fn(&ClientError)) -> Client = Client::with_retry_callback;
const _: fn(&Client) -> Server = Client::server;
const _: fn(Client, fn(&ClientError)) -> Client = Client::telling;
fn client_certificates(
    it: &Client,
    include_peer: bool,
) -> impl Future<Output = Result<Certificates, ClientError>> + Send {
    Client::certificates(it, include_peer)
}
async fn client_send(
    it: &Client,
    method: reqwest::Method,
    route: &str,
    idempotent: Idempotent,
    customize: impl Fn(RequestBuilder) -> RequestBuilder,
) -> Result<Value, ClientError> {
    Client::send(it, method, route, idempotent, customize).await
}
fn client_send_is_send(
    it: &Client,
    method: reqwest::Method,
    route: &str,
    idempotent: Idempotent,
    customize: impl Fn(RequestBuilder) -> RequestBuilder + Send + Sync,
) -> impl Send {
    Client::send(it, method, route, idempotent, customize)
}
fn client_get_once(it: &Client, route: &str) -> impl Future<Output = Result<Value, ClientError>> + Send {
    Client::get_once(it, route)
}
fn client_add_servers(it: &Client, others: impl IntoIterator<Item = Server>) {
    Client::add_servers(it, others);
}
fn client_learn(it: &Client, others: impl IntoIterator<Item = Server>) {
    Client::learn(it, others);
}

variants! { ClientError {
    Setup(reqwest::Error), Unanswered { server: Server, source: reqwest::Error }, Timeout(Duration),
    Problem { status: StatusCode, code: String, detail: String, line: Option<usize>, retry_after: Duration },
    Ended(String), Garbled(Server),
} }
implements! { ClientError: Send + Sync + Error }
const _: fn(&ClientError) -> Option<usize> = ClientError::line;
const _: fn(&ClientError) -> Option<TlsFault> = ClientError::tls_fault;

variants! { Event {
    Message(Box<Message>), Ready, Gap(String, Value), Deleted(String), Ended(String), Presence(Value),
    Away(Option<ClientError>),
} }
implements! { Event: Send + Sync + Debug }

variants! { Idempotent { Same, Different } }
implements! { Idempotent: Send + Sync + Debug + Copy + Eq }

fields! { Message {
    id: String, topic: String, seq: u64, value: Box<RawValue>, headers: Value, created_at: String, kind: Option<String>,
    end: bool, json: String,
} }
implements! { Message: Send + Sync + Debug + Clone + DeserializeOwned }

fields! { Options { servers: Vec<Server>, token: Option<String>, authorities: Vec<u8>, patience: Option<Duration> } }
implements! { Options: Send + Sync + Debug + Clone }

implements! { Server: Send + Sync + Debug + Display + Clone + Eq }
const _: fn(&str) -> Result<Server, ServerError> = Server::parse;

const _: ServerError = ServerError;
implements! { ServerError: Send + Sync + Error + Eq }

variants! { StatusEvent { Sample(Value), Away(Option<ClientError>) } }
implements! { StatusEvent: Send + Sync + Debug }

implements! { StatusStream<'static>: Send + Sync + Debug }
fn status_stream_next(it: &mut StatusStream<'_>) -> impl Future<Output = Result<StatusEvent, ClientError>> + Send {
    StatusStream::next(it)
}

implements! { Subscription<'static>: Send + Sync + Debug }
fn subscription_next(it: &mut Subscription<'_>) -> impl Future<Output = Result<Event, ClientError>> + Send {
    Subscription::next(it)
}

same! { Feed<'static> = StatusStream<'static> }
same! { TlsFault = repl::tls::TlsFault }
same! { Told = StatusEvent }
same! { Twice = Idempotent }
same! { Method = reqwest::Method }
same! { header::HeaderMap = reqwest::header::HeaderMap }
