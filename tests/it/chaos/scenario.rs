//! A scenario: the settings, features, clients and faults that one seed generates.
//!
//! Each scenario omits about half of everything, so that behaviour that is rare in a full mix gets exercised (Groce et
//! al., "Swarm Testing", 2012).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use fastrand::Rng;

use super::fault::{Fault, FaultPhase};
use super::{competing_writers, ephemerals, keys, limits};

pub(super) const KIB: u64 = 1024;
pub(super) const MIB: u64 = 1024 * KIB;

/// The arguments that shorten the lifetime of idempotency keys, for [`Feature::ShortKeys`].
const SHORT_KEYS: [&str; 4] = ["--key-max-age", "2s", "--key-max-count", "2000"];

/// The choices for the number of extra topics. They exceed two thresholds at which a node changes its algorithm: beyond
/// 2,048 topics it matches patterns only against recently active ones, and from 20,000 on it spreads expiry over time.
const EXTRA_TOPICS: [usize; 6] = [0, 0, 0, 5000, 5000, 24_000];

/// This disk size is enough for the largest number of topics.
const MANY_TOPICS_DISK_BYTES: u64 = 256 * MIB;

/// The round trip between voters in different regions.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(60);

const PHASES: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    /// One or three.
    pub(super) nodes: usize,
    /// The round trip between the voters, if they are distant.
    pub(super) round_trip: Option<Duration>,
    /// The retention of each topic that evicts.
    pub(super) retentions: Vec<Retention>,
    pub(super) checkpoint_bytes: u64,
    pub(super) checkpoint_interval: Duration,
    /// `None` means the default, which is longer than any scenario.
    pub(super) erase_within: Option<Duration>,
    /// `None` means the defaults, which no scenario reaches.
    pub(super) key_limit: Option<KeyLimit>,
    /// The number of topics in the workload with [many topics](super::many_topics), or zero without it.
    pub(super) extra_topics: usize,
    /// Whether [many pattern readers](super::pattern_fanout) subscribe to those topics.
    pub(super) pattern_fanout: bool,
    /// Whether [two writers](competing_writers) compete for topics while nodes keep hardly any keys.
    pub(super) competing_writers: bool,
    /// Whether [ephemeral nodes](ephemerals) join and leave throughout.
    pub(super) ephemerals: bool,
    /// Whether members, tickets, revocations and subscriptions have [tiny limits](limits).
    pub(super) tiny_limits: bool,
    /// The grace period of presence.
    pub(super) grace: Duration,
    /// The size of each node's own disk. With `None`, the nodes use the machine's disk.
    pub(super) disk_bytes: Option<u64>,
    pub(super) features: BTreeSet<Feature>,
    /// Each client speaks one of these protocols.
    pub(super) protocols: Vec<Protocol>,
    /// Each selection of topics has one subscriber with each pace.
    pub(super) paces: Vec<Pace>,
    pub(super) receiver: ReceiverMode,
    pub(super) phases: Vec<FaultPhase>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    Messages(u64),
    Bytes(u64),
    Seconds(u64),
}

/// The scope of the limit on the number of [idempotency keys](keys).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLimit {
    EachTopic,
    AllTopics,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    Patterns,
    Batches,
    MultiTopicBatches,
    /// One topic has so many subscribers that a node serves them as a write group, in which one task writes to all
    /// streams.
    PopularTopic,
    /// Topics are deleted, expire, or end because their writer has abandoned them.
    Churn,
    StreamedResponses,
    Presence,
    Hub,
    /// Nodes require tokens, and users are revoked.
    Revocations,
    Webhook,
    Outbox,
    Backups,
    /// A backup's reader stops reading, and then all topics are deleted.
    StalledBackup,
    Tls,
    Gzip,
    /// Some publishers send no idempotency keys.
    Keyless,
    /// Nodes forget idempotency keys within seconds.
    ShortKeys,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Http10,
    Http11,
    Http2,
}

/// How a subscriber reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Fast,
    /// Reads more slowly than a flood publishes.
    Slow,
    /// Stops reading now and then, like a page on a laptop that is closed.
    Stalling,
    /// Disconnects now and then, and resumes on another node.
    Resuming,
}

/// How the receiver of the webhook responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReceiverMode {
    Fast,
    Slow,
    /// Refuses a request now and then.
    Flaky,
    /// Refuses requests with many messages.
    SizeLimited,
}

impl Feature {
    pub(super) const ALL: [Self; 17] = [
        Self::Patterns,
        Self::Batches,
        Self::MultiTopicBatches,
        Self::PopularTopic,
        Self::Churn,
        Self::StreamedResponses,
        Self::Presence,
        Self::Hub,
        Self::Revocations,
        Self::Webhook,
        Self::Outbox,
        Self::Backups,
        Self::StalledBackup,
        Self::Tls,
        Self::Gzip,
        Self::Keyless,
        Self::ShortKeys,
    ];
}

