//! The loads of `targets`, and the systems that each is put on.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;

use super::Options;
use super::part::{Overview, Part};
use crate::meter::affinity;
use crate::modes::delivery::{self, LoadLimit};
use crate::modes::{failover, fanout, idle, latency, publish, replay, resume, scale, topics};
use crate::systems::System::{
    self, Centrifugo, Etcd, Floor, Jetstream, JetstreamSync, Mercure, Nats, Nchan, Node, NodeRedis, RedisStreams, Repl,
    Repl3, ReplHub, ReplHub3,
};
use crate::systems::{Setup, SystemsUnderTest};

/// Value size for fan-out: typical for browsers.
const VALUE_BYTES: usize = 150;

/// Value size for durable publishes.
const DURABLE_VALUE_BYTES: usize = 200;

/// Messages sent but not yet delivered in a saturated load.
const IN_FLIGHT: usize = 256;

/// Time that a system gets besides its load, so that one that hangs doesn't stop the run.
const TIMEOUT: Duration = Duration::from_secs(60);
const SCALE_TIMEOUT: Duration = Duration::from_secs(360);

pub(super) type Fanouts = Part<delivery::Options, fanout::Measurement>;
pub(super) type Publishes = Part<publish::Options, publish::Measurement>;

#[derive(Debug, Serialize)]
pub(super) struct Measurements {
    pub(super) paced: Part<delivery::Options, latency::Measurement>,
    pub(super) saturated: Fanouts,
    /// With few messages in flight.
    pub(super) narrow: Fanouts,
    /// With fewer and more subscribers.
    pub(super) wide: Fanouts,
    pub(super) idle: Part<idle::Options, idle::Measurement>,
    pub(super) publish: Publishes,
    pub(super) batches: Publishes,
    pub(super) hub_saturated: Fanouts,
    pub(super) hub_publish: Publishes,
    pub(super) replay: Part<replay::Options, replay::Measurement>,
    pub(super) topics: Part<topics::Options, topics::Measurement>,
    pub(super) resume: Part<resume::Options, resume::Measurement>,
    pub(super) failover: Part<failover::Options, failover::Measurement>,
    pub(super) scale: Part<scale::Options, scale::Measurement>,
}

struct Plan<'a> {
    options: &'a Options,
    overview: &'a mut Overview,
}

impl Measurements {
    pub(super) async fn measure(options: &Options, overview: &mut Overview) -> Result<Self> {
        let core = affinity::last_core()?;
        let free = |systems: &[System]| options.supporting(systems);
        let pinned = |systems: &[System]| {
            let mut under_test = options.supporting(systems);
            under_test.setup.pin.get_or_insert(core);
            under_test
        };
        let mut plan = Plan { options, overview };
        Ok(Self {
            paced: plan.paced(pinned(&[Repl, ReplHub, Mercure, Centrifugo, Nchan, Floor])).await,
            saturated: plan.fanout(free(&[Repl, Centrifugo, Nchan, Node, NodeRedis, Nats]), &[1_000], IN_FLIGHT).await,
            narrow: plan.fanout(free(&[Repl, Nchan]), &[1_000], 16).await,
            wide: plan.fanout(free(&[Repl]), &[100, 2_000, 19_000], IN_FLIGHT).await,
            idle: Part::and(
                plan.idle(free(&[Repl, ReplHub]), options.repeat).await,
                plan.idle(free(&[Mercure, Centrifugo, Nchan, Node]), 1).await,
            ),
            publish: Part::and(
                plan.publish(free(&[Repl, Repl3, JetstreamSync, RedisStreams]), &[1, 64, 256], 1).await,
                plan.publish(free(&[Jetstream, Etcd]), &[64], 1).await,
            ),
            batches: plan.publish(free(&[Repl3]), &[64], 64).await,
            hub_saturated: plan.fanout(pinned(&[ReplHub, Mercure]), &[1_000], IN_FLIGHT).await,
            hub_publish: plan.publish(pinned(&[ReplHub3, Mercure]), &[16], 1).await,
            replay: plan.replay(pinned(&[ReplHub])).await,
            topics: plan.topics(free(&[Repl])).await,
            resume: plan.resume(free(&[Repl])).await,
            failover: plan.failover().await,
            // Last, since it leaves the disk busy.
            scale: plan.scale(free(&[Repl])).await,
        })
    }
}

