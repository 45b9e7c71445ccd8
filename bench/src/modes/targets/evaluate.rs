//! Compares measurements with the performance targets. Labels show the unscaled workload, even with `--scale-down`.
//! `ReplHub` is `repl` as a Mercure hub; a `3` means three nodes.
//!
//! Each target is a ratio or a size, because absolute times and rates only describe the machine.

use serde::Serialize;

use self::Bound::{AtLeast, AtMost};
use super::Options;
use super::plan::{FanoutRuns, Measurements, PublishRuns};
use crate::meter::counts::to_f64;
use crate::modes::publish;
use crate::report::{Table, count, number};
use crate::systems::System::{
    self, Etcd, Jetstream, JetstreamSync, Mercure, Nats, Nchan, Node, NodeRedis, Repl, Repl3, ReplHub,
};

#[derive(Clone, Debug, Serialize)]
pub(super) struct Target {
    what: String,
    measured: String,
    target: String,
    /// `None` if a required measurement is missing.
    met: Option<bool>,
}

#[derive(Clone, Copy)]
pub(super) enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

pub(super) fn targets(results: &Measurements, options: &Options) -> Vec<Target> {
    [
        paced(results),
        saturated(results, options),
        idle(results),
        durable(results, options),
        growth(results),
        mercure_hub(results),
    ]
    .concat()
}

/// Fan-out at a low, fixed publish rate.
fn paced(Measurements { paced, .. }: &Measurements) -> Vec<Target> {
    let cpu = |system| paced.median(|row| row.0.system == system, |row| row.0.server_us_per_delivery);
    let p99 = |system| paced.median(|row| row.0.system == system, |row| ms(row.0.delivery.p99_us));
    vec![
        Target::against("paced: CPU per delivery", cpu, [Repl, Nchan], AtMost(0.75)),
        Target::against("paced: delivery p99", p99, [Repl, Nchan], AtMost(1.0)),
    ]
}

/// Fan-out at full load.
fn saturated(
    Measurements { saturated, low_in_flight, by_subscribers, .. }: &Measurements,
    options: &Options,
) -> Vec<Target> {
    let what = |subscribers| format!("fan-out to {}: deliveries/CPU-s", count(subscribers));
    let by_subscribers = |size| {
        by_subscribers
            .median(|row| row.0.subscribers == options.scaled(size), |row| row.0.deliveries_per_server_cpu_second)
    };
    let (saturated, low_in_flight) =
        (|system| saturated.per_cpu_second(system), |system| low_in_flight.per_cpu_second(system));
    vec![
        Target::against(&what(1_000), saturated, [Repl, Nchan], AtLeast(50.0)),
        Target::against(&what(1_000), saturated, [Repl, Node], AtLeast(60.0)),
        Target::against(&what(1_000), saturated, [Repl, NodeRedis], AtLeast(13.0)),
        Target::against(&what(1_000), saturated, [Repl, Nats], AtLeast(10.0)),
        Target::against("fan-out with 16 in flight: deliveries/CPU-s", low_in_flight, [Repl, Nchan], AtLeast(4.0)),
        Target::ratio(
            "fan-out to 19,000: CPU per delivery, against 100 subscribers",
            [100, 19_000].map(by_subscribers),
            AtMost(1.25),
        ),
    ]
}

fn idle(Measurements { idle, .. }: &Measurements) -> Vec<Target> {
    let memory = |system| idle.median(|row| row.system == system, |row| row.pss_kib_per_subscriber);
    vec![
        Target::new("idle: memory per stream", memory(Repl), AtMost(3.0), " KiB"),
        Target::new("idle: memory per Mercure stream", memory(ReplHub), AtMost(4.0), " KiB"),
    ]
}

fn durable(Measurements { publish, batches, .. }: &Measurements, options: &Options) -> Vec<Target> {
    let per_second = |count| move |system| publish.at(system, options.scaled(count), |row| row.acks_per_second);
    let per_cpu = |count| move |system| publish.at(system, options.scaled(count), |row| row.acks_per_server_cpu_second);
    let batched = [batches.median(|_| true, |row| row.acks_per_server_cpu_second), per_cpu(64)(JetstreamSync)];
    vec![
        Target::against("3 nodes, 64 publishers: acks/CPU-s", per_cpu(64), [Repl3, Jetstream], AtLeast(1.0)),
        Target::against("3 nodes, 64 publishers: acks/s", per_second(64), [Repl3, Jetstream], AtLeast(1.0)),
        Target::against("3 nodes, 64 publishers: acks/CPU-s", per_cpu(64), [Repl3, Etcd], AtLeast(5.0)),
        Target::against("3 nodes, 64 publishers: acks/s", per_second(64), [Repl3, Etcd], AtLeast(5.0)),
        Target::ratio("3 nodes, batches of 64: acks/CPU-s, against unbatched jetstream-sync", batched, AtLeast(8.0)),
    ]
}