impl Protocol {
    pub(super) const ALL: [Self; 3] = [Self::Http10, Self::Http11, Self::Http2];
}

impl Scenario {
    /// Generates the scenario of a seed. Add new draws at the end, so that each seed keeps the rest of its scenario.
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut features: BTreeSet<Feature> = random_subset(rng, &Feature::ALL).into_iter().collect();

        // This choice uses the seed's value instead of the random generator. It therefore doesn't shift the later
        // random choices, and a seed with tiny limits is easy to pick.
        let tiny_limits = seed % 4 == 1;
        if tiny_limits {
            features.extend([Feature::Presence, Feature::Revocations]);
        }
        // The checks of these two features need idempotency keys that live longer than a fault lasts.
        if features.contains(&Feature::Hub) || features.contains(&Feature::StreamedResponses) {
            features.remove(&Feature::ShortKeys);
        }
        if !features.contains(&Feature::Backups) {
            features.remove(&Feature::StalledBackup);
        }

        let retention = |rng: &mut Rng| match rng.u8(..3) {
            0 => Retention::Messages(one_of(rng, &[0, 10, 200, 1000])),
            1 => Retention::Bytes(one_of(rng, &[32 * KIB, 512 * KIB, 2 * MIB])),
            _ => Retention::Seconds(one_of(rng, &[1, 3])),
        };
        let mut scenario = Self {
            seed,
            nodes: one_of(rng, &[1, 3, 3]),
            round_trip: None,
            retentions: vec![retention(rng), retention(rng)],
            checkpoint_bytes: one_of(rng, &[16 * KIB, 256 * KIB, 2 * MIB, 16 * MIB]),
            checkpoint_interval: Duration::from_millis(one_of(rng, &[200, 200, 1000, 1000, 5000, 60_000])),
            erase_within: None,
            key_limit: None,
            extra_topics: 0,
            pattern_fanout: false,
            competing_writers: false,
            ephemerals: false,
            tiny_limits,
            grace: Duration::from_millis(one_of(rng, &[100, 2000, 10_000])),
            disk_bytes: one_of(rng, &[Some(64 * MIB), Some(64 * MIB), Some(128 * MIB), None]),
            features,
            protocols: random_subset(rng, &Protocol::ALL),
            paces: random_subset(rng, &[Pace::Fast, Pace::Slow, Pace::Stalling, Pace::Resuming]),
            receiver: one_of(
                rng,
                &[ReceiverMode::Fast, ReceiverMode::Slow, ReceiverMode::Flaky, ReceiverMode::SizeLimited],
            ),
            phases: Vec::new(),
        };

        let fitting: Vec<Fault> = Fault::ALL.into_iter().filter(|fault| fault.fits(&scenario)).collect();
        let kinds = random_subset(rng, &fitting);
        scenario.phases = (0..PHASES).map(|_| FaultPhase::draw(rng, &kinds, scenario.nodes)).collect();

        scenario.erase_within = rng.bool().then(|| Duration::from_secs(one_of(rng, &[2, 8])));
        let key_limit = one_of(rng, &[None, None, Some(KeyLimit::EachTopic), Some(KeyLimit::AllTopics)]);
        if !scenario.has(Feature::ShortKeys) {
            scenario.key_limit = key_limit;
        }

        let extra_topics = one_of(rng, &EXTRA_TOPICS);
        // Many topics need a larger disk, which `FillTopic` would take too long to fill.
        if extra_topics > 0 && scenario.faults().all(|fault| fault != Fault::FillTopic) {
            scenario.extra_topics = extra_topics;
            scenario.disk_bytes = scenario.disk_bytes.and(Some(MANY_TOPICS_DISK_BYTES));
        }

        scenario.competing_writers = rng.bool() && scenario.has(Feature::ShortKeys);
        scenario.pattern_fanout = rng.bool() && scenario.extra_topics > 0;
        if scenario.extra_topics > 0 && scenario.disk_bytes.is_some() {
            scenario.phases.push(FaultPhase::draw_disk_watermark(rng, scenario.nodes));
        }

