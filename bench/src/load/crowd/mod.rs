//! A crowd: simulated users who each keep one stream open, and a backend that publishes to them.
//!
//! A user reads a topic of their own, which has presence, and that of their group. Each is a task that behaves like the
//! TypeScript client or like an `EventSource`, and checks what it receives. Behind a proxy, each stream has an HTTP/1.1
//! connection. Otherwise users share HTTP/2 connections, since a machine has far fewer descriptors than a large crowd has users.
//! A smaller crowd can have [a TLS connection for each user](Behaviour::has_own_connections).

mod application;
mod backend;
mod events;
mod https;
mod nodes;
mod presence;
mod protocol;
mod tally;
mod throttle;
mod topics;
mod user;

use std::mem;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

pub(crate) use self::application::{Application, Capacity, Condition, Usage};
pub(crate) use self::backend::{Backend, Refusal};
pub(crate) use self::presence::PresenceLog;
pub(crate) use self::protocol::Protocol;
use self::tally::Tally;
pub(crate) use self::tally::{Attempts, Timeliness};
use self::throttle::Throttle;
pub(crate) use self::topics::Topics;
use self::user::User;
use super::sequence::{DeliveryErrors, SequenceChecker};
use super::subscribers::ensure_descriptors;
use crate::wire::{Client, Link, Multiplexer};

/// How many users open their first stream at the same time, if they arrive early.
const ARRIVING_MAX: usize = 1_000;

/// The same limit for users who each need a TLS handshake.
const CONNECTING_MAX: usize = 100;

/// The first of the consecutive addresses of users with their own connections. All of 127.0.0.0/8 is this machine.
const FIRST_DEVICE: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);