fn growth(Measurements { one_topic, many_topics, .. }: &Measurements) -> Vec<Target> {
    let acks_per_cpu = [one_topic, many_topics].map(|runs| runs.median(|_| true, |row| row.acks_per_server_cpu_second));
    let memory = many_topics.median(|_| true, |row| row.pss_mib);
    vec![
        Target::ratio("100,000 topics: CPU per publish, against one topic", acks_per_cpu, AtMost(1.25)),
        Target::new("100,000 topics: memory", memory, AtMost(351.0), " MiB"),
    ]
}

fn mercure_hub(results: &Measurements) -> Vec<Target> {
    let cpu = |system| results.paced.median(|row| row.0.system == system, |row| row.0.server_us_per_delivery);
    let deliveries = |system| results.hub_saturated.per_cpu_second(system);
    vec![
        Target::against("hub, paced: CPU per delivery", cpu, [ReplHub, Mercure], AtMost(0.6)),
        Target::against("hub, fan-out to 1,000: deliveries/CPU-s", deliveries, [ReplHub, Mercure], AtLeast(25.0)),
    ]
}

impl FanoutRuns {
    pub(super) fn per_cpu_second(&self, system: System) -> Option<f64> {
        self.median(|row| row.0.system == system, |row| row.0.deliveries_per_server_cpu_second)
    }
}

impl PublishRuns {
    pub(super) fn at<F: Into<Option<f64>>>(
        &self,
        system: System,
        publishers: usize,
        metric: fn(&publish::Measurement) -> F,
    ) -> Option<f64> {
        self.median(|row| row.system == system && row.publishers == publishers, metric)
    }
}

pub(super) fn ms(us: u64) -> f64 {
    to_f64(us) / 1_000.0
}

impl Target {
    pub(super) fn new(what: &str, measured: Option<f64>, bound: Bound, unit: &str) -> Self {
        // Zero means that the run was too short for anything to be counted.
        let measured = measured.filter(|measured| measured.is_normal());
        let (sign, limit, met) = match bound {
            AtLeast(limit) => ("≥", limit, measured.map(|measured| measured >= limit)),
            AtMost(limit) => ("≤", limit, measured.map(|measured| measured <= limit)),
        };
        let text = measured.map_or_else(|| "–".to_owned(), |measured| format!("{}{unit}", number(measured)));
        Self { what: what.to_owned(), measured: text, target: format!("{sign} {}{unit}", number(limit)), met }
    }

    pub(super) fn ratio(what: &str, [one, other]: [Option<f64>; 2], bound: Bound) -> Self {
        Self::new(what, one.zip(other).map(|(one, other)| one / other), bound, " ×")
    }

    pub(super) fn against(
        what: &str,
        metric: impl Fn(System) -> Option<f64>,
        [ours, theirs]: [System; 2],
        bound: Bound,
    ) -> Self {
        Self::ratio(&format!("{what}, against {}", theirs.name()), [ours, theirs].map(metric), bound)
    }

    pub(super) fn table(targets: &[Self]) -> Table {
        let met = |target: &Self| match target.met {
            Some(true) => "met",
            Some(false) => "not met",
            None => "not measured",
        };
        let line = |target: &Self| {
            vec![target.what.clone(), target.measured.clone(), target.target.clone(), met(target).to_owned()]
        };
        Table::new(&["Figure", "Measured", "Target", "Result"], targets.iter().map(line).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_met_by_a_figure_equal_to_its_limit_and_undecided_without_a_measurement() {
        let met = |measured, bound| Target::new("", measured, bound, "").met;
        assert_eq!(met(Some(2.0), AtLeast(2.0)), Some(true));
        assert_eq!(met(Some(1.9), AtLeast(2.0)), Some(false));
        assert_eq!(met(Some(2.1), AtMost(2.0)), Some(false));
        assert_eq!(met(None, AtMost(2.0)), None);
        assert_eq!(met(Some(0.0), AtMost(2.0)), None);
        assert_eq!(Target::ratio("", [Some(1.0), Some(0.0)], AtLeast(2.0)).met, None);
    }
}
