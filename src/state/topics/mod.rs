//! What the state holds about topics: their messages, idempotency keys, expiry, tombstones and policies.

pub(super) mod deleted_message_times;
pub(super) mod dropped_tombstones;
pub(super) mod expiry;
mod id_hints;
pub(super) mod key_counts;
pub(super) mod key_deletion_times;
pub(super) mod keys;
pub(super) mod name_index;
pub(super) mod payloads;
pub(super) mod policies;
pub(super) mod queue;
pub(super) mod retained;
pub(super) mod settings_cache;
pub(super) mod sums;
pub(super) mod tombstones;
pub(super) mod topic;
pub(super) mod topic_map;
pub(super) mod topic_table;
pub(super) mod unindexed;

pub(crate) use self::topic::TopicInfo;
