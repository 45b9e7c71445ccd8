//! Exposes the node's counters to Prometheus. Each scrape reads them from the node.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use super::tls::Certificates;
use crate::health::Health;
use crate::histogram::DurationHistogram;
use crate::node::{ClusterView, Node, NodeMetrics};
use crate::outbox::{Outbox, Status};
use crate::state::Machine;
use crate::tls::{Acceptor, MutualTls};

#[derive(Debug)]
pub(super) struct NodeCollector(pub(super) Node);

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Self(node) = self;
        let metrics = node.counts();
        let mut out = Scrape(&mut encoder);

        raft(&metrics, &mut out)?;
        limits(node, &mut out)?;
        clock(&metrics, &mut out)?;
        let (view, cluster_health) = node.health();
        members(node, &view, &mut out)?;
        health(&cluster_health, &mut out)?;
        log(&metrics, &mut out)?;
        storage(node, &view, &mut out)?;
        broker(&metrics, &mut out)?;
        streams(&metrics, &mut out)?;

        let help = "1 while this node sheds load: new clients wait for over 0.5 s, or have been told to retry later";
        out.gauge("overloaded", help, u64::from(node.overload().is_overloaded()))?;

        let lost = node.consensus().replica().read(Machine::lost_presence_changes);
        let help = "Joins and leaves not recorded because the presenceLog topic was missing or had ended";
        out.counter("presence_log_lost", help, None, lost)?;

        let dropped = node.endpoint().broken_connections.load(Ordering::Relaxed);
        let help =
            "Connections from other nodes closed because the other node was silent, stalled or sent invalid data";
        out.counter("peer_connections_given_up", help, None, dropped)
    }
}

/// Expiry times of the node's certificates.
#[derive(Debug)]
pub(super) struct CertificateCollector(pub(super) Certificates);

impl Collector for CertificateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let certificates = [
            ("http_certificate_expiry_timestamp_seconds", self.0.clients.as_ref().map(Acceptor::expires)),
            ("peer_certificate_expiry_timestamp_seconds", self.0.peers.as_ref().map(MutualTls::expires)),
        ];
        for (name, expires) in certificates {
            // Without a certificate, the metric is described but has no value.
            let help = "Unix time at which the TLS certificate of the port (HTTP or peer) expires";
            let encoder = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            if let Some(expires) = expires {
                ConstGauge::new(expires.as_second()).encode(encoder)?;
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct OutboxCollector(pub(super) Outbox);

impl Collector for OutboxCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Status { published, refused, errors, leading } = self.0.status();
        let lag = leading.as_ref().map_or(0, |leading| leading.caught_up.elapsed().as_secs());
        let refused_rows = leading.and_then(|leading| leading.refused_rows).map_or(0, |rows| rows.count);

        let mut out = Scrape(&mut encoder);
        out.counter("outbox_published", "Rows of the outbox that were published and deleted", None, published)?;
        out.counter("outbox_refused", "Outbox rows that the broker rejected and marked as refused", None, refused)?;
        out.counter("outbox_errors", "Failed attempts to read or publish the outbox", None, errors)?;

        let help = "Rejected rows still in the outbox table, counted up to 10,000; 0 except on the leader";
        out.gauge("outbox_refused_rows", help, refused_rows)?;
        let help = "Time since the leader last caught up with the outbox table; 0 on other nodes";
        out.gauge("outbox_lag_seconds", help, lag)
    }
}

#[derive(Debug)]
pub(super) struct WebhookCollector(pub(super) Node);

impl Collector for WebhookCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let status = self.0.webhook().status();
        let mut out = Scrape(&mut encoder);

        out.counter(
            "webhook_delivered",
            "Messages that the webhook's receiver has acknowledged",
            None,
            status.delivered,
        )?;
        out.counter("webhook_failures", "Failed webhook delivery attempts", None, status.failures)?;
        let help = "Gaps (messages deleted before delivery) reported to the webhook's receiver";
        out.counter("webhook_gaps", help, None, status.gaps)?;
        let help = "Age of the oldest message that the webhook has yet to deliver; measured on the leader";
        out.gauge("webhook_lag_seconds", help, status.lag().as_secs())
    }
}

fn raft(metrics: &NodeMetrics, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let status = &metrics.leadership;
    out.gauge("raft_term", "Current Raft term, which increases with each election", status.term)?;
    out.gauge("raft_is_leader", "1 if this node is the leader", u64::from(metrics.is_leader))?;
    out.gauge("raft_has_leader", "1 if this node has contact with a leader", u64::from(metrics.hears_leader))?;
    out.gauge("raft_last_log_index", "Index of the last log entry", status.last.unwrap_or(0))?;
    out.gauge("raft_purged_index", "Index of the last entry deleted from the log", status.purged.unwrap_or(0))?;
    out.gauge("raft_committed_index", "Index of the last entry known to be committed", status.committed.unwrap_or(0))?;

    let help = "Time from a write's arrival at the leader until the leader has committed and applied it";
    out.durations("commit_duration", help, &metrics.commits)?;
    out.counter("messages_evicted", "Messages deleted by retention limits", None, metrics.evicted)?;

    let help = "Number of all messages that this node has applied since the cluster was created";
    out.gauge("position", help, metrics.messages)?;
    out.gauge("topics", "Topics in the cluster", u64::try_from(metrics.topics).unwrap_or(u64::MAX))?;
    let help = "Presence members of all topics; a user counts once per topic";
    out.gauge("presence_members", help, u64::try_from(metrics.members).unwrap_or(u64::MAX))
}

