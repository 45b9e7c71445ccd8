//! Workload: the webhook. This file defines how the receiver responds, and checks the requests that it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Deserialize;

use super::churn::{DELETED_PATTERN, Deletions};
use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::fault::Fault;
use super::history::{Seen, Subscriber};
use super::outbox::{BULK_TOPIC, LATEST_TOPIC};
use super::quiescence::WEBHOOK_LOSS;
use super::recorder::Recorder;
use super::scenario::{ReceiverMode, Retention, Scenario};
use super::stalls::{Activity, ProgressTracker};
use super::topics::{self, Topics, position};
use super::violation::Violation;
use crate::support::cluster::{Message, Receiver, WebhookRequest, wait_until};

// These limits of a request come from docs/webhook.md.
const MESSAGES_MAX: usize = 100;
const BODY_BYTES_MAX: usize = 100 * 1024;

/// A topic that keeps one message, and gets several at the start of each outage of the receiver.
const OUTAGE_TOPIC: &str = "outage";

const SLOW_RESPONSE: Duration = Duration::from_millis(400);

/// A flaky receiver refuses one in this many requests.
const REFUSED_ONE_IN: usize = 5;

/// The most messages that a size-limited receiver accepts in one request.
const LIMITED_MESSAGES_MAX: usize = 30;

/// Once the receiver has refused the same request this often for its size, it lifts its limit so that the scenario can
/// continue.
const REPEATS_MAX: usize = 4;

/// How many requests may contain messages of a topic after its deletion. One may be in flight at that moment, and one
/// from a former leader may arrive late.
const POSTS_AFTER_DELETION_MAX: usize = 2;

/// Within this time after a gap, the test polls the sender's health at least once, unless the sender stops.
const FINDING_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct Webhook {
    receiver: Receiver,
    responder: Arc<Mutex<Responder>>,
    recorder: Recorder,
}

/// Validates each request, and chooses its status.
struct Responder {
    mode: ReceiverMode,
    is_down: bool,
    requests: usize,
    /// The connection of the latest request.
    sender: Option<SocketAddr>,
    /// How often each `webhook-id` of that sender was refused for its size.
    too_large: BTreeMap<String, usize>,
    /// The checksum of the body of each `webhook-id`.
    bodies: BTreeMap<String, u32>,
    recorder: Recorder,
    progress: ProgressTracker,
}

/// A request with its parsed body.
struct Delivery {
    connection: SocketAddr,
    at: Instant,
    body: Body,
    is_acknowledged: bool,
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

impl Webhook {
    /// Starts a receiver that listens on `host`.
    pub(super) async fn start(mode: ReceiverMode, host: &str, recorder: &Recorder, progress: &ProgressTracker) -> Self {
        let responder = Arc::new(Mutex::new(Responder {
            mode,
            is_down: false,
            requests: 0,
            sender: None,
            too_large: BTreeMap::new(),
            bodies: BTreeMap::new(),
            recorder: recorder.clone(),
            progress: progress.clone(),
        }));

        let receiver = Receiver::listen(host).await;
        let shared = Arc::clone(&responder);
        receiver.respond_with(move |request| shared.lock().respond(request));
        if mode == ReceiverMode::Slow {
            receiver.set_latency(SLOW_RESPONSE);
        }
        Self { receiver, responder, recorder: recorder.clone() }
    }

    /// The arguments that configure the webhook on a node.
    pub(super) fn arguments(&self) -> Vec<String> {
        let settings = ["--webhook-url", &self.receiver.url, "--webhook-secret-file", &self.receiver.secret_file];
        let patterns = [topics::PATTERN, DELETED_PATTERN, BULK_TOPIC, LATEST_TOPIC, OUTAGE_TOPIC];
        let patterns = patterns.into_iter().flat_map(|pattern| ["--webhook-match", pattern]);
        settings.into_iter().chain(patterns).map(str::to_owned).collect()
    }