impl Plan<'_> {
    async fn paced(&mut self, under_test: SystemsUnderTest) -> Part<delivery::Options, latency::Measurement> {
        let load = delivery::Options {
            under_test,
            subscribers: self.options.each(&[1_000]),
            publishers: 8,
            drive: LoadLimit::Rate(20.0),
            batch: 1,
            value_bytes: VALUE_BYTES,
            // Longer, since servers are mostly idle, and CPU time is counted in steps of 10 ms.
            seconds: 1.5 * self.options.seconds,
            warm_up_seconds: self.options.seconds.min(0.5),
        };
        self.overview.measure(self.options.repeat, async || delivery::run("latency", &load).await).await
    }

    async fn fanout(&mut self, under_test: SystemsUnderTest, subscribers: &[usize], in_flight: usize) -> Fanouts {
        let load = delivery::Options {
            under_test,
            subscribers: self.options.each(subscribers),
            publishers: 32,
            drive: LoadLimit::InFlight(in_flight),
            batch: 1,
            value_bytes: VALUE_BYTES,
            seconds: self.options.seconds,
            warm_up_seconds: self.options.seconds.min(1.0),
        };
        self.overview.measure(self.options.repeat, async || delivery::run("fanout", &load).await).await
    }

    async fn idle(&mut self, under_test: SystemsUnderTest, runs: usize) -> Part<idle::Options, idle::Measurement> {
        let load = idle::Options {
            under_test,
            subscribers: self.options.each(&[10_000]),
            seconds: self.options.seconds.min(1.0),
        };
        self.overview.measure(runs, async || idle::run(&load).await).await
    }

    async fn publish(&mut self, under_test: SystemsUnderTest, publishers: &[usize], batch: usize) -> Publishes {
        let load = publish::Options {
            under_test,
            publishers: self.options.each(publishers),
            batch,
            keys: false,
            topics: 1,
            value_bytes: DURABLE_VALUE_BYTES,
            leader_only: true,
            seconds: self.options.seconds,
            warm_up_seconds: self.options.seconds.min(0.5),
        };
        self.overview.measure(self.options.repeat, async || publish::run(&load).await).await
    }

    async fn replay(&mut self, under_test: SystemsUnderTest) -> Part<replay::Options, replay::Measurement> {
        let [others, behind] = [100_000, 100].map(|count| self.options.scaled(count));
        let load = replay::Options { under_test, others, behind, value_bytes: DURABLE_VALUE_BYTES };
        self.overview.measure(self.options.repeat, async || replay::run(&load).await).await
    }

    async fn topics(&mut self, under_test: SystemsUnderTest) -> Part<topics::Options, topics::Measurement> {
        let load = topics::Options {
            under_test,
            topics: self.options.each(&[1, 100_000]),
            history: Vec::new(),
            keys: Vec::new(),
            publishers: 64,
            subscribers: self.options.scaled(100),
            in_flight: IN_FLIGHT,
            value_bytes: VALUE_BYTES,
            seconds: self.options.seconds,
            warm_up_seconds: self.options.seconds.min(1.0),
        };
        self.overview.measure(self.options.repeat, async || topics::run(&load).await).await
    }

    async fn resume(&mut self, under_test: SystemsUnderTest) -> Part<resume::Options, resume::Measurement> {
        let load = resume::Options {
            under_test,
            subscribers: self.options.each(&[10_000]),
            behind: self.options.scaled(1_000),
            rate: 200.0,
            value_bytes: VALUE_BYTES,
            seconds: self.options.seconds,
        };
        self.overview.measure(self.options.repeat, async || resume::run(&load).await).await
    }

    async fn failover(&mut self) -> Part<failover::Options, failover::Measurement> {
        let SystemsUnderTest { systems, setup } = self.options.supporting(&[Repl3]);
        let load = failover::Options { setup, rounds: self.options.rounds, value_bytes: VALUE_BYTES };
        self.overview.measure(usize::from(!systems.is_empty()), async || failover::run(&load).await).await
    }

    async fn scale(&mut self, mut under_test: SystemsUnderTest) -> Part<scale::Options, scale::Measurement> {
        under_test.setup.timeout = self.options.timeout(SCALE_TIMEOUT);
        let load = scale::Options {
            under_test,
            topics: self.options.each(&[100_000, 1_000_000]),
            history: 10,
            value_bytes: 80,
            seconds: 2.0 * self.options.seconds,
        };
        self.overview.measure(1, async || scale::run(&load).await).await
    }
}

impl Options {
    /// Those of these systems that were asked for.
    fn supporting(&self, systems: &[System]) -> SystemsUnderTest {
        let systems = self.under_test.systems.iter().copied().filter(|system| systems.contains(system)).collect();
        SystemsUnderTest { systems, setup: Setup { timeout: self.timeout(TIMEOUT), ..self.under_test.setup.clone() } }
    }

    fn timeout(&self, besides_load: Duration) -> Duration {
        besides_load + Duration::from_secs_f64(2.0 * self.seconds)
    }

    fn each(&self, counts: &[usize]) -> Vec<usize> {
        let mut counts: Vec<_> = counts.iter().map(|count| self.scaled(*count)).collect();
        counts.dedup();
        counts
    }
}