fn limits(node: &Node, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let (usage, limits) = node.consensus().replica().read(|machine| (machine.limit_usage(), machine.limits()));
    let [usage, limits] = [usage, limits].map(|counts| counts.by_name().map(|(kind, count)| (kind.to_owned(), count)));
    out.gauges(
        "state_items",
        "Presence members, tickets, revocations and Mercure subscriptions in the cluster",
        "kind",
        &usage,
    )?;
    out.gauges("state_items_max", "Current limit for each kind of item in repl_state_items", "kind", &limits)
}

fn clock(metrics: &NodeMetrics, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let help = "How far this machine's clock is ahead of cluster time (the leader's timestamps on log entries); \
                negative if it is behind";
    let encoder = out.0.encode_descriptor("clock_offset", help, Some(&Unit::Seconds), MetricType::Gauge)?;
    ConstGauge::new(metrics.clock_offset.as_millis() / 1_000).encode(encoder)
}

fn members(own: &Node, view: &ClusterView, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let voters: Vec<bool> = view.voters().map(|node| node.state.is_reachable()).collect();
    let up = voters.iter().filter(|is_reachable| **is_reachable).count();
    out.gauge("voters", "Nodes that vote in leader elections", voters.len() as u64)?;
    out.gauge("voters_up", "Voters that respond, including this node", up as u64)?;

    // Leave out unreachable ephemeral nodes, whose absence must not trigger an alert.
    let others = view.nodes.iter().filter(|node| node.id != view.node);
    let others = others.filter(|node| node.state.is_reachable() || !own.is_ephemeral(node.id));
    let others: Vec<_> = others.map(|node| (node.id.to_string(), u64::from(node.state.is_reachable()))).collect();
    out.gauges(
        "node_up",
        "1 if the node named in the label responds to this node, otherwise 0; absent for an unreachable ephemeral node",
        "node",
        &others,
    )
}

fn health(health: &Health, out: &mut Scrape<'_, '_>) -> fmt::Result {
    out.gauge("health_status", "Health of the cluster: 0 ok, 1 warning, 2 critical", health.status as u64)?;
    let help = "1 if this node has contact with a leader that can commit writes";
    out.gauge("writable", help, u64::from(health.writable))?;
    let help = "How many more voters can fail without stopping writes";
    out.gauge("failure_tolerance", help, health.failure_tolerance as u64)?;

    let help = "1 for each problem that the health check detects, by code and affected node";
    let mut encoder = out.0.encode_descriptor("health_finding", help, None, MetricType::Gauge)?;
    for finding in health.findings.iter().filter(|finding| finding.needs_attention()) {
        let node = finding.node.map(|node| node.to_string()).unwrap_or_default();
        ConstGauge::new(1_i64).encode(encoder.encode_family(&[("code", finding.code.name()), ("node", &node)])?)?;
    }
    Ok(())
}

fn log(metrics: &NodeMetrics, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let log = &metrics.log;
    out.counter("log_entries", "Entries written to the Raft log", None, log.entries)?;
    out.counter("log_written", "Bytes written to the Raft log", Some(&Unit::Bytes), log.bytes)?;
    out.durations("log_fsync_duration", "Duration of an fsync of the Raft log", &log.fsyncs)?;
    out.gauge("log_segments", "Segment files of the Raft log on disk", log.segments)?;
    out.gauge("log_disk_bytes", "Size of the Raft log on disk", log.disk_bytes)?;
    out.gauge("log_cached_bytes", "Size of the Raft log entries cached in memory", log.cached_bytes)
}

fn storage(node: &Node, view: &ClusterView, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let replica = node.consensus().replica();
    let disk = node.disk_capacity().disk_of(view.node).unwrap_or_default();

    out.gauge("retained_bytes", "Size of the retained messages of all topics", replica.read(Machine::retained_bytes))?;
    let help = "Size of the messages that their topics no longer retain, but that the webhook has yet to deliver";
    out.gauge("webhook_backlog_bytes", help, replica.read(Machine::webhook_backlog_bytes))?;
    out.gauge(
        "store_disk_bytes",
        "Size of the stored messages, idempotency keys and topics on disk",
        replica.store().segments_bytes(),
    )?;

    let dead = replica.store().dead_bytes();
    out.gauge(
        "store_dead_bytes",
        "Size of the deleted messages, idempotency keys and topics that are still on disk",
        dead.reclaimable + dead.pinned_by_exports,
    )?;
    let help = "Size of the damaged files that were quarantined, and are still on disk";
    out.gauge("store_set_aside_bytes", help, node.set_aside_bytes().unwrap_or(0))?;

    let help = "Index of the newest log entry at which this node has compared its data with another node's";
    out.gauge("data_compared_index", help, node.compared_up_to().get())?;

    out.gauge("disk_free_bytes", "Free space on the disk of the data directory", disk.free)?;
    out.gauge("disk_size_bytes", "Size of the disk of the data directory", disk.size)
}

