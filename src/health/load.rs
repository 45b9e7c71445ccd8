//! The load of the whole cluster, now and over the last hour, from the counters of its nodes.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Severity;
use crate::domain::{NodeId, Timestamp};

pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const SAMPLES_PER_POINT: usize = 5;

pub(crate) const POINT_INTERVAL: Duration = Duration::from_secs(SAMPLE_INTERVAL.as_secs() * SAMPLES_PER_POINT as u64);

/// The number of points that the load history keeps. They cover one hour, and take about 100 kB.
const POINTS_MAX: usize = 720;

/// The number of sample intervals that the current load is averaged over. One is not enough, since consecutive samples
/// may hold the same report from a node.
const CURRENT_INTERVALS: usize = 3;

/// A node's counters since it started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Counters {
    pub(crate) uptime_ms: u64,
    /// The number of all messages that the node has applied. The name is that of the metric.
    pub(crate) position: u64,
    /// A histogram of successful publishes: microseconds, and how many took that long.
    pub(crate) publishes: Vec<(u64, u64)>,
    /// Publishes that got an error.
    pub(crate) refused: u64,
    pub(crate) deliveries: u64,
    pub(crate) delivered_bytes: u64,
    /// The number of streams that are open now.
    pub(crate) streams: u64,
    /// The number of client connections that are open now.
    pub(crate) connections: u64,
    /// How often a subscription fell behind and had to read from history.
    pub(crate) behind: u64,
    /// Connections closed because the client didn't read.
    pub(crate) stalled: u64,
    pub(crate) fsyncs: u64,
    pub(crate) fsync_micros: u64,
}

/// The counters of the nodes that respond.
type Sample = BTreeMap<NodeId, Counters>;

/// The combined load of one or more nodes. The `f64` fields are rates per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Load {
    messages: f64,
    publishes: f64,
    refused: f64,
    pub(crate) deliveries: f64,
    delivered_bytes: f64,
    behind: f64,
    stalled: f64,
    pub(crate) streams: u64,
    connections: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    median_micros: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    p99_micros: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fsync_micros: Option<u64>,
}

/// The load and the worst health during one [`POINT_INTERVAL`].
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Point {
    /// The end of the interval, in milliseconds since 1970.
    at: u64,
    status: Severity,
    #[serde(flatten)]
    load: Load,
}

/// The load over the last hour.
#[derive(Debug, Default)]
pub(crate) struct LoadHistory {
    /// The samples of the last [`POINT_INTERVAL`], oldest first.
    samples: VecDeque<Sample>,
    /// The cluster's health at each sample since the last entry was added to `points`.
    statuses: Vec<Severity>,
    points: VecDeque<Point>,
}

impl LoadHistory {
    /// Adds a sample. Call this once per [`SAMPLE_INTERVAL`].
    pub(crate) fn add(&mut self, sample: Sample, status: Severity, now: Timestamp) {
        if self.samples.len() > SAMPLES_PER_POINT {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        self.statuses.push(status);

        if self.statuses.len() == SAMPLES_PER_POINT {
            if self.points.len() == POINTS_MAX {
                self.points.pop_front();
            }
            let status = mem::take(&mut self.statuses).into_iter().max().unwrap_or_default();
            self.points.push_back(Point { at: now.as_millis(), status, load: self.load(SAMPLES_PER_POINT, None) });
        }
    }

    pub(crate) fn current(&self) -> Load {
        self.load(CURRENT_INTERVALS, None)
    }

    pub(crate) fn current_by_node(&self) -> BTreeMap<u64, Load> {
        let nodes = self.samples.back().into_iter().flat_map(Sample::keys);
        nodes.map(|node| (node.get(), self.load(CURRENT_INTERVALS, Some(*node)))).collect()
    }

    /// Returns the points at or after `since`, oldest first.
    pub(crate) fn points(&self, since: Timestamp) -> Vec<Point> {
        self.points.iter().filter(|point| point.at >= since.as_millis()).cloned().collect()
    }

    /// The number of messages one [`POINT_INTERVAL`] ago. A node that has fewer is lagging.
    pub(crate) fn lag_threshold(&self) -> u64 {
        if self.samples.len() <= SAMPLES_PER_POINT {
            return 0;
        }

        let oldest = self.samples.front();
        oldest.into_iter().flat_map(Sample::values).map(|counters| counters.position).max().unwrap_or_default()
    }

    /// Computes the load over the last `intervals` sample intervals, for the node `only`, or else for all nodes.
    fn load(&self, intervals: usize, only: Option<NodeId>) -> Load {
        let window = || self.samples.iter().rev().take(intervals + 1).rev();
        let nodes =
            self.samples.back().into_iter().flatten().filter(|(node, _)| only.is_none_or(|only| only == **node));
        let deltas = nodes.map(|(node, end)| {
            // A restart resets a node's counters, so skip the samples from before it, which show a higher uptime.
            let start = window().filter_map(|sample| sample.get(node)).find(|start| start.uptime_ms <= end.uptime_ms);
            CounterDelta { start: start.unwrap_or(end), end }
        });
        Load::of(&deltas.collect::<Vec<_>>())
    }
}

/// The counters of one node at two times.
struct CounterDelta<'a> {
    start: &'a Counters,
    end: &'a Counters,
}

