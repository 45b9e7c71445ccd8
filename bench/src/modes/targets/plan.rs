//! The workloads that check the performance targets, and the systems that each runs against.

use std::time::Duration;

use serde::Serialize;

use super::Options;
use super::runs::{Runner, Runs};
use crate::modes::delivery::{self, LoadLimit};
use crate::modes::{failover, fanout, idle, latency, publish, resume, users};
use crate::systems::System::{
    self, Axum, Baseline, Centrifugo, Etcd, Jetstream, JetstreamSync, Mercure, Nats, Nchan, Node, NodeRedis,
    RedisStreams, Repl, Repl3, ReplHub, ReplHub3,
};
use crate::systems::{Selection, Setup, SystemsUnderTest};

/// Value size for fan-out: typical for browsers.
const VALUE_BYTES: usize = 150;

/// Value size for durable publishes.
const DURABLE_VALUE_BYTES: usize = 200;

/// Messages sent but not yet delivered in a saturated workload.
pub(super) const IN_FLIGHT: usize = 256;

/// Timeout on top of the workload's duration, so that a system that hangs doesn't stop the run.
const TIMEOUT: Duration = Duration::from_secs(60);
const RESUME_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) type PacedRuns = Runs<delivery::Workload, latency::Measurement>;
pub(super) type IdleRuns = Runs<idle::Options, idle::Measurement>;
pub(super) type ResumeRuns = Runs<resume::Options, resume::Measurement>;
pub(super) type FanoutRuns = Runs<delivery::Workload, fanout::Measurement>;
pub(super) type PublishRuns = Runs<publish::Options, publish::Measurement>;

#[derive(Debug, Serialize)]
pub(super) struct Measurements {
    /// The runs at a low, fixed publish rate.
    pub(super) paced: PacedRuns,
    pub(super) saturated: FanoutRuns,
    #[serde(rename = "narrow")]
    pub(super) low_in_flight: FanoutRuns,
    #[serde(rename = "wide")]
    pub(super) by_subscribers: FanoutRuns,
    pub(super) idle: IdleRuns,
    pub(super) publish: PublishRuns,
    pub(super) batches: PublishRuns,
    /// These runs and those of the next field use the Mercure protocol.
    pub(super) hub_saturated: FanoutRuns,
    pub(super) hub_publish: PublishRuns,
    /// These runs and those of the next field differ only in their number of topics.
    pub(super) one_topic: PublishRuns,
    pub(super) many_topics: PublishRuns,
    pub(super) resume: ResumeRuns,
    pub(super) failover: Runs<failover::Options, failover::Measurement>,
}

pub(super) struct Plan<'a> {
    pub(super) options: &'a Options,
    pub(super) runner: &'a mut Runner,
    /// The size of a message's value in the workloads that have subscribers.
    pub(super) value_bytes: usize,
}

impl Measurements {
    /// Measures all workloads. Some of them pin their servers to `core`.
    pub(super) async fn measure(options: &Options, runner: &mut Runner, core: usize) -> Self {
        let unpinned = |systems: &[System]| options.selected(systems);
        let pinned = |systems: &[System]| options.pinned(systems, core);
        let mut plan = Plan { options, runner, value_bytes: VALUE_BYTES };
        Self {
            // `ReplHub` is `repl` as a Mercure hub; a `3` means three nodes. `Baseline` is a minimal server that only
            // writes to sockets: the lower bound for the cost of a delivery.
            paced: plan.paced(pinned(&[Repl, ReplHub, Mercure, Centrifugo, Nchan, Baseline])).await,
            saturated: plan
                .fanout(unpinned(&[Repl, Centrifugo, Nchan, Node, NodeRedis, Nats]), &[1_000], IN_FLIGHT)
                .await,
            low_in_flight: plan.fanout(unpinned(&[Repl, Nchan]), &[1_000], 16).await,
            by_subscribers: plan.fanout(unpinned(&[Repl]), &[100, 2_000, 19_000], IN_FLIGHT).await,
            idle: Runs::merge(
                plan.idle(unpinned(&[Repl, ReplHub]), 10_000, options.repeat).await,
                plan.idle(unpinned(&[Mercure, Centrifugo, Nchan, Node]), 10_000, 1).await,
            ),
            publish: Runs::merge(
                plan.publish(unpinned(&[Repl, Repl3, JetstreamSync, RedisStreams, Axum]), &[1, 64, 256], 1).await,
                plan.publish(unpinned(&[Jetstream, Etcd]), &[64], 1).await,
            ),
            batches: plan.publish(unpinned(&[Repl3]), &[64], 64).await,
            hub_saturated: plan.fanout(pinned(&[ReplHub, Mercure]), &[1_000], IN_FLIGHT).await,
            hub_publish: plan.publish(pinned(&[ReplHub3, Mercure]), &[16], 1).await,
            one_topic: plan.publish_to_topics(unpinned(&[Repl]), 1).await,
            many_topics: plan.publish_to_topics(unpinned(&[Repl]), 100_000).await,
            resume: plan.resume(unpinned(&[Repl]), 1_000, options.repeat).await,
            failover: plan.failover().await,
        }
    }
}

