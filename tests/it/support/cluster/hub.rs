//! The JWT key of a Mercure hub, and the requests of its clients.

use std::fs;

use jsonwebtoken::{EncodingKey, Header};
use reqwest::{Method, RequestBuilder};
use serde_json::json;
use tempfile::NamedTempFile;

use super::client::Client;
use super::sse::Event;
use super::subscriber::{Observation, Subscriber};
use crate::chaos::history::Update;

pub(crate) const PATH: &str = "/.well-known/mercure";

const SECRET: &str = "the-secret-of-a-hub-that-only-tests-use";

/// A file with the key of both publishers and subscribers. The file has to outlive the nodes.
#[derive(Debug)]
pub(crate) struct KeyFile(NamedTempFile);

impl KeyFile {
    pub(crate) fn new() -> Self {
        let file = NamedTempFile::new().expect("a temporary file");
        fs::write(&file, SECRET).expect("written");
        Self(file)
    }

    /// The arguments that make a node a hub whose other routes are open, followed by `more`.
    pub(crate) fn arguments<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        let file = self.0.path().to_str().expect("a UTF-8 path");
        let keys = ["--mercure-publisher-key-file", file, "--mercure-subscriber-key-file", file];
        [&keys[..], &["--mercure-anonymous", "--mercure-legacy-tokens", "--insecure"], more].concat()
    }
}

/// Signs a Mercure 0.x token that has all rights.
pub(crate) fn token() -> String {
    let claims = json!({ "mercure": { "publish": ["*"], "subscribe": ["*"] } });
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes()).expect("a key"))
        .expect("signed")
}

/// Builds a publish request, for the caller to send.
pub(crate) fn publish_request(client: &Client, node: &str, fields: &[(&str, &str)]) -> RequestBuilder {
    let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    let request = client.request(Method::POST, &format!("{node}{PATH}")).bearer_auth(token());
    request.header("Content-Type", "application/x-www-form-urlencoded").body(form)
}

/// The path of a stream that first replays a topic's retained updates, unless the request has a `Last-Event-ID`.
pub(crate) fn history_of(topic: &str) -> String {
    format!("{PATH}?topic={topic}&lastEventID=earliest")
}

/// Waits for the update with this data. Returns all updates so far.
pub(crate) async fn read_until(subscriber: &Subscriber, last: &str) -> Vec<Update> {
    let has_last = |seen: &[Observation]| {
        seen.iter().filter_map(Observation::as_event).any(|event| event.data == last).then_some(())
    };
    subscriber.wait_until(&format!("the update {last:?}"), has_last).await;

    let updates = subscriber.events().into_iter().filter(|event| event.kind == "message");
    updates.map(|Event { id, data, .. }| Update { id, data }).collect()
}
