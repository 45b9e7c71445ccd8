//! The result of a run, beside its targets. Some targets are promises: a run of `repl` that breaks one fails.

use std::ops::Range;

use serde::Serialize;
use tokio::time::Instant;

use super::phase::Phase;
use crate::load::crowd::Refusal;
use crate::load::sequence::DeliveryErrors;
use crate::meter::counts::{ratio, to_f64};
use crate::report::{Row, Table, count, number, optional};
use crate::systems::System;

const MEMORY_GB_MAX: f64 = 12.0;
const RESUME_RATIO_MAX: f64 = 1.5;
const ACK_SECONDS_MAX: f64 = 1.0;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(super) system: System,
    pub(super) users: usize,
    pub(super) configuration: String,
    /// Messages.
    pub(super) acknowledged: usize,
    pub(super) delivered: u64,
    #[serde(rename = "faults")]
    pub(super) errors: DeliveryErrors,
    /// At the end, by every node and by the presence log.
    pub(super) online: usize,
    /// `None` without a presence log.
    pub(super) left: Option<u64>,
    pub(super) elections_without_fault: f64,
    /// Attempts to publish that failed outside of an [`Outage`].
    pub(super) refused: usize,
    pub(super) first_refusal: Option<String>,
    pub(super) peak_gb: f64,
    /// The streams of the node that was killed, and the servers' CPU time for each.
    pub(super) resumed: usize,
    pub(super) resume_us: f64,
    pub(super) storm_ack_seconds: Option<f64>,
    /// What the run has waited for in vain.
    pub(super) unfinished: Vec<String>,
    pub(super) phases: Vec<Phase>,
}

/// A time in which a node may refuse publishes: from its stop until it is ready.
#[derive(Debug)]
pub(super) struct Outage {
    /// `None` for all nodes, during the failover.
    pub(super) node: Option<usize>,
    pub(super) times: Range<Instant>,
}

/// A line of the table of targets.
struct Target {
    what: String,
    measured: String,
    target: String,
    /// `None` if it was not measured.
    is_met: Option<bool>,
}

pub(super) fn unexcused<'a>(refusals: &'a [Refusal], outages: &'a [Outage]) -> impl Iterator<Item = &'a Refusal> {
    refusals.iter().filter(|refusal| {
        !outages.iter().any(|Outage { node, times }| {
            node.is_none_or(|node| node == refusal.node) && refusal.sent < times.end && refusal.at >= times.start
        })
    })
}

/// The CPU time for each stream that resumed, from the CPU-seconds and seconds of three phases. The last shows what the
/// publishes and heartbeats would have cost meanwhile.
pub(super) fn resume_us([failover, storm, calm]: [(f64, f64); 3], resumed: usize) -> f64 {
    let usual = ratio(calm.0, calm.1) * (failover.1 + storm.1);
    ratio((failover.0 + storm.0 - usual).max(0.0) * 1e6, to_f64(resumed as u64))
}

impl Measurement {
    fn promises(&self) -> Vec<Target> {
        let DeliveryErrors { missing, duplicates, out_of_order, corrupt } = self.errors;
        let none = |what: &str, measured: Option<f64>| Target {
            what: what.to_owned(),
            measured: measured.map_or_else(|| "–".to_owned(), |measured| measured.to_string()),
            target: "0".to_owned(),
            is_met: measured.map(|measured| measured == 0.0),
        };
        let elections = self.system.repl_nodes().map(|_| self.elections_without_fault);
        vec![
            none("messages lost", Some(to_f64(missing))),
            none("messages doubled", Some(to_f64(duplicates))),
            none("messages out of order", Some(to_f64(out_of_order))),
            none("messages damaged, or for another user", Some(to_f64(corrupt))),
            Target {
                what: "users shown as online".to_owned(),
                measured: count(self.online),
                target: count(self.users),
                is_met: Some(self.online == self.users),
            },
            none("users who left", self.left.map(to_f64)),
            none("elections that no fault caused", elections),
            none("publishes refused, beyond the failover", Some(to_f64(self.refused as u64))),
        ]
    }

    /// `smallest` is the run of the same system with the fewest users.
    fn costs(&self, smallest: &Self) -> [Target; 3] {
        let at_most = |what: String, measured: Option<f64>, max: f64| Target {
            what,
            measured: optional(measured),
            target: max.to_string(),
            is_met: measured.map(|measured| measured <= max),
        };
        let is_comparable = smallest.users < self.users && smallest.resume_us > 0.0;
        let resume = is_comparable.then(|| self.resume_us / smallest.resume_us);
        [
            at_most("memory of all servers, GB".to_owned(), Some(self.peak_gb), MEMORY_GB_MAX),
            at_most(
                format!("CPU to resume a stream, against {} users", count(smallest.users)),
                resume,
                RESUME_RATIO_MAX,
            ),
            at_most("longest ack in the storm, s".to_owned(), self.storm_ack_seconds, ACK_SECONDS_MAX),
        ]
    }

