//! Tracks which limits are rejecting clients, so that the operator is told about each of them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tracing::warn;

/// A limit is reported until it has rejected nobody for this long. Its next rejection is then logged again. Rejected
/// streams retry within seconds.
const FORGET_REFUSALS_AFTER: Duration = Duration::from_secs(30);

/// A limit must reject clients in this many different seconds to count as a sustained problem instead of a brief burst.
const SUSTAINED_REFUSAL_SECONDS_MIN: u32 = 3;

/// A limit at which the node rejects clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Limit {
    Connections,
    ConnectionsPerAddress,
    ConnectionRate,
    PublishRate,
    CreationRate,
    DailyBytes,
    DailyTopics,
    StreamsPerSubject,
    TicketsPerSubject,
    Topics,
    /// The only limit that no setting changes.
    MemoryWithoutPermission,
}

impl Limit {
    pub(crate) fn setting(self) -> &'static str {
        match self {
            Self::Connections => "max-connections",
            Self::ConnectionsPerAddress => "max-connections-per-address",
            Self::ConnectionRate => "max-connection-rate",
            Self::PublishRate => "max-publish-rate",
            Self::CreationRate => "max-creation-rate",
            Self::DailyBytes => "max-daily-bytes-per-user",
            Self::DailyTopics => "max-daily-topics-per-user",
            Self::StreamsPerSubject => "max-streams-per-subject",
            Self::TicketsPerSubject => "max-tickets-per-subject",
            Self::Topics => "max-topics",
            Self::MemoryWithoutPermission => "memory-without-permission",
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<Limit, RecentRefusals>>);

/// The recent rejections by one limit, sampled at most once a second.
#[derive(Clone, Debug)]
pub(crate) struct RecentRefusals {
    /// The time of the last sampled rejection.
    last_refused_at: Instant,
    /// The client of the last sampled rejection.
    pub(crate) client: String,
    /// The number of seconds that had a rejection.
    seconds_with_refusals: u32,
}

impl Refusals {
    pub(crate) fn record(&self, limit: Limit, client: &dyn fmt::Display) {
        let mut refusing = self.lock();
        let seconds_with_refusals = match refusing.get(&limit) {
            Some(last) if last.last_refused_at.elapsed() < Duration::from_secs(1) => return,
            Some(last) => last.seconds_with_refusals.saturating_add(1),
            None => 1,
        };
        refusing.insert(
            limit,
            RecentRefusals { last_refused_at: Instant::now(), client: client.to_string(), seconds_with_refusals },
        );
        drop(refusing);

        if seconds_with_refusals == 1 {
            let dashes = if limit == Limit::MemoryWithoutPermission { "" } else { "--" };
            warn!(%client, "the limit {dashes}{} has refused a client", limit.setting());
        }
    }

    /// The limits that have rejected a client within [`FORGET_REFUSALS_AFTER`].
    pub(crate) fn recent(&self) -> BTreeMap<Limit, RecentRefusals> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Limit, RecentRefusals>> {
        let mut refusing = self.0.lock();
        refusing.retain(|_, last| last.last_refused_at.elapsed() < FORGET_REFUSALS_AFTER);
        refusing
    }
}

impl RecentRefusals {
    pub(crate) fn is_lasting(&self) -> bool {
        self.seconds_with_refusals >= SUSTAINED_REFUSAL_SECONDS_MIN
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejections_count_as_persistent_only_if_they_continue_for_several_seconds() {
        let refusals = Refusals::default();
        let lasting = || refusals.recent().get(&Limit::PublishRate).map(RecentRefusals::is_lasting);
        for expected in [false, false, true] {
            (0..100).for_each(|_| refusals.record(Limit::PublishRate, &"ada"));
            assert_eq!(lasting(), Some(expected));
            advance(Duration::from_secs(1)).await;
        }
        advance(FORGET_REFUSALS_AFTER).await;
        assert_eq!(lasting(), None);
    }
}
