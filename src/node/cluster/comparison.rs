//! Compares this node's data with that of the others all the time, by the rules of [`crate::control::comparison`].

use tokio::time::Instant;

use crate::consensus::StoreSources;
use crate::control::ClusterState;
use crate::control::comparison::KeepData;
use crate::domain::LogIndex;
use crate::node::Node;

impl Node {
    /// Compares the data at every update of the cluster state, until this node must replace its store. The caller then
    /// restarts the node with the returned sources.
    pub(crate) async fn wait_until_store_must_be_replaced(&self) -> StoreSources {
        loop {
            let cluster = self.inner.observer.next_state().await;
            if !cluster.local.is_loading
                && let Some(sources) = self.compare_data(&cluster)
            {
                return sources;
            }
        }
    }

    /// Accepts an operator's choice of the node whose data is right.
    pub(crate) fn keep_data(&self, choice: KeepData) {
        self.inner.comparison.lock().choose(choice, Instant::now());
    }

    /// The newest entry at which this node's data was compared with another node's, or 0.
    pub(crate) fn compared_up_to(&self) -> LogIndex {
        self.inner.comparison.lock().compared_up_to()
    }

    fn compare_data(&self, cluster: &ClusterState) -> Option<StoreSources> {
        let consensus = &self.inner.consensus;
        let is_sample_due = self.inner.comparison.lock().is_idle_sample_due(cluster);
        if is_sample_due {
            consensus.replica().take_sample();
        }

        let samples = consensus.replica().samples();
        let spare_bytes = self.inner.observer.own_disk().map_or(0, |reading| reading.disk.spare);
        let has_room = || spare_bytes >= consensus.space_for_second_store();
        let right = self.inner.comparison.lock().step(cluster, &samples, has_room)?;
        consensus.store_sources(right.iter().map(|member| member.addresses.peer.clone()).collect())
    }
}
