//! Removes disconnected users from presence when their [grace period](Grace) for reconnecting has ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::{LocalPresence, MEMBERS_PER_BATCH_MAX, Membership, WRITE_TIMEOUT};
use crate::control::grace::Grace;
use crate::control::timing::{DOWN_AFTER, long_return_time};
use crate::domain::NodeId;
use crate::node::write::Writer;
use crate::node::{NodeState, Observer};
use crate::state::{Command, Machine, Reply};
use crate::task::Supervisor;

#[derive(Debug)]
pub(in crate::node) struct PresenceExpiry {
    observer: Arc<Observer>,
    writer: Arc<Writer>,
    /// Decides when disconnected members have had enough time to reconnect. It is `None` until this node serves
    /// streams.
    grace: Mutex<Option<Grace>>,
}

impl PresenceExpiry {
    pub(in crate::node) fn new(observer: Arc<Observer>, writer: Arc<Writer>) -> Self {
        Self { observer, writer, grace: Mutex::default() }
    }

    /// Expires the members of this node and, while it leads, those of lost nodes. Never completes.
    pub(in crate::node) async fn run(self: Arc<Self>, presence: LocalPresence, tasks: Supervisor) {
        let Writer { consensus, settings, .. } = &*self.writer;
        self.observer.wait_for(|cluster| cluster.local.has_started_serving).await;
        let reconnect_by = self.reconnect_deadline_after_start().await;

        let mut removal: Option<JoinHandle<()>> = None;
        let mut with_members = Vec::new();
        loop {
            let cluster = self.observer.next_state().await;
            if !cluster.local.is_loading {
                with_members = consensus.replica().read(|machine| machine.nodes_with_presence().collect());
            }

            let (grace_extended_until, expired_by) = {
                let mut grace = self.grace.lock();
                let long = long_return_time(settings.keep_alive);
                let grace =
                    grace.get_or_insert_with(|| Grace::new(&cluster, settings.presence_grace, long, reconnect_by));
                (grace.step(&cluster, &with_members), grace.expired_by())
            };
            if let Some(until) = grace_extended_until {
                presence.extend_grace_periods_until(until);
            }
            presence.set_expiry_cutoff(expired_by);

            // The leader removes the members of a node that has been down for too long. That can be slow, so it runs in
            // its own task while this loop keeps following the cluster state.
            if let Some(node) = with_members.iter().find(|node| self.is_member_removal_due(**node))
                && cluster.is_leader()
                && removal.as_ref().is_none_or(JoinHandle::is_finished)
            {
                removal = Some(tasks.spawn("member removal", Arc::clone(&self).remove_members_of(*node)));
            }
        }
    }

    /// The time by which clients that were disconnected at this node's startup can have reconnected. It assumes a power
    /// cut or an outage of the whole cluster, unless a leader that kept running reports otherwise.
    pub(super) async fn reconnect_deadline_after_start(&self) -> Instant {
        if self.writer.consensus.replica().read(Machine::member_count) == 0 {
            return Instant::now();
        }

        // The leader's status report says how long clients need to reconnect. A node that has just started may not have
        // that report yet, so wait briefly for it.
        let answered =
            self.observer.wait_for(|cluster| cluster.leader().is_none_or(|leader| leader.state != NodeState::Suspect));
        let _ = timeout(DOWN_AFTER, answered).await;

        let cluster = self.observer.state();
        let reported =
            cluster.leader().and_then(|leader| leader.report.as_ref()?.return_times.get(&cluster.node.get()));
        cluster.now + reported.copied().unwrap_or_else(|| long_return_time(self.writer.settings.keep_alive))
    }

    /// How long each node's clients would need to reconnect after that node's restart, by node id. A restarted node
    /// reads its value from the leader's report.
    pub(in crate::node) fn reconnect_times_after_restart(&self) -> BTreeMap<u64, Duration> {
        self.grace.lock().iter().flat_map(Grace::after_restart).map(|(id, time)| (id.get(), time)).collect()
    }

    /// Removes the members of a lost node. A failed write isn't retried, since the node may be back by then: the next
    /// tick checks again.
    async fn remove_members_of(self: Arc<Self>, node: NodeId) {
        // Members are removed in batches, because one entry for a million members would stall every node for seconds.
        let mut earlier = 0;
        while let Some(left) = self.next_removal_batch(node) {
            let command = Command::UpdatePresence { node, joined: Vec::new(), left };
            if self.writer.write(&command, Instant::now() + WRITE_TIMEOUT).await.is_err()
                || !self.is_member_removal_due(node)
            {
                return;
            }
            earlier += MEMBERS_PER_BATCH_MAX;
        }

        let cleared = self.writer.write(&Command::ClearPresence { node }, Instant::now() + WRITE_TIMEOUT).await;
        if let Ok(Reply::PresenceCleared { members }) = cleared {
            // The two counts are logged separately: `members` excludes users who have reconnected to other nodes, while
            // the earlier batches include them.
            let in_earlier_batches = (earlier > 0).then_some(earlier);
            info!(peer = node.get(), members, in_earlier_batches, "removed the members of a lost node");
        }
    }

    /// One batch of the members that are listed for a node, or `None` if they all fit into a single batch.
    fn next_removal_batch(&self, node: NodeId) -> Option<Vec<Membership>> {
        self.writer.consensus.replica().read(|machine| {
            let mut listed = machine.presence_entries(node).map(|(topic, user)| (topic.clone(), user.clone()));
            let batch = listed.by_ref().take(MEMBERS_PER_BATCH_MAX).collect();
            let has_more = listed.next().is_some();
            has_more.then_some(batch)
        })
    }

    fn is_member_removal_due(&self, node: NodeId) -> bool {
        self.grace.lock().as_ref().is_some_and(|grace| grace.is_overdue(node))
    }
}
