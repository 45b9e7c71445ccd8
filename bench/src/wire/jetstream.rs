//! A minimal client for a JetStream stream with many subjects.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

use super::nats::{Connection, SUBJECT as STREAM};

/// The server deletes a consumer that is unused for this long. Among millions of subjects, creating one can take seconds.
const INACTIVE_NS_MAX: u64 = 600_000_000_000;

#[derive(Debug)]
pub(crate) struct Jetstream {
    connection: Connection,
    inbox: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct State {
    pub(crate) last_seq: u64,
    #[serde(default)]
    pub(crate) num_subjects: u64,
}

impl Jetstream {
    pub(crate) async fn open(server: SocketAddr) -> Result<Self> {
        let inbox = format!("_INBOX.{:x}", fastrand::u64(..));
        Ok(Self { connection: Connection::open(server, &inbox).await?, inbox })
    }

    /// Creates the stream in files, without replicas or limits.
    pub(crate) async fn create(&mut self, subjects: &[&str]) -> Result<()> {
        let stream = json!({ "name": STREAM, "subjects": subjects, "storage": "file" });
        self.call::<IgnoredAny>(&format!("STREAM.CREATE.{STREAM}"), &stream.to_string()).await.map(drop)
    }

    pub(crate) async fn state(&mut self) -> Result<State> {
        #[derive(Deserialize)]
        struct Info {
            state: State,
        }
        Ok(self.call::<Info>(&format!("STREAM.INFO.{STREAM}"), "").await?.state)
    }

    /// Sends subjects and values in one write, and waits until all are stored.
    pub(crate) async fn publish_all(&mut self, messages: &[(String, String)]) -> Result<()> {
        self.connection.send_all(messages, &self.inbox).await?;
        self.connection.responses(messages.len()).await?.iter().try_for_each(|response| check(response))
    }

    /// The values that match a filter after this sequence number, through a temporary consumer.
    pub(crate) async fn read(&mut self, filter: &str, after: u64) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Consumer {
            name: String,
            num_pending: usize,
        }
        let config = json!({
            "filter_subject": filter, "deliver_policy": "by_start_sequence", "opt_start_seq": after + 1,
            "ack_policy": "none", "mem_storage": true, "inactive_threshold": INACTIVE_NS_MAX,
        });
        let request = json!({ "stream_name": STREAM, "config": config }).to_string();
        let Consumer { name, num_pending } = self.call(&format!("CONSUMER.CREATE.{STREAM}"), &request).await?;
        let next = format!("$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{name}");
        self.connection.send(&next, &self.inbox, &num_pending.to_string(), "").await?;
        let values = self.connection.responses(num_pending).await?;
        self.call::<IgnoredAny>(&format!("CONSUMER.DELETE.{STREAM}.{name}"), "").await?;
        Ok(values)
    }

    async fn call<T: DeserializeOwned>(&mut self, operation: &str, body: &str) -> Result<T> {
        self.connection.send(&format!("$JS.API.{operation}"), &self.inbox, body, "").await?;
        let response = self.connection.response().await?;
        check(&response)?;
        serde_json::from_str(&response).with_context(|| format!("unexpected response to {operation}"))
    }
}

fn check(response: &str) -> Result<()> {
    ensure!(!response.contains("\"error\""), "JetStream responded with {response}");
    Ok(())
}