    /// Makes the receiver refuse everything, and then makes a topic evict messages.
    pub(super) async fn begin_outage(&self, client: &mut WorkloadClient) {
        self.responder.lock().is_down = true;

        topics::create(client, OUTAGE_TOPIC, Some(Retention::Messages(1))).await;
        let lines = [r#"{"value":0}"#; 10].join("\n");
        let publish = Request::post_with_type(&format!("/topics/{OUTAGE_TOPIC}"), "application/x-ndjson", lines);
        client.retry_until_status(&publish, &[201]).await;
    }

    pub(super) fn end_outage(&self) {
        self.responder.lock().is_down = false;
    }

    /// Waits for the message at position `end`. Returns the acknowledged messages of `topics`, deduplicated, as a
    /// subscriber's record.
    pub(super) async fn catch_up(&self, topics: &Topics, end: u64) -> Subscriber {
        // The receiver accepts everything from now on.
        self.responder.lock().mode = ReceiverMode::Fast;
        let has_end = |request: &Arc<WebhookRequest>| {
            let last = request.body["messages"].as_array().and_then(|messages| messages.last()?["id"].as_str());
            request.is_acknowledged && last.is_some_and(|id| position(id) >= end)
        };
        wait_until("the webhook catches up", async || self.receiver.requests().iter().any(has_end).then_some(())).await;

        let deliveries = self.deliveries();
        let all = BTreeSet::from_iter(topics.all());
        let mut seen = Vec::new();
        let mut last = 0;
        // A former leader may still post while the new one does, so gaps are tracked for each sender. A gap in a topic
        // stays open until the same sender posts that topic's next message.
        let mut gaps = BTreeMap::<SocketAddr, BTreeSet<String>>::new();
        for Delivery { connection, body: Body { messages, gap }, .. } in acknowledged(&deliveries) {
            let missing = gaps.entry(*connection).or_default();
            if let Some(Gap { topics: named, truncated, .. }) = gap {
                missing.extend(if *truncated { topics.bounded_names() } else { named & &all });
            }
            if !missing.is_empty() {
                seen.push(Seen::Gap { topics: missing.clone() });
            }

            for message in messages.iter().filter(|message| all.contains(&message.topic)) {
                missing.remove(&message.topic);
                let message = topics::to_history(message);
                if message.position > last {
                    last = message.position;
                    seen.push(Seen::Message(message));
                } else {
                    self.recorder.cover(CoveragePoint::WebhookRepeat);
                }
            }
        }
        Subscriber { name: "the webhook".to_owned(), topics: all, seen }
    }

    /// Checks all requests. `findings` holds every code that any node has reported.
    pub(super) fn check(&self, scenario: &Scenario, deleted: &Deletions, findings: &BTreeSet<String>) {
        let deliveries = self.deliveries();
        let mut late = BTreeMap::<&String, usize>::new();
        for Delivery { at, body, .. } in &deliveries {
            let topics: BTreeSet<&String> = body.messages.iter().map(|message| &message.topic).collect();
            for topic in topics {
                if deleted.get(topic).is_some_and(|deleted| deleted < at) {
                    *late.entry(topic).or_default() += 1;
                }
            }
        }
        if let Some((topic, _)) = late.into_iter().find(|(_, count)| *count > POSTS_AFTER_DELETION_MAX) {
            self.recorder.report(Violation::PostedAfterDeletion { topic: topic.clone() });
        }

        let gaps = || acknowledged(&deliveries).filter_map(|delivery| delivery.body.gap.as_ref());
        let has_missed = gaps().flat_map(|gap| &gap.topics).any(|topic| !topic.starts_with("deleted:"));
        self.recorder.cover_if(has_missed, CoveragePoint::WebhookGap);
        if has_gap_from_surviving_sender(&deliveries) && !findings.contains(WEBHOOK_LOSS) {
            self.recorder.report(Violation::UnreportedWebhookLoss);
        }

        let was_fast =
            scenario.receiver == ReceiverMode::Fast && scenario.faults().all(|fault| fault != Fault::ReceiverDown);
        // Below data format 12, a change of leader may cause a gap in a topic that retains fewer messages than one request
        // holds. The bulk topic retains more.
        if was_fast && gaps().any(|gap| gap.topics.contains(BULK_TOPIC)) {
            self.recorder.report(Violation::RowsOutranWebhook);
        }
    }

    /// Checks that the receiver has missed no message that was evicted by number or size, unless a flood may have exceeded
    /// the backlog.
    pub(super) fn check_backlog(&self, scenario: &Scenario) {
        if scenario.floods() {
            return;
        }
        self.recorder.cover(CoveragePoint::WebhookBacklog);

        let topics = Topics::of(scenario);
        let may_expire = |topic: &str| {
            topic.starts_with("deleted:") || matches!(topics.retention(topic), Some(Retention::Seconds(_)))
        };
        let deliveries = self.deliveries();
        let gaps = acknowledged(&deliveries).filter_map(|delivery| delivery.body.gap.as_ref());
        let mut missed = gaps.filter(|gap| gap.reason == "retention").flat_map(|gap| &gap.topics);
        if let Some(topic) = missed.find(|topic| !may_expire(topic)) {
            self.recorder.report(Violation::LostDespiteBacklog { topic: topic.clone() });
        }
    }

    fn deliveries(&self) -> Vec<Delivery> {
        let parse = |request: &Arc<WebhookRequest>| {
            let WebhookRequest { connection, at, is_acknowledged, .. } = **request;
            Delivery { connection, at, body: Body::of(request), is_acknowledged }
        };
        self.receiver.requests().iter().map(parse).collect()
    }
}

impl Body {
    fn of(request: &WebhookRequest) -> Self {
        Self::deserialize(&request.body).expect("a batch")
    }
}

impl Responder {
    fn respond(&mut self, request: &WebhookRequest) -> u16 {
        let id = request.headers["webhook-id"].to_str().expect("ASCII");
        let body = Body::of(request);
        let first_checksum = *self.bodies.entry(id.to_owned()).or_insert(request.checksum);
        let defects = [
            (!request.is_signed, "its signature"),
            (body.messages.len() > MESSAGES_MAX || request.bytes >= BODY_BYTES_MAX, "its size"),
            (first_checksum != request.checksum, "the id of another body"),
            (!body.messages.is_sorted_by_key(|message| position(&message.id)), "its order"),
        ];
        for (_, what) in defects.into_iter().filter(|(is_wrong, _)| *is_wrong) {
            self.recorder.report(Violation::BadWebhookRequest(format!("{id}: {what}")));
        }

        // A new leader starts again with full-size batches, so the earlier refusals don't count against it.
        if self.sender.replace(request.connection) != Some(request.connection) {
            self.too_large.clear();
        }

        let status = self.status(id, &body);
        self.requests += 1;
        if status == 204 {
            self.progress.record_progress(Activity::Webhook);
        }
        status
    }

