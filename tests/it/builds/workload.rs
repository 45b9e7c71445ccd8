//! Seeded requests that together cause every kind of command. Many of them are refused, which is an outcome too.

use std::time::Duration;

use fastrand::Rng;
use repl::domain::NodeId;
use repl::testing::{Channel, Endpoint, InternalCommand, Peer, Target};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::support::cluster::{Client, Cluster, Subscriber, wait_until};
use crate::support::tokens;

/// Limits that the workload reaches, and that a leader therefore writes to the log.
pub(super) const ARGUMENTS: [&str; 3] = ["--key-max-total=20", "--max-members=1000", "--presence=room:*"];

/// The topics that requests choose from. They are few, so that each is deleted and created many times.
pub(super) const TOPICS: [&str; 8] =
    ["orders:1", "orders:2", "orders:3", "orders:eu:1", "reply:1", "reply:2", "room:1", "room:2"];

const PATTERNS: [&str; 3] = ["orders:*", "orders:**", "reply:*"];

pub(super) const USERS: [&str; 3] = ["ada", "bob", "eve"];

const REQUESTS_PER_ROUND: usize = 300;

/// The sender of internal commands, which is no member.
const SENDER: NodeId = NodeId::new(99);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// A client with all permissions.
pub(super) fn backend() -> Client {
    let all = json!(["**"]);
    let permissions = json!({ "publish": all, "subscribe": all, "manage": all, "presence": all, "admin": true, "service": true, "lift": true });
    Client::with(None, Some(&tokens::sign("backend", &permissions)))
}

pub(super) struct Workload {
    rng: Rng,
    client: Client,
    rounds: u64,
    /// The cluster's cursor at the start, and after the latest round.
    pub(super) cursors: [String; 2],
}

impl Workload {
    pub(super) async fn new(seed: u64, cluster: &Cluster) -> Self {
        let cursor = cursor(cluster).await;
        Self { rng: Rng::with_seed(seed), client: cluster.client.clone(), rounds: 0, cursors: [cursor.clone(), cursor] }
    }

    /// Sends requests to random nodes, while users are members of rooms.
    pub(super) async fn run_round(&mut self, cluster: &mut Cluster) {
        let _members = self.join_rooms(cluster).await;
        for _ in 0..REQUESTS_PER_ROUND {
            let node = self.rng.usize(..cluster.nodes.len());
            let request = self.random_request(cluster.url(node));
            let response = self.client.send_with_retries(request).await;
            assert!(matches!(response.status, 200..300 | 404 | 409 | 410 | 422), "{response:?}");
        }

        let lost_node = cluster.id(self.rng.usize(..cluster.nodes.len()));
        send_to_leader(cluster, &InternalCommand::outbox_batch(self.rounds, &TOPICS)).await;
        send_to_leader(cluster, &InternalCommand::clear_presence(NodeId::new(lost_node))).await;
        send_to_leader(cluster, &InternalCommand::tick()).await;
        self.rounds += 1;
        self.cursors[1] = cursor(cluster).await;
    }

    /// Subscribes a user on each node to the rooms, and to one that never exists.
    async fn join_rooms(&self, cluster: &Cluster) -> Vec<Subscriber> {
        let missing = format!("room:missing-{}", self.rounds);
        let mut members = Vec::new();
        for (user, node) in USERS.into_iter().zip(cluster.urls()) {
            let client = Client::with(None, Some(&tokens::sign(user, &json!({ "subscribe": ["room:*"] }))));
            members.push(Subscriber::of(&client, &node, &format!("/sse?topic=room:1&topic=room:2&topic={missing}")));
            wait_until("the user is a member", async || {
                self.client.get(&node, &format!("/users/{user}/presence")).await.text.contains(&missing).then_some(())
            })
            .await;
        }
        members
    }