type Counter = fn(&Counters) -> u64;

impl CounterDelta<'_> {
    fn increase(&self, counter: Counter) -> u64 {
        counter(self.end).saturating_sub(counter(self.start))
    }

    fn rate(&self, counter: Counter) -> f64 {
        self.increase(counter) as f64 * 1_000.0 / self.increase(|counters| counters.uptime_ms).max(1) as f64
    }
}

impl Load {
    fn of(deltas: &[CounterDelta<'_>]) -> Self {
        let rounded = |rate: f64| (rate * 100.0).round() / 100.0;
        let rate = |counter: Counter| rounded(deltas.iter().fold(0.0, |sum, delta| sum + delta.rate(counter)));
        let increase = |counter: Counter| deltas.iter().map(|delta| delta.increase(counter)).sum::<u64>();

        let mut latencies = BTreeMap::<u64, u64>::new();
        for CounterDelta { start, end } in deltas {
            let before: BTreeMap<u64, u64> = start.publishes.iter().copied().collect();
            for (micros, count) in &end.publishes {
                *latencies.entry(*micros).or_default() += count.saturating_sub(*before.get(micros).unwrap_or(&0));
            }
        }

        // Every node applies every message, so take the message rate from one node. Use the most advanced one, since a
        // node that is catching up applies messages faster than they are published.
        let measured = deltas.iter().filter(|delta| delta.start.uptime_ms < delta.end.uptime_ms);
        let most_advanced = measured.max_by_key(|delta| (delta.start.position, delta.end.position));

        Self {
            messages: most_advanced.map_or(0.0, |delta| rounded(delta.rate(|counters| counters.position))),
            publishes: rate(|counters| counters.publishes.iter().map(|(_, count)| count).sum()),
            refused: rate(|counters| counters.refused),
            deliveries: rate(|counters| counters.deliveries),
            delivered_bytes: rate(|counters| counters.delivered_bytes),
            behind: rate(|counters| counters.behind),
            stalled: rate(|counters| counters.stalled),
            streams: deltas.iter().map(|delta| delta.end.streams).sum(),
            connections: deltas.iter().map(|delta| delta.end.connections).sum(),
            median_micros: percentile(&latencies, 50),
            p99_micros: percentile(&latencies, 99),
            fsync_micros: increase(|counters| counters.fsync_micros).checked_div(increase(|counters| counters.fsyncs)),
        }
    }
}

/// `None` if the histogram is empty.
fn percentile(histogram: &BTreeMap<u64, u64>, percent: u64) -> Option<u64> {
    let rank = histogram.values().sum::<u64>().saturating_mul(percent).div_ceil(100).max(1);
    let mut seen = 0;
    for (value, count) in histogram {
        seen += count;
        if seen >= rank {
            return Some(*value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that handles 10 of the cluster's 20 publishes a second, with a latency of `micros`.
    fn node(id: u64, seconds: u64, micros: u64) -> (NodeId, Counters) {
        let uptime_ms = seconds * 1_000;
        let position = 20 * seconds;
        let publishes = vec![(micros, 10 * seconds)];
        (NodeId::new(id), Counters { uptime_ms, position, publishes, streams: id, ..Counters::default() })
    }

    fn history(seconds: u64, node_2_uptime: fn(u64) -> u64) -> LoadHistory {
        let mut history = LoadHistory::default();
        for second in 1..=seconds {
            let sample = [node(1, second, 100), node(2, node_2_uptime(second), 900)].into();
            let status = if second == 7 { Severity::Critical } else { Severity::Ok };
            history.add(sample, status, Timestamp::from_millis(second * 1_000));
        }
        history
    }

    #[test]
    fn cluster_load_sums_the_nodes_but_counts_replicated_messages_once() {
        let median_micros = Some(100);
        let p99_micros = Some(900);
        let expected =
            Load { messages: 20.0, publishes: 20.0, streams: 3, median_micros, p99_micros, ..Load::default() };
        assert_eq!(history(10, |second| second).current(), expected);
        assert_eq!(history(10, |second| second % 8).current(), expected, "after a restart");
        assert_eq!(history(10, |second| second).current_by_node()[&2].median_micros, Some(900));
    }

    #[test]
    fn the_load_history_covers_an_hour_and_each_point_has_the_worst_health_of_its_interval() {
        let points = |seconds| history(seconds, |second| second).points(Timestamp::default());
        let statuses: Vec<_> = points(15).iter().map(|point| point.status).collect();
        assert_eq!(statuses, [Severity::Ok, Severity::Critical, Severity::Ok]);
        let kept = points(7_200);
        assert_eq!((kept.len(), kept[0].at), (720, 3_605_000));
    }

    #[test]
    fn the_lag_threshold_is_the_number_of_messages_of_five_seconds_ago() {
        assert_eq!([5, 6, 10].map(|seconds| history(seconds, |_| 0).lag_threshold()), [0, 20, 100]);
    }
}
