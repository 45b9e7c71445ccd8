//! The backend of a crowd. It publishes at fixed rates, whatever the responses, and repeats each request until a node
//! acknowledges it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use http::Response;
use http::header::RETRY_AFTER;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::time::{Instant, interval, sleep, sleep_until, timeout};

use super::nodes::{Nodes, RESPONSE_TIMEOUT, backoff};
use super::protocol::publish_batch;
use super::topics::{Payload, Topics};
use super::{Protocol, Route};
use crate::meter::counts::to_f64;
use crate::wire::{Call, Link};

/// The number of connections to each node. Together they have room for several seconds of messages.
const CONNECTIONS: usize = 8;

/// Messages go through the topics in steps of this prime, so that consecutive messages use different connections.
const STRIDE: usize = 7_919;

/// The timeout of a request that isn't part of the load, including all its attempts.
const ASK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(crate) struct Backend {
    pub(super) topics: Topics,
    pub(super) protocol: Protocol,
    links: Vec<Arc<[Link]>>,
    nodes: Mutex<Nodes>,
    /// The number of acknowledged messages of each topic. A publish holds the lock, so that messages are numbered in
    /// the topic's order.
    published: Vec<tokio::sync::Mutex<u64>>,
    unacknowledged: AtomicU64,
    is_stopped: AtomicBool,
    acks: Mutex<Vec<Ack>>,
    refusals: Mutex<Vec<Refusal>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    /// When the message should have been sent.
    pub(crate) due: Instant,
    pub(crate) at: Instant,
}

/// An attempt that failed, for whatever reason.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) node: usize,
    pub(crate) sent: Instant,
    pub(crate) at: Instant,
    pub(crate) reason: String,
}

impl Backend {
    pub(crate) fn new(topics: Topics, protocol: Protocol, route: &Route) -> Result<Self> {
        let (name, value) = protocol.backend_header();
        let client = route.client().with_headers(&format!("{name}: {value}\r\n"));
        Ok(Self {
            topics,
            protocol,
            links: (0..CONNECTIONS).map(|_| route.links(&client)).collect::<Result<_>>()?,
            nodes: Mutex::new(Nodes::new(route.addresses().len())),
            published: (0..topics.count()).map(|_| tokio::sync::Mutex::new(0)).collect(),
            unacknowledged: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
            acks: Mutex::default(),
            refusals: Mutex::default(),
        })
    }

    /// Sends a request on each connection to the first node. A connection that opened only during a wave of users would
    /// wait behind their TLS handshakes, and delay its topics by seconds.
    pub(crate) async fn open_connections(&self, call: &Call) -> Result<()> {
        for link in self.links.iter().filter_map(|links| links.first()) {
            link.fetch(call).await.context("the backend can't connect")?;
        }
        Ok(())
    }

    /// Starts publishing `user_rate` messages a second to single users, and `group_rate` to groups. Each request
    /// for single users has the messages of `user_batch` of them.
    pub(crate) fn start(self: &Arc<Self>, runtime: &Handle, user_rate: f64, user_batch: usize, group_rate: f64) {
        let Topics { users, groups, .. } = self.topics;
        for (first, count, rate, batch) in
            [(0, users, user_rate, user_batch.min(users)), (users, groups, group_rate, 1)]
        {
            let backend = Arc::clone(self);
            runtime.spawn(async move {
                let mut times = interval(Duration::from_secs_f64(to_f64(batch as u64) / rate));
                let mut topics = (0_usize..).step_by(STRIDE).map(|step| first + step % count);
                loop {
                    let due = times.tick().await;

                    // The request is counted before the check. After a stop, a count of zero thus means that none
                    // follows.
                    backend.unacknowledged.fetch_add(1, Ordering::SeqCst);
                    if backend.is_stopped.load(Ordering::SeqCst) {
                        backend.unacknowledged.fetch_sub(1, Ordering::SeqCst);
                        return;
                    }
                    tokio::spawn(Arc::clone(&backend).publish(topics.by_ref().take(batch).collect(), due));
                }
            });
        }
    }