impl Plan<'_> {
    pub(super) async fn paced(&mut self, under_test: SystemsUnderTest) -> PacedRuns {
        let workload = delivery::Workload {
            under_test,
            subscribers: self.options.scaled_counts(&[1_000]),
            publishers: 8,
            limit: LoadLimit::Rate(20.0),
            batch: 1,
            value_bytes: self.value_bytes,
            // These runs are longer, since the servers are mostly idle, and CPU time is counted in steps of 10 ms.
            seconds: 1.5 * self.options.seconds,
            warm_up_seconds: self.options.seconds.min(0.5),
        };
        let run = async || delivery::run("latency", &workload, latency::Measurement).await;
        self.runner.measure(self.options.repeat, run).await
    }

    pub(super) async fn users(
        &mut self,
        under_test: SystemsUnderTest,
        rate: f64,
        publishers: usize,
    ) -> Runs<delivery::Workload, users::Measurement> {
        let workload = delivery::Workload {
            under_test,
            subscribers: self.options.scaled_counts(&[2_000]),
            publishers,
            limit: LoadLimit::Rate(rate),
            batch: 1,
            value_bytes: self.value_bytes,
            seconds: 1.5 * self.options.seconds,
            // The warm-up lasts until every user has had a message.
            warm_up_seconds: self.options.seconds.min(2_000.0 / rate),
        };
        let run = async || delivery::run("users", &workload, users::Measurement).await;
        self.runner.measure(self.options.repeat, run).await
    }

    pub(super) async fn fanout(
        &mut self,
        under_test: SystemsUnderTest,
        subscribers: &[usize],
        in_flight: usize,
    ) -> FanoutRuns {
        let workload = delivery::Workload {
            under_test,
            subscribers: self.options.scaled_counts(subscribers),
            publishers: 32,
            limit: LoadLimit::InFlight(in_flight),
            batch: 1,
            value_bytes: self.value_bytes,
            seconds: self.options.seconds,
            warm_up_seconds: self.options.seconds.min(1.0),
        };
        let run = async || delivery::run("fanout", &workload, fanout::Measurement).await;
        self.runner.measure(self.options.repeat, run).await
    }

    pub(super) async fn idle(&mut self, under_test: SystemsUnderTest, subscribers: usize, runs: usize) -> IdleRuns {
        let workload = idle::Options {
            systems: Selection(under_test.systems),
            subscribers: self.options.scaled_counts(&[subscribers]),
            arrival_seconds: 0.0,
            seconds: self.options.seconds.min(1.0),
            clients: under_test.setup.clients,
            setup: under_test.setup,
        };
        self.runner.measure(runs, async || idle::run(&workload).await).await
    }

    async fn publish(&mut self, under_test: SystemsUnderTest, publishers: &[usize], batch: usize) -> PublishRuns {
        let workload = publish::Options {
            systems: Selection(under_test.systems),
            publishers: self.options.scaled_counts(publishers),
            batch,
            idempotency_keys: false,
            topics: 1,
            value_bytes: DURABLE_VALUE_BYTES,
            leader_only: true,
            seconds: self.options.seconds,
            warm_up_seconds: self.options.seconds.min(0.5),
            setup: under_test.setup,
        };
        self.runner.measure(self.options.repeat, async || publish::run(&workload).await).await
    }

    async fn publish_to_topics(&mut self, under_test: SystemsUnderTest, topics: usize) -> PublishRuns {
        let workload = publish::Options {
            systems: Selection(under_test.systems),
            publishers: vec![64],
            batch: 1,
            idempotency_keys: false,
            topics: self.options.scaled(topics),
            value_bytes: self.value_bytes,
            leader_only: true,
            seconds: self.options.seconds,
            warm_up_seconds: self.options.seconds.min(1.0),
            setup: under_test.setup,
        };
        self.runner.measure(self.options.repeat, async || publish::run(&workload).await).await
    }

    pub(super) async fn resume(&mut self, mut under_test: SystemsUnderTest, behind: usize, runs: usize) -> ResumeRuns {
        under_test.setup.timeout = self.options.timeout(RESUME_TIMEOUT);
        let workload = resume::Options {
            systems: Selection(under_test.systems),
            subscribers: self.options.scaled_counts(&[10_000]),
            behind: self.options.scaled(behind),
            rate: 200.0,
            value_bytes: self.value_bytes,
            seconds: self.options.seconds,
            clients: under_test.setup.clients,
            setup: under_test.setup,
        };
        self.runner.measure(runs, async || resume::run(&workload).await).await
    }

    async fn failover(&mut self) -> Runs<failover::Options, failover::Measurement> {
        let SystemsUnderTest { systems, setup } = self.options.selected(&[Repl3]);
        let workload = failover::Options { setup, kills: self.options.kills, value_bytes: self.value_bytes };
        self.runner.measure(usize::from(!systems.is_empty()), async || failover::run(&workload).await).await
    }
}

impl Options {
    /// The subset of `systems` selected on the command line.
    pub(super) fn selected(&self, systems: &[System]) -> SystemsUnderTest {
        let setup = Setup { timeout: self.timeout(TIMEOUT), ..self.setup.clone() };
        self.systems.under_test(setup, |system| systems.contains(&system))
    }

    /// Like [`Self::selected`], but pins the servers to `core`, unless the command line names another core.
    pub(super) fn pinned(&self, systems: &[System], core: usize) -> SystemsUnderTest {
        let mut under_test = self.selected(systems);
        under_test.setup.pinned_core.get_or_insert(core);
        under_test
    }

    fn timeout(&self, margin: Duration) -> Duration {
        margin + Duration::from_secs_f64(2.0 * self.seconds)
    }

    pub(super) fn scaled_counts(&self, counts: &[usize]) -> Vec<usize> {
        let mut counts: Vec<_> = counts.iter().map(|count| self.scaled(*count)).collect();
        counts.dedup();
        counts
    }
}