        // These choices use the seed's value instead of the random generator, so they don't shift the random choices of
        // the fixed scenarios.
        scenario.ephemerals = matches!(seed % 6, 0 | 5) && scenario.nodes > 1 && scenario.extra_topics == 0;
        if seed % 5 == 2 && scenario.nodes > 1 && scenario.extra_topics == 0 {
            scenario.round_trip = Some(DISTANT_ROUND_TRIP);
        }
        if scenario.has(Feature::Webhook) {
            let faults = vec![Fault::ReceiverDown, Fault::KillLeader];
            scenario.phases.insert(0, FaultPhase { faults, duration: Duration::ZERO, burst: false });
        }
        scenario
    }

    /// Returns a scenario with three nodes, frequent checkpoints, subscribers that resume, and no other features.
    pub(super) fn minimal(seed: u64) -> Self {
        Self {
            seed,
            nodes: 3,
            round_trip: None,
            retentions: vec![Retention::Messages(1000)],
            checkpoint_bytes: 64 * KIB,
            checkpoint_interval: Duration::from_millis(500),
            erase_within: None,
            key_limit: None,
            extra_topics: 0,
            pattern_fanout: false,
            competing_writers: false,
            ephemerals: false,
            tiny_limits: false,
            grace: Duration::from_millis(100),
            disk_bytes: None,
            features: BTreeSet::new(),
            protocols: vec![Protocol::Http11],
            paces: vec![Pace::Resuming],
            receiver: ReceiverMode::Fast,
            phases: Vec::new(),
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Whether a topic may forget a key during the scenario.
    pub(super) fn forgets_keys(&self) -> bool {
        self.has(Feature::ShortKeys) || self.key_limit.is_some()
    }

    /// Whether more may be published than the webhook's backlog holds.
    pub(super) fn floods(&self) -> bool {
        self.faults().any(|fault| fault == Fault::Flood)
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.phases.iter().flat_map(|phase| phase.faults.iter().copied())
    }

    /// The scenario's settings, as arguments for each node.
    pub(super) fn arguments(&self) -> Vec<String> {
        let milliseconds = |time: Duration| format!("{}ms", time.as_millis());
        let drawn = [
            ("--checkpoint-bytes", self.checkpoint_bytes.to_string()),
            ("--checkpoint-interval", milliseconds(self.checkpoint_interval)),
            ("--presence-grace", milliseconds(self.grace)),
            // All clients share one address, so they would exceed the default rate limits.
            ("--max-connection-rate", "1000000".to_owned()),
            ("--max-creation-rate", "1000000".to_owned()),
        ];

        let erasing = self.erase_within.map(|time| ("--erase-within", milliseconds(time)));
        let key_limit = self.key_limit.map(|limit| match limit {
            KeyLimit::EachTopic => ("--key-max-count", keys::KEPT.to_string()),
            KeyLimit::AllTopics => ("--key-max-total", keys::TOTAL.to_string()),
        });
        let competing_writers =
            self.competing_writers.then(|| ("--key-max-total", competing_writers::KEYS_MAX.to_string()));
        let ephemeral_timeout = self.ephemerals.then(|| ("--ephemeral-timeout", milliseconds(ephemerals::TIMEOUT)));
        let settings =
            drawn.into_iter().chain(erasing).chain(key_limit).chain(competing_writers).chain(ephemeral_timeout);

        let mut arguments: Vec<String> = settings.flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
        if self.has(Feature::ShortKeys) {
            arguments.extend(SHORT_KEYS.map(str::to_owned));
        }
        if self.tiny_limits {
            arguments.extend(limits::arguments(self.has(Feature::Hub)));
        }
        arguments
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, retentions, checkpoint_interval, grace, features, protocols, paces, receiver, .. } = self;
        let disks = self.disk_bytes.map_or("the machine's".to_owned(), |bytes| format!("{} MiB", bytes / MIB));
        let distance = self.round_trip.map(|round_trip| format!(" {round_trip:?} apart")).unwrap_or_default();
        writeln!(
            f,
            "  settings: {nodes} nodes{distance}, retention {retentions:?}, checkpoints at {} KiB or {checkpoint_interval:?}, \
             erasing within {:?}, grace {grace:?}, disks {disks}",
            self.checkpoint_bytes / KIB,
            self.erase_within
        )?;

        let pattern_fanout = if self.pattern_fanout { " with pattern fan-out" } else { "" };
        let limits = if self.tiny_limits { ", tiny limits" } else { "" };
        writeln!(
            f,
            "  scale:    {} more topics{pattern_fanout}, keys limited for {:?}{limits}",
            self.extra_topics, self.key_limit
        )?;

        writeln!(f, "  features: {features:?}{}", if self.competing_writers { ", and competing writers" } else { "" })?;
        writeln!(f, "  clients:  {protocols:?}, subscribers {paces:?}, receiver {receiver:?}")?;
        let faults: Vec<String> = self.phases.iter().map(FaultPhase::to_string).collect();
        write!(f, "  faults:   {}{}", faults.join("; "), if self.ephemerals { "; ephemeral nodes" } else { "" })
    }
}

pub(super) fn one_of<T: Clone>(rng: &mut Rng, choices: &[T]) -> T {
    rng.choice(choices).cloned().expect("a choice")
}

/// A random subset with about half of the items, and at least one.
fn random_subset<T: Clone>(rng: &mut Rng, all: &[T]) -> Vec<T> {
    let some: Vec<T> = all.iter().filter(|_| rng.bool()).cloned().collect();
    if some.is_empty() { vec![one_of(rng, all)] } else { some }
}