/// What the users have in common, and what they have received.
#[derive(Debug)]
pub(crate) struct Crowd {
    pub(crate) topics: Topics,
    pub(crate) behaviour: Behaviour,
    route: Route,
    /// What each user has received, by the user's number.
    received: Vec<Mutex<Received>>,
    tally: Mutex<Tally>,
    /// The tasks of the users who will leave.
    leavers: Mutex<JoinSet<()>>,
    throttle: Arc<Throttle>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Behaviour {
    pub(crate) protocol: Protocol,
    /// The time between the heartbeats of a stream.
    pub(crate) keep_alive: Duration,
    pub(crate) credentials: Credentials,
    /// Whether each stream has its own TLS connection. Users then reconnect without the [`Throttle`].
    pub(crate) has_own_connections: bool,
    pub(crate) event_sources: Percent,
    pub(crate) leavers: Percent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credentials {
    Token,
    /// A cookie that the [`Application`] knows.
    Session,
    /// The user is a guest with an analytics cookie, and reads only the topic of their group.
    UnrelatedCookie,
}

/// A share of the users, spread evenly over their numbers.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Percent(pub(crate) u8);

/// Where users and the backend send their requests.
#[derive(Clone, Debug)]
pub(crate) enum Route {
    Nodes(Vec<SocketAddr>),
    /// One node, over HTTP/1.1 without TLS.
    PlainNode(SocketAddr),
    Proxy(SocketAddr),
    TlsProxy(SocketAddr),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// Users come before the backend publishes, a limited number at a time.
    Early,
    /// Users all come at once, and read their topics from the beginning.
    Late,
    /// Users all come at once, and read only new messages.
    WithoutHistory,
}

#[derive(Debug)]
struct Received {
    /// The checker treats the user's two [topics](Topics::of) as its two publishers.
    checker: SequenceChecker,
    /// Whether messages are expected. They aren't for a user who has not arrived, has left or has given up.
    is_present: bool,
}

impl Crowd {
    pub(crate) fn new(topics: Topics, route: Route, behaviour: Behaviour) -> Result<Self> {
        let descriptors = match &route {
            Route::Nodes(nodes) if !behaviour.has_own_connections => {
                topics.users.div_ceil(Multiplexer::REQUESTS_MAX) * nodes.len()
            }
            Route::Nodes(_) | Route::PlainNode(_) | Route::TlsProxy(_) => topics.users,
            // The proxy inherits the limit, and needs two descriptors for each stream.
            Route::Proxy(_) => 2 * topics.users,
        };
        ensure_descriptors(descriptors)?;

        let nothing = |_| Mutex::new(Received { checker: SequenceChecker::new(2), is_present: false });
        Ok(Self {
            topics,
            behaviour,
            received: (0..topics.users).map(nothing).collect(),
            tally: Mutex::new(Tally::new(route.addresses().len())),
            route,
            leavers: Mutex::default(),
            throttle: Arc::default(),
        })
    }

    /// Lets the users on this runtime send requests, until it ends.
    pub(crate) fn start_throttle(&self, runtime: &Handle) {
        tokio::spawn(Arc::clone(&self.throttle).refill(runtime.clone()));
    }

    /// Waits until a user may send a request.
    async fn pace(&self) {
        if !self.behaviour.has_own_connections {
            self.throttle.wait().await;
        }
    }

    /// Starts these users on this runtime.
    pub(crate) async fn arrive(
        self: &Arc<Self>,
        users: Range<usize>,
        arrival: Arrival,
        runtime: &Handle,
    ) -> Result<()> {
        let client = self.route.client().with_browser_headers();
        let permits = Arc::new(Semaphore::new(match arrival {
            Arrival::Early if self.behaviour.has_own_connections => CONNECTING_MAX,
            Arrival::Early => ARRIVING_MAX,
            Arrival::Late | Arrival::WithoutHistory => users.len(),
        }));

        for first in users.clone().step_by(Multiplexer::REQUESTS_MAX) {
            let shared_links = self.route.links(&client)?;
            for number in (first..users.end).take(Multiplexer::REQUESTS_MAX) {
                let links = if self.behaviour.has_own_connections {
                    let address = Ipv4Addr::from_bits(FIRST_DEVICE.to_bits() + u32::try_from(number)?);
                    self.route.links(&client.on_device(address.into()))?
                } else {
                    Arc::clone(&shared_links)
                };

                let permit = Arc::clone(&permits).acquire_owned().await?;
                let user = User::new(Arc::clone(self), number, arrival, permit).run(links);
                if self.behaviour.leavers.includes(number) {
                    self.leavers.lock().spawn_on(user, runtime);
                } else {
                    runtime.spawn(user);
                }
            }
        }
        Ok(())
    }

    /// Whether some users have yet to leave.
    pub(crate) fn has_leavers(&self) -> bool {
        !self.leavers.lock().is_empty()
    }

    /// Closes the pages of the users who leave.
    pub(crate) async fn dismiss_leavers(&self) {
        let mut leavers = mem::take(&mut *self.leavers.lock());
        leavers.shutdown().await;
    }

    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock()
    }

    /// The streams that are known to be live on this node. Behind a proxy, users don't know their node.
    pub(crate) fn live_on(&self, node: usize) -> usize {
        match self.route {
            Route::Nodes(_) | Route::PlainNode(_) => *self.tally().live_on(node),
            Route::Proxy(_) | Route::TlsProxy(_) => 0,
        }
    }

    /// Whether the last message of each topic has reached all of its readers. `published` has the messages of each topic.
    pub(crate) fn has_all(&self, published: &[u64]) -> bool {
        self.expecting(published).all(|(received, expected)| received.checker.has_all(&expected))
    }

    /// The messages that users have received, and what is wrong with them.
    pub(crate) fn deliveries(&self, published: &[u64]) -> (u64, DeliveryErrors) {
        let mut count = 0;
        let mut errors = DeliveryErrors::default();
        for (received, expected) in self.expecting(published) {
            count += received.checker.count();
            errors += received.checker.errors(&expected);
        }

        // Duplicates and messages that are out of order within a topic also count as behind the cursor. Any further
        // messages behind the cursor are out of order relative to the user's other topic.
        errors.out_of_order = errors.out_of_order.max(self.tally().behind_cursor.saturating_sub(errors.duplicates));
        (count, errors)
    }

    /// Pairs what each user has received with the number of messages that they should have, for each of their topics.
    fn expecting(&self, published: &[u64]) -> impl Iterator<Item = (MutexGuard<'_, Received>, [u64; 2])> {
        self.received.iter().map(Mutex::lock).enumerate().map(move |(user, received)| {
            let all = self.topics.of(user).map(|topic| published.get(topic).copied().unwrap_or(0));
            let expected = if received.is_present { all } else { [0; 2] };
            (received, expected)
        })
    }
}

impl Percent {
    pub(crate) fn includes(self, user: usize) -> bool {
        let percent = usize::from(self.0);
        user * percent % 100 < percent
    }
}

impl Route {
    fn addresses(&self) -> &[SocketAddr] {
        match self {
            Self::Nodes(nodes) => nodes,
            Self::PlainNode(address) | Self::Proxy(address) | Self::TlsProxy(address) => std::slice::from_ref(address),
        }
    }

    fn client(&self) -> Client {
        match self {
            Self::Nodes(_) | Self::TlsProxy(_) => Client::http2(),
            Self::PlainNode(_) | Self::Proxy(_) => Client::default(),
        }
    }

    /// A link to each address.
    fn links(&self, client: &Client) -> Result<Arc<[Link]>> {
        self.addresses().iter().map(|address| Link::new(client, *address)).collect()
    }
}
