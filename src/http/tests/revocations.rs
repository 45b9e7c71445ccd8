//! Tokens that are revoked while their streams read history. The tests block the store's reader, so that the revocation
//! happens in the middle of a read.

use std::fs;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::task::Poll;

use serde_json::json;
use tokio::time::Instant;

use super::access::{TOKEN_LIFE, new_token, options, patterns, sign, token};
use super::gaps::interrupt;
use super::*;
use crate::auth::UnsignedToken;
use crate::domain::{RevocationTarget, Timestamp};

/// The `jti` of the token that [`Api::revoke`] revokes.
pub(super) const TOKEN_ID: &str = "stolen";

impl Api {
    pub(super) async fn revoke(&self) {
        let token = RevocationTarget::Token(TOKEN_ID.to_owned());
        let until = Timestamp::now().plus(TOKEN_LIFE);
        self.app().node.revoke(token, until, Instant::now() + WAIT_TIMEOUT).await.expect("revoked");
    }

    /// Publishes messages to the topic `a`, and moves them from memory to the store.
    async fn store(&self, messages: impl IntoIterator<Item = Value>) {
        let lines: String = messages.into_iter().map(|message| format!("{message}\n")).collect();
        assert_eq!(self.send_as(&token(&["a"], &[], &[], false), ndjson("/topics/a", lines)).await.code(), "");
        self.checkpoint().await;
    }

    /// Opens a stream of the topic `a` with the token that will be revoked.
    async fn revocable_stream(&self, query: &str) -> Body {
        let token = UnsignedToken { token: Some(TOKEN_ID.to_owned()), subscribe: patterns(&["a"]), ..new_token() };
        self.get_raw(&format!("/topics/a/sse?{query}"), Some(&sign(&token))).await.into_body()
    }

    /// Revokes the token of a stream while its first page of history loads. Checks that it gets nothing of that page.
    async fn check_first_page_is_withheld(&self) {
        let stream = self.revocable_stream("after=earliest").await;
        let text = interrupt(read_to_end(stream), self.revoke()).await;
        let data: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("data: ")).collect();
        assert_eq!(data, [r#"{"reason":"revoked"}"#]);
    }
}

/// Flips one bit of `text` in the segments of a node's store.
fn damage(data_dir: &Path, text: &str) {
    for entry in fs::read_dir(data_dir.join("state/segments")).expect("a directory") {
        let path = entry.expect("an entry").path();
        let Ok(mut bytes) = fs::read(&path) else { continue };
        if let Some(at) = memchr::memmem::find(&bytes, text.as_bytes()) {
            bytes[at] ^= 1;
            fs::write(path, bytes).expect("written");
        }
    }
}

#[tokio::test]
async fn a_stream_whose_token_is_revoked_while_a_page_of_history_loads_does_not_get_that_page() {
    let api = Api::with_auth(&["a"]).await;
    api.store([json!({ "value": "secret" })]).await;
    api.check_first_page_is_withheld().await;
}

#[tokio::test]
async fn a_stream_whose_token_is_revoked_while_the_latest_values_load_does_not_get_them() {
    let api = Api::with_auth(&["a"]).await;
    api.store([json!({ "value": "secret" })]).await;
    let mut read = pin!(read_to_end(api.revocable_stream("tail=latest").await));

    // The stream yields after each step of its search, so one poll wouldn't take it as far as the store.
    let read =
        poll_fn(|context| (0..8).map(|_| read.as_mut().poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending));
    let text = interrupt(read, api.revoke()).await;
    assert!(text.contains("revoked") && !text.contains("secret"), "{text}");
}

#[tokio::test]
async fn a_stream_whose_token_is_revoked_while_a_damaged_page_loads_does_not_get_its_intact_messages() {
    let mut data_dir = PathBuf::new();
    let api = Api::with_node(options(), |settings| data_dir.clone_from(&settings.data_dir)).await;
    let api = api.create_as_root(&["a"]).await;
    for value in ["secret", "to be damaged"] {
        api.store([json!({ "value": value })]).await;
    }
    damage(&data_dir, "to be damaged");
    api.check_first_page_is_withheld().await;

    let reader = token(&[], &["a"], &[], false);
    let mut other = api.get_raw("/topics/a/sse?after=earliest", Some(&reader)).await.into_body();
    let text = read_until(&mut other, "repl.ready").await;
    assert!(text.contains("secret") && text.contains("repl.gap"), "the page is partly damaged: {text}");
}

#[tokio::test]
async fn a_raw_stream_whose_token_is_revoked_while_parts_of_an_event_load_does_not_get_those_parts() {
    let api = Api::with_auth(&["a"]).await;
    api.store((1..=20).map(|part| json!({ "value": "secret", "headers": { "repl.part": format!("{part}/20") } })))
        .await;
    let mut stream = api.revocable_stream("format=raw").await;
    read_until(&mut stream, "secret").await;

    let next = interrupt(stream.frame(), api.revoke()).await;
    assert!(matches!(next, Some(Err(_))), "the connection is aborted: {next:?}");
}
