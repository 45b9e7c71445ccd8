//! The receiver of the webhook, and the rules for what it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use serde::Deserialize;
use sha2::Sha256;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::breach::Breach;
use super::churn::{DOOMED, Deletions};
use super::fault::Fault;
use super::history::{Seen, Subscriber};
use super::honesty::{Flow, Flows};
use super::journal::Journal;
use super::outbox::{BULK_TOPIC, LATEST_TOPIC};
use super::rest::WEBHOOK_LOSS;
use super::scene::pass;
use super::situation::Situation;
use super::topics::{self, Topics, position};
use super::world::{Manner, World};
use crate::cluster::{Message, wait_until};

const SECRET: &[u8] = b"secret-of-twenty-four-bytes";

// From docs/webhook.md.
const MESSAGES_MAX: usize = 100;
const BODY_BYTES_MAX: usize = 100 * 1024;

const SLOW_RESPONSE: Duration = Duration::from_millis(400);

/// A moody receiver refuses one in so many requests.
const REFUSED_ONE_IN: usize = 5;

/// What a limited receiver takes at once.
const LIMITED_MESSAGES_MAX: usize = 30;

/// After it has refused one request so often for its size, the limit is lifted, so that the world can go on.
const REPEATS_MAX: usize = 4;

/// A request may be under way when its topic is deleted, and one of an old leader may come late.
const POSTS_AFTER_DELETION_MAX: usize = 2;

