//! What each party has experienced in a scenario.

use serde::Serialize;

use super::workload::{Scenario, Workload};
use crate::load::crowd::{Attempts, Usage};
use crate::load::sequence::DeliveryErrors;
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;
use crate::report::figure::{Figure, Kind};
use crate::report::{Row, Table, number};

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(super) scenario: Scenario,
    pub(super) workload: Workload,
    /// The length of the disturbance and the recovery together.
    pub(super) seconds: f64,
    pub(super) connected_users: Experience,
    /// The latency of the connected users' messages, from the first new user's arrival until all have their streams.
    pub(super) delivery_during_arrivals: Summary,
    pub(super) new_users: Experience,
    /// The new users whose sessions were still not checked at the end.
    pub(super) unchecked_sessions: usize,
    /// The leaves in the presence log. No user really leaves.
    pub(super) false_leaves: u64,
    pub(super) guests: Option<Experience>,
    pub(super) application: Option<Usage>,
    /// The time from when a message was due until its ack, including retries.
    pub(super) ack: Summary,
    pub(super) refused_publishes: u64,
    /// The time from the end of the disturbance until the node takes a publish.
    pub(super) first_ack_seconds: f64,
    /// The time until, in addition, all users have streams, their sessions are checked, and the node reports no overload.
    pub(super) normal_seconds: f64,
    /// The messages that connected users have received.
    pub(super) delivered: u64,
    #[serde(rename = "faults")]
    pub(super) errors: DeliveryErrors,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Experience {
    pub(super) waits: Summary,
    /// The users who were still waiting at the end, or had given up.
    pub(super) without_stream: u64,
    pub(super) attempts: Attempts,
    pub(super) delivery: Summary,
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &["scenario", "s", "acks", "deliveries", "normal after s", "errors"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.scenario.name().to_owned(),
            number(self.seconds),
            self.ack.samples.to_string(),
            self.delivered.to_string(),
            number(self.normal_seconds),
            self.errors.summary(&[]),
        ]
    }

    fn violation(&self) -> Option<String> {
        let has_errors = self.errors != DeliveryErrors::default();
        has_errors.then(|| format!("{}: {}", self.scenario.name(), self.errors.summary(&[])))
    }

    fn details(rows: &[Self]) -> Vec<Table> {
        rows.iter().map(|row| Figure::table(row.scenario.name(), row.compared())).collect()
    }

    fn compared(&self) -> Vec<Figure> {
        let Self { connected_users, new_users, .. } = self;
        let per_second = |count| to_f64(count) / self.seconds;
        let delivery_p50_ms = to_f64(self.delivery_during_arrivals.p50_us) / 1e3;

        let mut figures = vec![
            Figure::new("connected users: delivery p50 beside new users, ms", Kind::TailMs, delivery_p50_ms),
            Figure::p99("connected users: delivery", connected_users.delivery),
            Figure::new("connected users: streams lost", Kind::Incidents, to_f64(connected_users.attempts.interrupted)),
        ];
        figures.extend(Figure::waits("new users", new_users.waits));
        figures.extend([
            Figure::new("new users: requests refused", Kind::Count, to_f64(new_users.attempts.refused)),
            Figure::new("new users: no stream at the end", Kind::Incidents, to_f64(new_users.without_stream)),
        ]);

        if let Some(guests) = self.guests {
            figures.extend(Figure::waits("guests", guests.waits));
            figures.push(Figure::new("guests: requests/s", Kind::Count, per_second(guests.attempts.sent)));
        }
        if let Some(Usage { calls, longest_response_seconds }) = self.application {
            figures.extend([
                Figure::new("new users: unchecked at the end", Kind::Count, to_f64(self.unchecked_sessions as u64)),
                Figure::new("application: calls/min", Kind::Count, 60.0 * per_second(calls as u64)),
                Figure::new("application: slowest response, s", Kind::Seconds, longest_response_seconds),
            ]);
        }

        figures.extend([
            Figure::p99("publishers: ack", self.ack),
            Figure::new("publishers: requests refused", Kind::Count, to_f64(self.refused_publishes)),
            Figure::new("publishers: first ack after, s", Kind::Seconds, self.first_ack_seconds),
            Figure::new("all: false leaves", Kind::Incidents, to_f64(self.false_leaves)),
            Figure::new("all: normal after, s", Kind::Seconds, self.normal_seconds),
        ]);
        figures
    }
}
