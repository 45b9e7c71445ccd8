//! Discards this node's log and store, once the other voters have shown that they don't need them.
//!
//! The node keeps its identity and its vote. Its log then counts as purged up to a committed entry that is at least as
//! new as its last one. So it is a node that has [lost its store](super::recovery): it takes no part in Raft until it
//! has a snapshot with every committed entry that it ever acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, io};

use futures_util::future::join_all;

use super::disk_space::with_import_overhead;
use super::recovery;
use super::replacement::SNAPSHOT_OFFER_TIMEOUT;
use super::snapshot::REASON_SNAPSHOT_NEEDS_SPACE;
use crate::consensus::transport::wire::{DescribeStore, OpenSnapshot, StoreDescription};
use crate::consensus::types::LogId;
use crate::consensus::{Consensus, Peers, codec};
use crate::domain::{NodeId, majority};
use crate::rpc::{Channel, Peer};
use crate::storage::{DataDir, SalvagedLog, SetAside};

const DESCRIBE_STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// Proof that this node's data can be discarded safely: other healthy nodes, which form a majority of the voters, have
/// stored the Raft log up to the entry `upto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MajorityCopy {
    upto: LogId,
}

impl MajorityCopy {
    /// Asks the nodes at these addresses what they have stored. Returns `None` unless a majority has a copy that fits
    /// into `available_bytes`.
    pub(crate) async fn find(peers: &Peers, addresses: &[String], available_bytes: u64) -> Option<Self> {
        let describe = async |address: &String| {
            let peer = peers.connect(address, None, Channel::Snapshot);
            let store = peer.ask(&DescribeStore, DESCRIBE_STORE_TIMEOUT).await.ok()??;
            let is_other_voter = Some(store.node) != peers.local().node
                && store.voters.iter().any(|voters| voters.contains(&store.node));
            (is_other_voter && with_import_overhead(store.bytes) <= available_bytes).then_some((peer, store))
        };
        let (peers, stores): (Vec<_>, Vec<_>) =
            join_all(addresses.iter().map(describe)).await.into_iter().flatten().unzip();

        // Verifying makes each node read its whole store, so check first that these nodes would form a majority.
        Self::from_store_descriptions(&stores)?;
        let verified = join_all(peers.into_iter().zip(stores).map(verify_peer_store)).await;
        Self::from_store_descriptions(&Vec::from_iter(verified.into_iter().flatten()))
    }

    /// Deletes the log entries and the store of a stopped node, unless its log is newer than the majority's copy or its
    /// vote is uncertain. Returns whether it deleted them. Does blocking I/O.
    pub(crate) fn discard_own_data(self, dir: &DataDir) -> io::Result<bool> {
        let log = SalvagedLog::read(&dir.log_dir())?;
        if !log.is_vote_certain() || last_log_id(&log)? > Some(self.upto) {
            return Ok(false);
        }

        // The store is deleted first, since the new log needs room. After a crash, recovery replaces what is left of
        // the store.
        if dir.state_dir().exists() {
            fs::remove_dir_all(dir.state_dir())?;
        }
        log.rewrite(
            Some(recovery::encode_purge_point(self.upto)),
            Vec::new(),
            &SetAside::logs(dir.path()).next_path(),
        )?;
        SetAside::beside_store(&dir.state_dir()).remove(Duration::ZERO, REASON_SNAPSHOT_NEEDS_SPACE);
        Ok(true)
    }

    /// Finds the newest entry that a majority of the voters has applied, according to the newest membership in
    /// `stores`.
    fn from_store_descriptions(stores: &[StoreDescription]) -> Option<Self> {
        let newest = stores.iter().max_by_key(|store| store.applied)?;
        let is_on_majority = |entry: &LogId| {
            let holders: BTreeSet<NodeId> =
                stores.iter().filter(|store| store.applied >= *entry).map(|store| store.node).collect();
            newest.voters.iter().all(|voters| voters.intersection(&holders).count() >= majority(voters.len()))
        };
        stores.iter().map(|store| store.applied).filter(is_on_majority).max().map(|upto| Self { upto })
    }
}

