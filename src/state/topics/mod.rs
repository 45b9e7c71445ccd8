//! What the state holds about topics: their messages, idempotency keys, expiry, tombstones and policies.

pub(super) mod deleted_messages;
pub(super) mod expiry;
pub(super) mod forgotten;
mod id_hints;
pub(super) mod key_counts;
pub(super) mod keys;
pub(super) mod lost_keys;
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
