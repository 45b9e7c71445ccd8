//! A world: the settings, features, clients and faults that one seed draws.
//!
//! Each draw leaves out about half of everything. Things that are rare in a full mix then get room (Groce et al., "Swarm
//! Testing", 2012).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use fastrand::Rng;

use super::fault::{Disturbance, Fault};
use super::{ephemerals, keys, limits, rivals};

pub(super) const KIB: u64 = 1024;
pub(super) const MIB: u64 = 1024 * KIB;

/// The key window of [`Feature::ShortKeys`].
const SHORT_KEYS: [&str; 4] = ["--key-max-age", "2s", "--key-max-count", "2000"];

/// Patterns go by activity beyond 2,048 topics, and expiry is paced from 20,000 on.
const MULTITUDES: [usize; 6] = [0, 0, 0, 5000, 5000, 24_000];

/// A multitude needs no more of a disk than this.
const MULTITUDE_DISK_BYTES: u64 = 256 * MIB;

const DISTURBANCES: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) seed: u64,
    /// One or three.
    pub(super) nodes: usize,
    /// Of the topics that evict, one each.
    pub(super) retentions: Vec<Retention>,
    pub(super) checkpoint_bytes: u64,
    pub(super) checkpoint_interval: Duration,
    /// `None`: the default, which no world outlasts.
    pub(super) erase_within: Option<Duration>,
    /// `None`: the defaults, which no world reaches.
    pub(super) key_limit: Option<KeyLimit>,
    /// The number of topics in the [multitude](super::multitude). Zero: it has none.
    pub(super) multitude: usize,
    /// Whether a [crowd](super::crowd) reads the multitude by patterns.
    pub(super) crowd: bool,
    /// Whether answers have [two writers](rivals), and nodes keep hardly any keys.
    pub(super) rivals: bool,
    /// Whether [ephemeral nodes](ephemerals) come and go all the time.
    pub(super) ephemerals: bool,
    /// Whether members, tickets, revocations and subscriptions have [tiny limits](limits).
    pub(super) tiny_limits: bool,
    pub(super) grace: Duration,
    /// The size of each node's own disk. `None`: they use that of the machine.
    pub(super) disk_bytes: Option<u64>,
    pub(super) features: BTreeSet<Feature>,
    /// Each client speaks one of them.
    pub(super) protocols: Vec<Protocol>,
    /// Each selection of topics has a subscriber of each.
    pub(super) paces: Vec<Pace>,
    pub(super) receiver: Manner,
    pub(super) disturbances: Vec<Disturbance>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    Messages(u64),
    Bytes(u64),
    Seconds(u64),
}

/// What the number of [idempotency keys](keys) is limited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLimit {
    EachTopic,
    AllTopics,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    Patterns,
    Batches,
    ManyTopics,
    /// Enough subscribers of one topic for a write group.
    PopularTopic,
    /// Topics that are deleted, expire, or end because their writer has died.
    Churn,
    Answers,
    Presence,
    Hub,
    /// Nodes ask for tokens.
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
    Quick,
    /// Slower than a flood.
    Slow,
    /// Stops reading now and then, as a page whose laptop is closed.
    Stalling,
    /// Leaves its stream now and then, and resumes on another node.
    Resuming,
}

/// How the receiver of the webhook responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manner {
    Quick,
    Slow,
    /// Refuses a request now and then.
    Moody,
    /// Refuses requests with many messages.
    Limited,
}