    /// Stops starting new publishes.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    pub(crate) fn unacknowledged(&self) -> u64 {
        self.unacknowledged.load(Ordering::SeqCst)
    }

    /// The number of messages of each topic. A topic with a publish in flight counts as having none.
    pub(crate) fn published(&self) -> Vec<u64> {
        self.published.iter().map(|count| count.try_lock().map_or(0, |count| *count)).collect()
    }

    pub(crate) fn acks(&self) -> Vec<Ack> {
        self.acks.lock().clone()
    }

    /// Whether a message that was due after this time is acknowledged.
    pub(crate) fn has_ack_since(&self, time: Instant) -> bool {
        self.acks.lock().iter().rev().take_while(|ack| ack.at >= time).any(|ack| ack.due >= time)
    }

    pub(crate) fn refusals(&self) -> Vec<Refusal> {
        self.refusals.lock().clone()
    }

    /// Whether the first node accepts a request. This ignores the backoff, whose random waits would hide when a node recovers.
    pub(crate) async fn try_once(&self, call: &Call) -> bool {
        let link = self.links.first().and_then(|links| links.first()).expect("there is a node");
        link.fetch(call).await.is_ok_and(|response| response.status().is_success())
    }

    /// Sends a request that isn't part of the load, and parses the response.
    pub(super) async fn ask<T: DeserializeOwned>(&self, call: &Call) -> Result<T> {
        let mut reason = String::new();
        let body = timeout(ASK_TIMEOUT, self.send(call, |refusal| reason = refusal.reason)).await;
        let body = body.with_context(|| format!("{}: {reason}", call.path))?;
        serde_json::from_slice(&body).with_context(|| format!("unexpected response to {}", call.path))
    }

    /// Publishes one message to each topic. The topics are locked in order, so that requests can't deadlock.
    async fn publish(self: Arc<Self>, topics: BTreeSet<usize>, due: Instant) {
        let mut counts = Vec::new();
        let mut payloads = Vec::new();
        for topic in topics {
            let published = self.published.get(topic).expect("each topic has a count").lock().await;
            payloads.push(Payload::new(topic, *published + 1, due.elapsed()));
            counts.push(published);
        }

        let call = match payloads.as_slice() {
            [payload] => self.protocol.publish(self.topics, payload),
            payloads => publish_batch(self.topics, payloads),
        };
        self.send(&call, |refusal| self.refusals.lock().push(refusal)).await;
        for mut published in counts {
            *published += 1;
        }

        self.acks.lock().push(Ack { due, at: Instant::now() });
        self.unacknowledged.fetch_sub(1, Ordering::SeqCst);
    }

    /// Tries one node after another, and returns the body of the first success.
    async fn send(&self, call: &Call, mut refused: impl FnMut(Refusal)) -> Vec<u8> {
        let links = self.links.get(fastrand::usize(..CONNECTIONS)).expect("there are that many");
        let mut failures = 0;
        loop {
            let sent = Instant::now();
            let chosen = self.nodes.lock().choose(sent);
            let node = match chosen {
                Ok(node) => node,
                Err(available) => {
                    sleep_until(available).await;
                    continue;
                }
            };

            let link = links.get(node).expect("each node has a link");
            let (reason, retry) = match timeout(RESPONSE_TIMEOUT, link.fetch(call)).await {
                // Centrifugo reports errors with the status 200.
                Ok(Ok(response)) if response.status().is_success() && !response.body().starts_with(br#"{"error""#) => {
                    self.nodes.lock().succeeded(node);
                    return response.into_body();
                }
                Ok(Ok(response)) => {
                    let reason = format!("{}: {}", response.status(), String::from_utf8_lossy(response.body()));
                    (reason, retry_after(&response).unwrap_or_default())
                }
                Ok(Err(error)) => (error.to_string(), Duration::ZERO),
                Err(_) => ("no response".to_owned(), Duration::ZERO),
            };

            let at = Instant::now();
            refused(Refusal { node, sent, at, reason });
            self.nodes.lock().failed(node, retry, at);
            sleep(backoff(failures)).await;
            failures += 1;
        }
    }
}

fn retry_after<T>(response: &Response<T>) -> Option<Duration> {
    response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok().map(Duration::from_secs)
}
