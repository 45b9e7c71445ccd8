//! The id of a temporary cluster, such as that of `repl dev` or of a test.

use uuid::{Builder, Uuid, Version};

use super::Timestamp;

/// The creation time takes the last 48 bits of the id. The first bits stay random, since the [epoch](super::Epoch) is
/// derived from them.
const TIME_MASK: u64 = (1 << 48) - 1;

/// The id of a temporary cluster: a version 8 UUID that ends with the creation time. Permanent clusters have version 4,
/// so the outbox can tell from the id alone whether the cluster that owns its table is temporary.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TemporaryCluster(Uuid);

impl TemporaryCluster {
    pub(crate) fn new(random: Uuid, now: Timestamp) -> Self {
        let (high, low) = random.as_u64_pair();
        let id = Uuid::from_u64_pair(high, (low & !TIME_MASK) | (now.as_millis() & TIME_MASK));
        Self(Builder::from_custom_bytes(id.into_bytes()).into_uuid())
    }

    /// Returns `None` if `cluster` is the id of a permanent cluster.
    pub(crate) fn of(cluster: Uuid) -> Option<Self> {
        (cluster.get_version() == Some(Version::Custom)).then_some(Self(cluster))
    }

    pub(crate) fn id(self) -> Uuid {
        self.0
    }

    pub(crate) fn created_at(self) -> Timestamp {
        Timestamp::from_millis(self.0.as_u64_pair().1 & TIME_MASK)
    }
}
