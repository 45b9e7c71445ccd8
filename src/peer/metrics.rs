//! Metrics of the peer port.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    rejected: Family<ReasonLabels, Counter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

/// Why a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The handshake failed.
    Refused,
    /// The connection was closed before it was authenticated, to make room for another.
    Evicted,
    /// There were too many connections.
    Full,
}

impl Metrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self { rejected: Family::default() };
        let help = "Rejected peer connections, by reason";
        registry.sub_registry_with_prefix("peer").register("callers_turned_away", help, metrics.rejected.clone());
        metrics
    }

    pub(super) fn rejected(&self, why: Rejection) {
        let reason = match why {
            Rejection::Refused => "refused",
            Rejection::Evicted => "crowded_out",
            Rejection::Full => "full",
        };
        self.rejected.get_or_create(&ReasonLabels { reason }).inc();
    }
}
