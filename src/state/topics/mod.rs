//! What the state holds about topics: their messages, idempotency keys, expiry, tombstones and policies.
//!
//! Invariants:
//! - An idle topic takes only a slot in the `topic_table`, and entries in sorted sets.
//! - Topics and tombstones are indexed by their levels, the colon-separated parts of their names (`name_index`).
//! - Evicting many messages at once doesn't visit each of them: a topic keeps the total size and the digest of each
//!   block of consecutive messages (`sums`).

pub(super) mod backlog;
pub(super) mod deleted_message_times;
pub(super) mod dropped_tombstones;
pub(super) mod emptied_topics;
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
mod retention;
pub(super) mod settings_cache;
pub(super) mod sums;
pub(super) mod tombstones;
pub(super) mod topic;
pub(super) mod topic_map;
pub(super) mod topic_table;
pub(super) mod unindexed;
pub(super) mod view;

pub(crate) use self::topic::TopicInfo;
