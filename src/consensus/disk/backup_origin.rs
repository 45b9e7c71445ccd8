//! Which cluster a backup comes from.
//!
//! A backup has a [`BackupLabel`] at the end of the row of Raft's metadata. Every release ignores the bytes that it doesn't
//! know after that metadata, so the label needs no new format.

use std::path::Path;

use uuid::Uuid;

use super::new_cluster::{self, BackupSummary, NewClusterError};
use super::replica::StoreMetadata;
use crate::consensus::codec;
use crate::consensus::types::StoredMembership;
use crate::domain::Timestamp;
use crate::state::rows;

/// What a backup says about its cluster, beyond the replicated state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupLabel {
    pub(crate) cluster: Uuid,
    /// Whether the node has required credentials. It is `false` if a release before 0.11.0 wrote the backup.
    pub(crate) is_protected: bool,
}

/// What identifies the cluster of a backup.
#[derive(Debug)]
pub(crate) struct BackupOrigin {
    /// The id of the cluster that was backed up, or `None` if a release before 0.6.0 wrote the backup.
    cluster: Option<Uuid>,
    membership: StoredMembership,
    oldest_topic_created_at: Option<Timestamp>,
}

impl BackupOrigin {
    /// Reads and checks a whole backup. Blocks.
    pub(crate) fn read(backup: &Path) -> Result<(BackupSummary, Self), NewClusterError> {
        let mut cluster = None;
        let mut oldest_topic_created_at = None;
        let (summary, metadata, _) = new_cluster::validate_backup(backup, |(key, value)| {
            if *key == [rows::RESERVED_CONSENSUS] {
                cluster = decode_label(value).map(|label| label.cluster);
            } else if oldest_topic_created_at.is_none() && key.starts_with(&rows::TOPIC_ROWS.start) {
                oldest_topic_created_at = rows::topic_created_at(value).ok();
            }
        })?;
        Ok((summary, Self { cluster, membership: metadata.membership, oldest_topic_created_at }))
    }

    /// Whether both backups are known to come from one cluster.
    pub(crate) fn is_same_cluster(&self, other: &Self) -> bool {
        if self.cluster.is_some() && other.cluster.is_some() {
            return self.cluster == other.cluster;
        }

        // Old backups have no cluster id, so compare what would differ between clusters: one that started empty has
        // created its topics at other times, and one that was restored or recovered has another membership entry.
        self.oldest_topic_created_at.is_some()
            && self.oldest_topic_created_at == other.oldest_topic_created_at
            && self.membership == other.membership
    }
}

/// Encodes the row in which a backup stores Raft's metadata, followed by the label.
pub(super) fn encode_row(metadata: &StoreMetadata, label: BackupLabel) -> Vec<u8> {
    [&codec::encode(metadata)[..], label.cluster.as_bytes(), &[label.is_protected.into()]].concat()
}

pub(super) fn decode_label(row: &[u8]) -> Option<BackupLabel> {
    let (_, rest) = codec::decode_first::<StoreMetadata>(row).ok()?;
    let (cluster, rest) = rest.split_first_chunk()?;
    Some(BackupLabel { cluster: Uuid::from_bytes(*cluster), is_protected: rest.first() == Some(&1) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::{LogId, Membership};

    fn origin(cluster: Option<u128>, membership_entry: u64, created_ms: Option<u64>) -> BackupOrigin {
        let log_id = LogId { leader_id: 1.into(), index: membership_entry };
        BackupOrigin {
            cluster: cluster.map(Uuid::from_u128),
            membership: StoredMembership::new(Some(log_id), Membership::default()),
            oldest_topic_created_at: created_ms.map(Timestamp::from_millis),
        }
    }

    #[test]
    fn backups_that_both_have_a_cluster_id_are_compared_by_that_id() {
        let old = origin(Some(1), 3, Some(100));
        assert!(old.is_same_cluster(&origin(Some(1), 9, None)));
        assert!(!old.is_same_cluster(&origin(Some(2), 3, Some(100))));
    }

    #[test]
    fn a_backup_without_a_cluster_id_is_compared_by_its_membership_and_oldest_topic() {
        let old = origin(None, 3, Some(100));
        assert!(old.is_same_cluster(&origin(Some(1), 3, Some(100))));
        assert!(!old.is_same_cluster(&origin(Some(1), 3, Some(200))), "started empty");
        assert!(!old.is_same_cluster(&origin(Some(1), 9, Some(100))), "restored");
        assert!(!origin(None, 3, None).is_same_cluster(&origin(None, 3, None)), "no evidence");
    }
}
