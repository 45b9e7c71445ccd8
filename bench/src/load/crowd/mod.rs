//! A crowd: users who each keep one stream open on three nodes, and a backend that publishes to them.
//!
//! A user reads a topic of their own, which has presence, and that of their group. Each is a task that times out, backs off
//! and moves as the TypeScript client does, and checks what it receives. Unlike browsers, users share their HTTP/2
//! connections, since a machine has far fewer descriptors than the crowd has users.

mod backend;
mod events;
mod nodes;
mod presence;
mod protocol;
mod throttle;
mod topics;
mod user;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

pub(crate) use self::backend::{Backend, Refusal};
pub(crate) use self::protocol::Protocol;
use self::throttle::Throttle;
pub(crate) use self::topics::Topics;
use self::user::User;
use super::sequence::{DeliveryErrors, SequenceChecker};
use super::subscribers::ensure_descriptors;
use crate::wire::{Client, Multiplexer, Transport};

pub(crate) const NODES: usize = 3;

/// Users who open their first stream at the same time. Later streams wait for no response.
const ARRIVING_MAX: usize = 1_000;

/// A connection to each node.
type Links = [Multiplexer; NODES];

/// What the users have in common, and what they have received.
#[derive(Debug)]
pub(crate) struct Crowd {
    pub(crate) topics: Topics,
    protocol: Protocol,
    addresses: [SocketAddr; NODES],
    /// The time between the heartbeats of a stream.
    keep_alive: Duration,
    /// By user. The two "publishers" of a checker are the user's [topics](Topics::of).
    received: Vec<Mutex<SequenceChecker>>,
    /// Messages with an id that was not after the stream's cursor.
    behind_cursor: AtomicU64,
    /// By node: the streams that have caught up, and have not begun to move.
    live: [AtomicUsize; NODES],
    attempts: Mutex<Attempts>,
    throttle: Arc<Throttle>,
}

/// How many requests for a stream were sent, and how those have ended that have.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Attempts {
    pub(crate) sent: u64,
    /// Ended by the node, or answered with another status than 200, before the first event.
    pub(crate) refused: u64,
    /// No response, or no heartbeat.
    pub(crate) timed_out: u64,
}

impl Crowd {
    pub(crate) fn new(
        topics: Topics,
        protocol: Protocol,
        addresses: [SocketAddr; NODES],
        keep_alive: Duration,
    ) -> Result<Self> {
        ensure_descriptors(topics.users.div_ceil(Multiplexer::REQUESTS_MAX) * NODES)?;
        Ok(Self {
            topics,
            protocol,
            addresses,
            keep_alive,
            received: (0..topics.users).map(|_| Mutex::new(SequenceChecker::new(2))).collect(),
            behind_cursor: AtomicU64::new(0),
            live: Default::default(),
            attempts: Mutex::default(),
            throttle: Arc::default(),
        })
    }

    /// Starts all users on this runtime, where they stay until it ends.
    pub(crate) async fn arrive(self: &Arc<Self>, runtime: &Handle) -> Result<()> {
        let (client, turns) = (Client::subscriber(Transport::Http2), Arc::new(Semaphore::new(ARRIVING_MAX)));
        tokio::spawn(Arc::clone(&self.throttle).refill(runtime.clone()));
        for first in (0..self.topics.users).step_by(Multiplexer::REQUESTS_MAX) {
            let links = Arc::new(links(&client, self.addresses)?);
            for number in (first..self.topics.users).take(Multiplexer::REQUESTS_MAX) {
                let turn = Arc::clone(&turns).acquire_owned().await?;
                runtime.spawn(User::new(Arc::clone(self), number, turn).run(Arc::clone(&links)));
            }
        }
        Ok(())
    }

    /// The live streams of each node.
    pub(crate) fn live(&self) -> [usize; NODES] {
        self.live.each_ref().map(|live| live.load(Ordering::Relaxed))
    }

    pub(crate) fn is_all_live(&self) -> bool {
        self.live().iter().sum::<usize>() == self.topics.users
    }

    pub(crate) fn attempts(&self) -> Attempts {
        *lock(&self.attempts)
    }

    /// Whether the last message of each topic has reached all of its readers. `published` has the messages of each topic.
    pub(crate) fn has_all(&self, published: &[u64]) -> bool {
        self.expecting(published).all(|(received, expected)| received.has_all(&expected))
    }

    /// The messages that users have received, and what is wrong with them.
    pub(crate) fn deliveries(&self, published: &[u64]) -> (u64, DeliveryErrors) {
        let (mut count, mut errors) = (0, DeliveryErrors::default());
        for (received, expected) in self.expecting(published) {
            count += received.count();
            errors += received.errors(&expected);
        }
        // A message that is late or doubled in its topic is behind the cursor too. The others are late for the other topic.
        let behind_cursor = self.behind_cursor.load(Ordering::Relaxed);
        errors.out_of_order = errors.out_of_order.max(behind_cursor.saturating_sub(errors.duplicates));
        (count, errors)
    }

    fn expecting(&self, published: &[u64]) -> impl Iterator<Item = (MutexGuard<'_, SequenceChecker>, [u64; 2])> {
        self.received.iter().enumerate().map(move |(user, received)| {
            (lock(received), self.topics.of(user).map(|topic| published.get(topic).copied().unwrap_or(0)))
        })
    }
}

fn links(client: &Client, addresses: [SocketAddr; NODES]) -> Result<Links> {
    let [first, second, third] = addresses.map(|address| Multiplexer::new(client, address));
    Ok([first?, second?, third?])
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