    fn tables(&self, smallest: &Self) -> [Table; 2] {
        let title = format!("{}, {} users", self.system.name(), count(self.users));
        let line = |Target { what, measured, target, is_met }| {
            let verdict = is_met.map_or("–", |is_met| if is_met { "met" } else { "not met" });
            vec![what, measured, target, verdict.to_owned()]
        };
        let targets = self.promises().into_iter().chain(self.costs(smallest)).map(line).collect();
        [
            Table::new(&[&title, "measured", "target", ""], targets),
            Table::new(Phase::COLUMNS, self.phases.iter().map(Phase::cells).collect()),
        ]
    }
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] =
        &["system", "users", "acks", "deliveries", "server CPU-s", "GB", "resumed", "CPU µs/resume", "errors"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.system.name().to_owned(),
            count(self.users),
            count(self.acknowledged),
            number(to_f64(self.delivered)),
            number(self.phases.iter().map(|phase| phase.server_cpu_seconds).sum()),
            number(self.peak_gb),
            count(self.resumed),
            number(self.resume_us),
            self.errors.summary(&[(self.unfinished.len() as u64, "waits in vain")]),
        ]
    }

    fn violation(&self) -> Option<String> {
        self.system.repl_nodes()?;
        let broken = self.promises().into_iter().filter(|promise| promise.is_met == Some(false));
        let broken: Vec<_> = broken
            .map(|promise| format!("{}: {}", promise.what, promise.measured))
            .chain(self.first_refusal.iter().map(|refusal| format!("the first refusal: {refusal}")))
            .chain(self.unfinished.iter().map(|what| format!("waited in vain for {what}")))
            .collect();
        (!broken.is_empty()).then(|| format!("{} users: {}", count(self.users), broken.join("; ")))
    }

    fn details(rows: &[Self]) -> Vec<Table> {
        let smallest = |system| rows.iter().filter(|row| row.system == system).min_by_key(|row| row.users);
        let settings = rows.iter().map(|row| vec![count(row.users), row.configuration.clone()]).collect();
        let tables = rows.iter().flat_map(|row| row.tables(smallest(row.system).unwrap_or(row)));
        [Table::new(&["users", "settings"], settings)].into_iter().chain(tables).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn flawless() -> Measurement {
        Measurement {
            system: System::Repl3,
            users: 10,
            configuration: String::new(),
            acknowledged: 5,
            delivered: 5,
            errors: DeliveryErrors::default(),
            online: 10,
            left: Some(0),
            elections_without_fault: 0.0,
            refused: 0,
            first_refusal: None,
            peak_gb: 1.0,
            resumed: 3,
            resume_us: 100.0,
            storm_ack_seconds: Some(0.1),
            unfinished: Vec::new(),
            phases: Vec::new(),
        }
    }

    #[test]
    fn each_broken_promise_fails_the_run() {
        let fails = |spoil: fn(&mut Measurement), expected: &str| {
            let mut measurement = flawless();
            spoil(&mut measurement);
            assert_eq!(measurement.violation(), Some(format!("10 users: {expected}")));
        };
        assert_eq!(flawless().violation(), None);
        fails(|run| run.errors.missing = 1, "messages lost: 1");
        fails(|run| run.errors.duplicates = 1, "messages doubled: 1");
        fails(|run| run.errors.out_of_order = 1, "messages out of order: 1");
        fails(|run| run.errors.corrupt = 1, "messages damaged, or for another user: 1");
        fails(|run| run.online = 9, "users shown as online: 9");
        fails(|run| run.left = Some(1), "users who left: 1");
        fails(|run| run.elections_without_fault = 1.0, "elections that no fault caused: 1");
        fails(|run| run.refused = 1, "publishes refused, beyond the failover: 1");
        fails(|run| run.unfinished.push("the last acks".to_owned()), "waited in vain for the last acks");
    }

    #[test]
    fn a_cost_above_its_target_is_shown_and_fails_nothing() {
        let costly = Measurement { users: 20, online: 20, peak_gb: 12.1, resume_us: 151.0, ..flawless() };
        assert_eq!(costly.costs(&flawless()).map(|cost| cost.is_met), [Some(false), Some(false), Some(true)]);
        assert_eq!(costly.violation(), None);
    }

    #[test]
    fn only_the_failover_and_the_outage_of_the_node_itself_excuse_a_refusal() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let outages = [Outage { node: None, times: at(10)..at(11) }, Outage { node: Some(0), times: at(10)..at(20) }];
        let counts = |node, sent, ended| {
            let refusals = [Refusal { node, sent: at(sent), at: at(ended), reason: String::new() }];
            unexcused(&refusals, &outages).count() == 1
        };
        assert!(!counts(1, 9, 10) && !counts(1, 10, 15) && !counts(0, 19, 21));
        assert!(counts(0, 8, 9) && counts(1, 11, 12) && counts(0, 20, 21));
    }

    #[test]
    fn the_usual_load_is_no_part_of_what_a_resume_costs() {
        assert_eq!(resume_us([(1.0, 1.0), (5.0, 3.0), (5.0, 10.0)], 10_000), 400.0);
    }
}