impl Consensus {
    /// Reports the size and the last applied entry of this node's data to a node that wants to discard its own copy.
    /// Returns `None` if this disk is full, stalled or damaged.
    pub(in crate::consensus) async fn describe_store(&self) -> Option<StoreDescription> {
        let replica = &self.inner.replica;
        let _no_snapshot_is_loading = replica.lock_store().await;
        if !self.can_store() || replica.damage().is_some() {
            return None;
        }

        let bytes = self.live_store_bytes();
        replica.read_state(|state| {
            let voters = state.membership.membership().get_joint_config().clone();
            Some(StoreDescription { node: self.inner.node, applied: state.applied?, voters, bytes })
        })
    }
}

/// Verifies another node's store by asking it to export a snapshot, for which it takes a checkpoint and reads all of
/// its rows.
async fn verify_peer_store((peer, store): (Peer, StoreDescription)) -> Option<StoreDescription> {
    let offer = peer.ask(&OpenSnapshot { purged: Some(store.applied) }, SNAPSHOT_OFFER_TIMEOUT).await.ok()?.ok()?;
    (offer.meta.last_log_id >= Some(store.applied)).then_some(store)
}

fn last_log_id(log: &SalvagedLog) -> io::Result<Option<LogId>> {
    let Some(index) = log.next_index().checked_sub(1) else { return Ok(None) };
    if let Some((upto, log_id)) = log.purged()
        && upto.get() == index
    {
        return codec::decode(log_id).map(Some).map_err(io::Error::other);
    }

    let payload = log.payloads(index..index + 1).next().ok_or(io::ErrorKind::InvalidData)??;
    Ok(Some(codec::decode_entry(index, &payload)?.log_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::RaftEntry;
    use crate::domain::LogIndex;
    use crate::storage::{Log, LogOptions};

    /// `stores`: the id of each node that has responded, and the last entry that it has.
    fn copy_upto(voters: &[&[u64]], stores: &[(u64, u64)]) -> Option<u64> {
        let describe = |&(node, index): &(u64, u64)| StoreDescription {
            node: NodeId::new(node),
            applied: LogId { leader_id: 1.into(), index },
            voters: voters.iter().map(|voters| voters.iter().copied().map(NodeId::new).collect()).collect(),
            bytes: 0,
        };
        MajorityCopy::from_store_descriptions(&Vec::from_iter(stores.iter().map(describe))).map(|copy| copy.upto.index)
    }

    #[test]
    fn an_entry_counts_as_replicated_only_if_a_majority_of_all_voters_has_it() {
        assert_eq!(copy_upto(&[&[1, 2, 3]], &[(1, 9), (2, 7)]), Some(7));
        assert_eq!(copy_upto(&[&[1, 2, 3, 4, 5]], &[(1, 9), (2, 8), (3, 7), (4, 1)]), Some(7));
        assert_eq!(copy_upto(&[&[1, 2, 3]], &[(1, 9)]), None, "a voter is down");
        assert_eq!(copy_upto(&[&[1, 2]], &[(1, 9)]), None, "one of two is no majority");
        assert_eq!(copy_upto(&[&[1, 2, 3]], &[(1, 9), (4, 9)]), None, "a learner doesn't count");
        assert_eq!(copy_upto(&[&[1, 2, 3]], &[(1, 9), (1, 9)]), None, "a node at two addresses counts once");
        assert_eq!(copy_upto(&[&[1, 2, 3], &[1, 3, 4]], &[(1, 9), (2, 9)]), None, "the voters are changing");
    }

    #[test]
    fn local_data_is_discarded_only_if_a_majority_has_its_last_entry_and_the_vote_is_kept() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(temporary.path()).expect("opens");
        let id = |index| LogId { leader_id: 1.into(), index };
        let open_log = || Log::open(&dir.log_dir(), LogOptions::default()).expect("a log");
        let entry = codec::encode_entry(&RaftEntry { log_id: id(5), payload: openraft::EntryPayload::Blank });
        open_log().save_vote("a vote".into(), drop);
        open_log().append(vec![(LogIndex::new(5), entry)], drop);
        fs::create_dir(dir.state_dir()).expect("created");

        for (upto, is_discarded) in [(4, false), (5, true)] {
            assert_eq!(MajorityCopy { upto: id(upto) }.discard_own_data(&dir).expect("no error"), is_discarded);
            assert_eq!(dir.state_dir().exists(), !is_discarded);
            assert_eq!(recovery::last_purged_id(&open_log()).expect("readable"), is_discarded.then(|| id(5)));
            assert_eq!(open_log().state().vote, Some("a vote".into()));
        }
    }
}