fn broker(metrics: &NodeMetrics, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let broker = &metrics.broker;
    out.gauge("subscriptions", "Open subscriptions on this node", broker.subscriptions)?;
    let help = "Size of the events buffered in memory for subscriptions that have not read them yet";
    out.gauge("fanout_kept_bytes", help, broker.kept_bytes)?;

    out.counter("fanout_batches", "Batches of events prepared for delivery to subscribers", None, broker.batches)?;
    let help = "Events prepared for delivery; an event shared by many subscribers counts once";
    out.counter("fanout_frames", help, None, broker.frames)?;
    let help = "Event batches flushed by a timeout or size limit while the previous batch was still being sent";
    out.counter("fanout_rounds_cut", help, None, broker.forced_flushes)?;

    out.counter("messages_delivered", "Events delivered to subscriptions", None, broker.delivered_frames)?;
    out.counter("messages_delivered", "Bytes delivered to subscriptions", Some(&Unit::Bytes), broker.delivered_bytes)?;
    let help = "Times a subscription fell behind the in-memory buffer and had to read stored messages";
    out.counter("subscriptions_behind", help, None, broker.behind)
}

fn streams(metrics: &NodeMetrics, out: &mut Scrape<'_, '_>) -> fmt::Result {
    let streams = &metrics.streams;
    let results = [("gap", streams.resumed_with_gap), ("whole", streams.resumed_whole)];
    let help = "Streams that resumed from a cursor and caught up, by result: gap (lost messages) or whole (lost none)";
    out.counters("stream_resumes", help, "result", &results)?;

    out.gauge("slow_subscribers", "Streams that are catching up because their clients read too slowly", streams.slow)?;
    let help = "Time from a message's arrival at the leader until it is written to a subscriber's connection";
    out.durations("publish_to_deliver", help, &metrics.deliveries)
}

/// Upper bounds of the histogram buckets: powers of four in microseconds, from 64 µs to 67 s.
const BOUNDS_MICROS: [u64; 11] =
    [1 << 6, 1 << 8, 1 << 10, 1 << 12, 1 << 14, 1 << 16, 1 << 18, 1 << 20, 1 << 22, 1 << 24, 1 << 26];

/// The output of a scrape.
struct Scrape<'a, 'b>(&'a mut DescriptorEncoder<'b>);

impl Scrape<'_, '_> {
    fn gauge(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let encoder = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        gauge.encode(encoder)
    }

    /// One gauge for each value of a label.
    fn gauges(&mut self, name: &str, help: &str, label: &str, values: &[(String, u64)]) -> fmt::Result {
        let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (label_value, value) in values {
            let gauge = ConstGauge::new(i64::try_from(*value).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_family(&[(label, label_value.as_str())])?)?;
        }
        Ok(())
    }

    /// One counter for each value of a label.
    fn counters(&mut self, name: &str, help: &str, label: &str, counts: &[(&str, u64)]) -> fmt::Result {
        let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (value, count) in counts {
            ConstCounter::new(*count).encode(encoder.encode_family(&[(label, *value)])?)?;
        }
        Ok(())
    }

    /// Encodes a histogram, merging its buckets into the coarser ones of [`BOUNDS_MICROS`].
    fn durations(&mut self, name: &str, help: &str, durations: &DurationHistogram) -> fmt::Result {
        let counts = durations.counts();
        let mut lower = 0;
        let mut buckets: Vec<(f64, u64)> = Vec::with_capacity(BOUNDS_MICROS.len() + 1);
        for upper in BOUNDS_MICROS {
            let within = counts.iter().filter(|(end, _)| (lower + 1..=upper).contains(end));
            buckets.push((Duration::from_micros(upper).as_secs_f64(), within.map(|(_, count)| count).sum()));
            lower = upper;
        }
        let beyond = counts.iter().filter(|(end, _)| *end > lower);
        buckets.push((f64::INFINITY, beyond.map(|(_, count)| count).sum()));

        let count = buckets.iter().map(|(_, count)| count).sum();
        let mut encoder = self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
        encoder.encode_histogram::<NoLabelSet>(durations.total().as_secs_f64(), count, &buckets, None)
    }

    fn counter(&mut self, name: &str, help: &str, unit: Option<&Unit>, value: u64) -> fmt::Result {
        let encoder = self.0.encode_descriptor(name, help, unit, MetricType::Counter)?;
        ConstCounter::new(value).encode(encoder)
    }
}