    fn status(&mut self, id: &str, body: &Body) -> u16 {
        match self.mode {
            _ if self.is_down => 502,
            ReceiverMode::Flaky if self.requests.is_multiple_of(REFUSED_ONE_IN) => 500,
            ReceiverMode::SizeLimited if body.messages.len() > LIMITED_MESSAGES_MAX => {
                let refusals = self.too_large.entry(id.to_owned()).or_default();
                *refusals += 1;
                if *refusals == REPEATS_MAX {
                    self.recorder.report(Violation::WebhookNeverShrinks);
                    self.mode = ReceiverMode::Fast;
                }
                413
            }
            ReceiverMode::Fast | ReceiverMode::Slow | ReceiverMode::Flaky | ReceiverMode::SizeLimited => 204,
        }
    }
}

/// Whether a node reported a gap and then kept running. Only such a node must be seen with the health warning: a killed
/// node's warnings may vanish before the test polls them.
fn has_gap_from_surviving_sender(deliveries: &[Delivery]) -> bool {
    let last: BTreeMap<_, _> = deliveries.iter().map(|delivery| (delivery.connection, delivery.at)).collect();
    acknowledged(deliveries).any(|delivery| {
        delivery.body.gap.as_ref().is_some_and(|gap| !gap.topics.is_empty())
            && last[&delivery.connection] > delivery.at + FINDING_WITHIN
    })
}

fn acknowledged(deliveries: &[Delivery]) -> impl Iterator<Item = &Delivery> {
    deliveries.iter().filter(|delivery| delivery.is_acknowledged)
}