/// After a gap, a node that keeps running has been asked for its findings within this time.
const FINDING_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct Receiver {
    pub(super) arguments: Vec<String>,
    state: Arc<Mutex<State>>,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

struct State {
    manner: Manner,
    is_down: bool,
    requests: Vec<Request>,
    /// The signed body of each `webhook-id`, as a checksum.
    bodies: BTreeMap<String, u32>,
    journal: Journal,
    flows: Flows,
}

struct Request {
    connection: SocketAddr,
    id: String,
    at: Instant,
    body: Body,
    status: StatusCode,
}

#[derive(Deserialize)]
struct Body {
    messages: Vec<Message>,
    gap: Option<Gap>,
}

#[derive(Deserialize)]
struct Gap {
    reason: String,
    topics: BTreeSet<String>,
    #[serde(default)]
    truncated: bool,
}

impl Receiver {
    /// Listens on `host`, and writes its secret to a file.
    pub(super) async fn start(manner: Manner, host: &str, secret: &Path, journal: &Journal, flows: &Flows) -> Self {
        let (journal, flows) = (journal.clone(), flows.clone());
        let state = State { manner, is_down: false, requests: Vec::new(), bodies: BTreeMap::new(), journal, flows };
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        let router = Router::new().fallback(async move |ConnectInfo(connection), headers: HeaderMap, body: String| {
            let status = shared.lock().expect("no panic").take(connection, &headers, &body);
            if manner == Manner::Slow {
                pass(SLOW_RESPONSE).await;
            }
            status
        });
        let listener = TcpListener::bind((host, 0)).await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        fs::write(secret, format!("whsec_{}", STANDARD.encode(SECRET))).expect("written");
        let settings = ["--webhook-url", &url, "--webhook-secret-file", secret.to_str().expect("UTF-8")];
        let patterns = [topics::PATTERN, DOOMED, BULK_TOPIC, LATEST_TOPIC]
            .into_iter()
            .flat_map(|topics| ["--webhook-match", topics]);
        let arguments = settings.into_iter().chain(patterns).map(str::to_owned).collect();
        let server = axum::serve(listener, router.into_make_service_with_connect_info::<SocketAddr>());
        Self { arguments, state, _server: AbortOnDropHandle::new(tokio::spawn(server.into_future())) }
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.lock().is_down = is_down;
    }

    /// Waits for the message at `end`. Returns what it has acknowledged of `topics`, without repetitions, as a subscriber's.
    pub(super) async fn catch_up(&self, topics: &Topics, end: u64) -> Subscriber {
        // It takes everything from now on.
        self.lock().manner = Manner::Quick;
        let has_end = |request: &Request| request.body.messages.last().is_some_and(|last| position(&last.id) >= end);
        wait_until("the webhook catches up", async || self.lock().acknowledged().any(has_end).then_some(())).await;
        let (state, all) = (self.lock(), BTreeSet::from_iter(topics.all()));
        let (mut seen, mut last) = (Vec::new(), 0);
        // An old leader may post beside the new one. A gap lasts until the next message of its topic from the same sender.
        let mut gaps = BTreeMap::<SocketAddr, BTreeSet<String>>::new();
        for Request { connection, body: Body { messages, gap }, .. } in state.acknowledged() {
            let missing = gaps.entry(*connection).or_default();
            if let Some(Gap { topics: named, truncated, .. }) = gap {
                missing.extend(if *truncated { topics.bounded_names() } else { named & &all });
            }
            seen.extend((!missing.is_empty()).then(|| Seen::Gap { topics: missing.clone() }));
            for message in messages.iter().filter(|message| all.contains(&message.topic)) {
                missing.remove(&message.topic);
                let message = topics::to_history(message);
                if message.position > last {
                    last = message.position;
                    seen.push(Seen::Message(message));
                } else {
                    state.journal.count(Situation::WebhookRepeat);
                }
            }
        }
        Subscriber { name: "the webhook".to_owned(), topics: all, seen }
    }

    /// `findings`: all that any node has reported.
    pub(super) fn check(&self, world: &World, deleted: &Deletions, findings: &BTreeSet<String>) {
        let state = self.lock();
        let mut late = BTreeMap::<&String, usize>::new();
        for Request { at, body, .. } in &state.requests {
            let topics: BTreeSet<&String> = body.messages.iter().map(|message| &message.topic).collect();
            let gone = topics.into_iter().filter(|topic| deleted.get(*topic).is_some_and(|deleted| deleted < at));
            gone.for_each(|topic| *late.entry(topic).or_default() += 1);
        }
        if let Some((topic, _)) = late.into_iter().find(|(_, count)| *count > POSTS_AFTER_DELETION_MAX) {
            state.journal.breach(Breach::PostedAfterDeletion { topic: topic.clone() });
        }
        let gaps = || state.acknowledged().filter_map(|request| request.body.gap.as_ref());
        let has_missed = gaps().flat_map(|gap| &gap.topics).any(|topic| !topic.starts_with("doomed:"));
        state.journal.count_if(has_missed, Situation::WebhookGap);
        // Older builds don't have the finding.
        let is_upgrade = world.faults().any(|fault| matches!(fault, Fault::Restart(_)));
        if !is_upgrade && state.has_gap_of_a_lasting_sender() && !findings.contains(WEBHOOK_LOSS) {
            state.journal.breach(Breach::SilentWebhookLoss);
        }
        let was_quick = world.receiver == Manner::Quick && world.faults().all(|fault| fault != Fault::ReceiverDown);
        // What only a former leader had read is a gap with the reason `retention`.
        if was_quick && gaps().any(|gap| gap.reason == "overrun" && gap.topics.contains(BULK_TOPIC)) {
            state.journal.breach(Breach::RowsOutranWebhook);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }
}

impl State {
    fn take(&mut self, connection: SocketAddr, headers: &HeaderMap, text: &str) -> StatusCode {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (id, body) = (header("webhook-id").to_owned(), serde_json::from_str::<Body>(text).expect("a batch"));
        let signed = Hmac::<Sha256>::new_from_slice(SECRET).expect("a key");
        let signature = signed.chain_update(format!("{id}.{}.{text}", header("webhook-timestamp"))).finalize();
        let checksum = crc32fast::hash(text.as_bytes());
        let faults = [
            (header("webhook-signature") != format!("v1,{}", STANDARD.encode(signature.into_bytes())), "its signature"),
            (body.messages.len() > MESSAGES_MAX || text.len() >= BODY_BYTES_MAX, "its size"),
            (*self.bodies.entry(id.clone()).or_insert(checksum) != checksum, "the id of another body"),
            (!body.messages.is_sorted_by_key(|message| position(&message.id)), "its order"),
        ];
        for (_, what) in faults.into_iter().filter(|(is_wrong, _)| *is_wrong) {
            self.journal.breach(Breach::BadWebhookRequest(format!("{id}: {what}")));
        }
        let status = self.status(connection, &id, &body);
        if status.is_success() {
            self.flows.moved(Flow::Webhook);
        }
        self.requests.push(Request { connection, id, at: Instant::now(), body, status });
        status
    }

    fn status(&mut self, connection: SocketAddr, id: &str, body: &Body) -> StatusCode {
        match self.manner {
            _ if self.is_down => StatusCode::BAD_GATEWAY,
            Manner::Moody if self.requests.len().is_multiple_of(REFUSED_ONE_IN) => StatusCode::INTERNAL_SERVER_ERROR,
            Manner::Limited if body.messages.len() > LIMITED_MESSAGES_MAX => {
                // Each new leader begins with a whole batch.
                let of_sender = self.requests.iter().rev().take_while(|request| request.connection == connection);
                let is_repeat =
                    |request: &&Request| request.id == id && request.status == StatusCode::PAYLOAD_TOO_LARGE;
                if of_sender.filter(is_repeat).count() + 1 == REPEATS_MAX {
                    self.journal.breach(Breach::WebhookNeverShrinks);
                    self.manner = Manner::Quick;
                }
                StatusCode::PAYLOAD_TOO_LARGE
            }
            Manner::Quick | Manner::Slow | Manner::Moody | Manner::Limited => StatusCode::NO_CONTENT,
        }
    }

    /// A finding ends with its node, which may be killed before anybody has asked it.
    fn has_gap_of_a_lasting_sender(&self) -> bool {
        let last: BTreeMap<_, _> = self.requests.iter().map(|request| (request.connection, request.at)).collect();
        self.acknowledged().any(|request| {
            request.body.gap.as_ref().is_some_and(|gap| !gap.topics.is_empty())
                && last[&request.connection] > request.at + FINDING_WITHIN
        })
    }

    fn acknowledged(&self) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(|request| request.status.is_success())
    }
}