    fn random_request(&mut self, node: &str) -> RequestBuilder {
        let client = self.client.clone();
        let request = |method, path: &str| client.request(method, &format!("{node}{path}"));
        let lines = |path: &str, lines: Vec<Value>| {
            let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
            request(Method::POST, path).header("Content-Type", "application/x-ndjson").body(body)
        };
        let topic = self.topic();
        let topic_path = format!("/topics/{topic}");
        let policy_path = format!("/policies/{}", self.rng.choice(PATTERNS).expect("a pattern"));
        let former_user = format!("former-{}", self.rng.u8(..4));

        match self.rng.u8(..22) {
            0..4 => request(Method::POST, "/topics").json(&with(self.settings(), "name", topic.into())),
            4 => request(Method::PATCH, &topic_path).json(&self.settings()),
            5 | 6 => request(Method::DELETE, &topic_path),
            7 => request(Method::PUT, &policy_path).json(&with(self.settings(), "autoCreate", self.rng.bool().into())),
            8 => request(Method::DELETE, &policy_path),
            9..13 => lines(&topic_path, self.messages()),
            13 | 14 => request(Method::POST, &topic_path).json(&self.message()),
            15 => request(Method::POST, &topic_path).json(&with(self.message(), "end", true.into())),
            16 => lines(&format!("{topic_path}?writerSeq={}", self.rng.u8(1..20)), self.messages()),
            17 | 18 => {
                let topics = [topic, self.topic()];
                lines("/messages", topics.map(|topic| with(self.message(), "topic", topic.into())).into())
            }
            19 => {
                let ticket = json!({ "topics": [topic], "lifeSeconds": self.rng.u8(1..) });
                request(Method::POST, "/tickets").json(&ticket)
            }
            20 => request(Method::POST, "/revocations").json(&json!({ "subject": former_user })),
            _ => request(Method::DELETE, &format!("/revocations?subject={former_user}")),
        }
    }

    fn topic(&mut self) -> &'static str {
        self.rng.choice(TOPICS).expect("a topic")
    }

    /// Settings of a topic or a policy. Each makes messages or topics disappear in another way.
    fn settings(&mut self) -> Value {
        let choices = [
            json!({ "retention": { "maxMessages": self.rng.u8(1..10) } }),
            json!({ "retention": { "maxMessages": 1_000 } }),
            json!({ "retention": { "maxBytes": self.rng.u16(1_000..4_000) } }),
            json!({ "retention": { "maxAgeSeconds": 1 } }),
            json!({ "expireAfterSeconds": 1 }),
            json!({ "endAfterSeconds": 1 }),
            json!({ "presence": self.rng.bool() }),
            json!({ "presence": true, "presenceLog": "orders:1" }),
        ];
        self.rng.choice(choices).expect("settings")
    }

    fn messages(&mut self) -> Vec<Value> {
        (0..self.rng.u8(2..8)).map(|_| self.message()).collect()
    }

    /// A message whose idempotency key, if it has one, is sometimes that of an earlier message.
    fn message(&mut self) -> Value {
        let number = self.rng.usize(..500);
        let value = json!({ "number": number, "text": "é".repeat(number / 2) });
        match number % 3 {
            0 => json!({ "value": value }),
            1 => json!({ "value": value, "key": number.to_string() }),
            _ => json!({ "value": value, "key": number.to_string(), "type": "order", "headers": { "source": "shop" } }),
        }
    }
}

/// Adds a field to a JSON object.
fn with(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
}

async fn cursor(cluster: &Cluster) -> String {
    let request = cluster.client.request(Method::GET, &format!("{}/cursor", cluster.url(0)));
    let response = cluster.client.send_with_retries(request).await.expect(200);
    response.json()["cursor"].as_str().expect("a cursor").to_owned()
}

async fn send_to_leader(cluster: &mut Cluster, command: &InternalCommand) {
    wait_until("the leader applies the command", async || {
        let leader = cluster.leader().await;
        let info = cluster.nodes[leader].startup_info();
        let term = cluster.client.metric(&info.url, "repl_raft_term").await?;

        let cluster_id = info.cluster.parse().expect("an id");
        let endpoint = Endpoint { cluster: Some(cluster_id), node: Some(SENDER), ..Endpoint::default() };
        let peer = Peer::new(endpoint, Target::new(info.peer.clone(), None, Channel::Status));
        command.send(&peer, term, COMMAND_TIMEOUT).await.then_some(())
    })
    .await;
}