impl Feature {
    pub(super) const ALL: [Self; 17] = [
        Self::Patterns,
        Self::Batches,
        Self::ManyTopics,
        Self::PopularTopic,
        Self::Churn,
        Self::Answers,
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

impl World {
    /// Draw what is new last, so that a seed keeps the rest of its world.
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut features: BTreeSet<Feature> = about_half(rng, &Feature::ALL).into_iter().collect();
        // By the seed itself, so that the other seeds keep their worlds, and one can ask for such a world.
        let tiny_limits = seed % 4 == 1;
        features.extend([Feature::Presence, Feature::Revocations].into_iter().filter(|_| tiny_limits));
        // The rules for these two count on keys that outlast a fault.
        if features.contains(&Feature::Hub) || features.contains(&Feature::Answers) {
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
        let mut world = Self {
            seed,
            nodes: one_of(rng, &[1, 3, 3]),
            retentions: vec![retention(rng), retention(rng)],
            checkpoint_bytes: one_of(rng, &[16 * KIB, 256 * KIB, 2 * MIB, 16 * MIB]),
            checkpoint_interval: Duration::from_millis(one_of(rng, &[200, 200, 1000, 1000, 5000, 60_000])),
            erase_within: None,
            key_limit: None,
            multitude: 0,
            crowd: false,
            rivals: false,
            ephemerals: false,
            tiny_limits,
            grace: Duration::from_millis(one_of(rng, &[100, 2000, 10_000])),
            disk_bytes: one_of(rng, &[Some(64 * MIB), Some(64 * MIB), Some(128 * MIB), None]),
            features,
            protocols: about_half(rng, &Protocol::ALL),
            paces: about_half(rng, &[Pace::Quick, Pace::Slow, Pace::Stalling, Pace::Resuming]),
            receiver: one_of(rng, &[Manner::Quick, Manner::Slow, Manner::Moody, Manner::Limited]),
            disturbances: Vec::new(),
        };
        let fitting: Vec<Fault> = Fault::ALL.into_iter().filter(|fault| fault.fits(&world)).collect();
        let kinds = about_half(rng, &fitting);
        world.disturbances = (0..DISTURBANCES).map(|_| Disturbance::draw(rng, &kinds, world.nodes)).collect();
        world.erase_within = rng.bool().then(|| Duration::from_secs(one_of(rng, &[2, 8])));
        let key_limit = one_of(rng, &[None, None, Some(KeyLimit::EachTopic), Some(KeyLimit::AllTopics)]);
        world.key_limit = key_limit.filter(|_| !world.has(Feature::ShortKeys));
        let multitude = one_of(rng, &MULTITUDES);
        // A hoard takes too long to fill such a disk.
        if multitude > 0 && world.faults().all(|fault| fault != Fault::Hoard) {
            (world.multitude, world.disk_bytes) = (multitude, world.disk_bytes.and(Some(MULTITUDE_DISK_BYTES)));
        }
        world.rivals = rng.bool() && world.has(Feature::ShortKeys);
        world.crowd = rng.bool() && world.multitude > 0;
        if world.multitude > 0 && world.disk_bytes.is_some() {
            world.disturbances.push(Disturbance::draw_clutter(rng, world.nodes));
        }
        // By the seed itself, which leaves the fixed worlds as they are.
        world.ephemerals = matches!(seed % 6, 0 | 5) && world.nodes > 1 && world.multitude == 0;
        world
    }

    /// Three nodes with frequent checkpoints, subscribers that resume, and nothing else.
    pub(super) fn plain(seed: u64) -> Self {
        Self {
            seed,
            nodes: 3,
            retentions: vec![Retention::Messages(1000)],
            checkpoint_bytes: 64 * KIB,
            checkpoint_interval: Duration::from_millis(500),
            erase_within: None,
            key_limit: None,
            multitude: 0,
            crowd: false,
            rivals: false,
            ephemerals: false,
            tiny_limits: false,
            grace: Duration::from_millis(100),
            disk_bytes: None,
            features: BTreeSet::new(),
            protocols: vec![Protocol::Http11],
            paces: vec![Pace::Resuming],
            receiver: Manner::Quick,
            disturbances: Vec::new(),
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Whether a topic may forget a key while the world lasts.
    pub(super) fn forgets_keys(&self) -> bool {
        self.has(Feature::ShortKeys) || self.key_limit.is_some()
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.disturbances.iter().flat_map(|disturbance| disturbance.faults.iter().copied())
    }

    /// Its settings, as arguments for each node.
    pub(super) fn arguments(&self) -> Vec<String> {
        let milliseconds = |time: Duration| format!("{}ms", time.as_millis());
        let drawn = [
            ("--checkpoint-bytes", self.checkpoint_bytes.to_string()),
            ("--checkpoint-interval", milliseconds(self.checkpoint_interval)),
            ("--presence-grace", milliseconds(self.grace)),
            // All clients have one address.
            ("--max-connection-rate", "1000000".to_owned()),
            ("--max-creation-rate", "1000000".to_owned()),
        ];
        let keys = SHORT_KEYS.into_iter().filter(|_| self.has(Feature::ShortKeys)).map(str::to_owned);
        let erasing = self.erase_within.map(|time| ("--erase-within", milliseconds(time)));
        let key_limit = self.key_limit.map(|limit| match limit {
            KeyLimit::EachTopic => ("--key-max-count", keys::KEPT.to_string()),
            KeyLimit::AllTopics => ("--key-max-total", keys::TOTAL.to_string()),
        });
        let rivals = self.rivals.then(|| ("--key-max-total", rivals::KEYS_MAX.to_string()));
        let silence = self.ephemerals.then(|| ("--ephemeral-timeout", milliseconds(ephemerals::TIMEOUT)));
        let settings = drawn.into_iter().chain(erasing).chain(key_limit).chain(rivals).chain(silence);
        let limits = limits::arguments(self.has(Feature::Hub)).into_iter().filter(|_| self.tiny_limits);
        settings.flat_map(|(flag, value)| [flag.to_owned(), value]).chain(keys).chain(limits).collect()
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, retentions, checkpoint_interval, grace, features, protocols, paces, receiver, .. } = self;
        let disks = self.disk_bytes.map_or("the machine's".to_owned(), |bytes| format!("{} MiB", bytes / MIB));
        writeln!(
            f,
            "  settings: {nodes} nodes, retention {retentions:?}, checkpoints at {} KiB or {checkpoint_interval:?}, \
             erasing within {:?}, grace {grace:?}, disks {disks}",
            self.checkpoint_bytes / KIB,
            self.erase_within
        )?;
        let crowd = if self.crowd { " with a crowd" } else { "" };
        let limits = if self.tiny_limits { ", tiny limits" } else { "" };
        writeln!(
            f,
            "  scale:    {} more topics{crowd}, keys limited for {:?}{limits}",
            self.multitude, self.key_limit
        )?;
        writeln!(f, "  features: {features:?}{}", if self.rivals { ", and rivals" } else { "" })?;
        writeln!(f, "  clients:  {protocols:?}, subscribers {paces:?}, receiver {receiver:?}")?;
        let faults: Vec<String> = self.disturbances.iter().map(Disturbance::to_string).collect();
        write!(f, "  faults:   {}{}", faults.join("; "), if self.ephemerals { "; ephemeral nodes" } else { "" })
    }
}

pub(super) fn one_of<T: Clone>(rng: &mut Rng, choices: &[T]) -> T {
    rng.choice(choices).cloned().expect("a choice")
}

/// At least one.
fn about_half<T: Clone>(rng: &mut Rng, all: &[T]) -> Vec<T> {
    let some: Vec<T> = all.iter().filter(|_| rng.bool()).cloned().collect();
    if some.is_empty() { vec![one_of(rng, all)] } else { some }
}
