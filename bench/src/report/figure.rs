//! The figures by which two releases are compared.

use serde::{Deserialize, Serialize};

use super::{Table, number};
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Figure {
    /// Who is affected, what was measured, and its unit. The name is unique within a row of a report.
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) value: f64,
}

/// Figures of one kind are about equally noisy. Less is better, except for a throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Throughput,
    /// CPU time or bytes.
    Cost,
    MedianMs,
    /// A 99th percentile, a maximum, or any latency of an overloaded node.
    TailMs,
    Seconds,
    /// A number or a percentage of events that are normal under stress, such as retries.
    Count,
    /// A number of events that should never happen.
    Incidents,
}

impl Figure {
    pub(crate) fn new(name: &str, kind: Kind, value: f64) -> Self {
        Self { name: name.to_owned(), kind, value }
    }

    pub(crate) fn p50(name: &str, latencies: Summary) -> Self {
        Self::new(&format!("{name} p50, ms"), Kind::MedianMs, to_f64(latencies.p50_us) / 1e3)
    }

    pub(crate) fn p99(name: &str, latencies: Summary) -> Self {
        Self::new(&format!("{name} p99, ms"), Kind::TailMs, to_f64(latencies.p99_us) / 1e3)
    }

    pub(crate) fn max(name: &str, latencies: Summary) -> Self {
        Self::new(&format!("{name} max, ms"), Kind::TailMs, to_f64(latencies.max_us) / 1e3)
    }

    /// The median and the longest of the times that users waited for their streams.
    pub(crate) fn waits(users: &str, waits: Summary) -> [Self; 2] {
        [("median", waits.p50_us), ("longest", waits.max_us)]
            .map(|(which, us)| Self::new(&format!("{users}: {which} wait, s"), Kind::Seconds, to_f64(us) / 1e6))
    }

    pub(crate) fn table(title: &str, figures: Vec<Self>) -> Table {
        let lines = figures.into_iter().map(|figure| vec![figure.name, number(figure.value)]).collect();
        Table::new(&[title, "measured"], lines).with_text_columns(1)
    }
}
