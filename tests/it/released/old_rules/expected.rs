//! What 0.9.0 served when a recording was made, and the check that a node still does.

use std::collections::BTreeMap;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;

use crate::released::recorded::{check_contains, position};
use crate::support::cluster::Client;

/// The only topic that a node may have besides the recorded ones.
pub(super) const NEW_TOPIC: &str = "afterwards";

/// The content of `expected.json.gz`. Tokens and tickets are listed by a description.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Expected {
    topics: BTreeMap<String, Value>,
    /// By topic.
    messages: BTreeMap<String, Vec<Value>>,
    policies: Value,
    revocations: Value,
    retries: Vec<Retry>,
    valid_tokens: BTreeMap<String, String>,
    revoked_tokens: BTreeMap<String, String>,
    valid_tickets: BTreeMap<String, String>,
    invalid_tickets: BTreeMap<String, String>,
}

/// A publish with an idempotency key, and the message that it has stored.
#[derive(Deserialize)]
struct Retry {
    sender: String,
    token: String,
    topic: String,
    key: String,
    body: Value,
    id: Value,
    seq: u64,
}

/// The epoch in the ids of a node's messages. A restored cluster has a new one.
#[derive(Clone, Copy)]
pub(super) enum Epoch {
    Recorded,
    New,
}

impl Expected {
    pub(super) async fn check(&self, client: &Client, node: &str, epoch: Epoch) {
        self.check_messages(client, node, epoch).await;
        self.check_topics(client, node).await;
        for (list, expected) in [("policies", &self.policies), ("revocations", &self.revocations)] {
            check_contains(list, expected, &client.get(node, &format!("/{list}")).await.expect(200).json()[list]);
        }

        self.check_tokens(client, node).await;
        self.check_tickets(node).await;
        self.check_retries(client, node, epoch).await;
    }

    async fn check_messages(&self, client: &Client, node: &str, epoch: Epoch) {
        let comparable = |mut message: Value| {
            message["id"] = epoch.comparable(&message["id"]);
            message
        };

        for (topic, expected) in &self.messages {
            let encoded = utf8_percent_encode(topic, NON_ALPHANUMERIC).to_string();
            let served = client.history(node, &encoded).await.unwrap_or_else(|| panic!("{topic} is missing"));
            let expected = expected.iter().cloned().map(comparable).collect();
            check_contains(topic, &expected, &served.into_iter().map(comparable).collect());
        }
    }

    async fn check_topics(&self, client: &Client, node: &str) {
        let page = client.get(node, "/topics?limit=200").await.expect(200).json();
        let served = page["topics"].as_array().expect("a list").iter().filter(|topic| topic["name"] != NEW_TOPIC);
        check_contains("topics", &self.topics.values().cloned().collect(), &served.cloned().collect());
    }

    async fn check_tokens(&self, client: &Client, node: &str) {
        for (tokens, status) in [(&self.valid_tokens, 200), (&self.revoked_tokens, 401)] {
            for (description, token) in tokens {
                let request = client.request(Method::GET, &format!("{node}/topics/room/messages")).bearer_auth(token);
                assert_eq!(client.send(request).await.status, status, "the token {description:?}");
            }
        }
    }

    async fn check_tickets(&self, node: &str) {
        let without_token = Client::new();
        for (tickets, status) in [(&self.valid_tickets, 200), (&self.invalid_tickets, 401)] {
            for (description, ticket) in tickets {
                let request = without_token.request(Method::GET, &format!("{node}/sse?topic=room&ticket={ticket}"));
                assert_eq!(request.send().await.expect("a response").status(), status, "the ticket {description:?}");
            }
        }
    }

    async fn check_retries(&self, client: &Client, node: &str, epoch: Epoch) {
        for Retry { sender, token, topic, key, body, id, seq } in &self.retries {
            let request = client.request(Method::POST, &format!("{node}/topics/{topic}")).json(body);
            let response = client.send_with_retries(request.bearer_auth(token).header("Idempotency-Key", key)).await;

            let what = format!("the retry of {key:?} by {sender} in {topic}: {response:?}");
            assert_eq!(response.status, 200, "{what}");
            assert_eq!(response.json()["seq"], *seq, "{what}");
            assert_eq!(epoch.comparable(&response.json()["id"]), epoch.comparable(id), "{what}");
        }
    }
}

impl Epoch {
    /// The part of a message's id that must be as recorded.
    fn comparable(self, id: &Value) -> Value {
        match self {
            Self::Recorded => id.clone(),
            Self::New => position(id),
        }
    }
}
