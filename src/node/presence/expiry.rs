//! Removes absent members when [`Grace`] says that their time is up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::{BATCH_MAX, LocalPresence, Membership, WRITE_TIMEOUT};
use crate::control::grace::Grace;
use crate::control::timing::{DOWN_AFTER, long_return_time};
use crate::domain::NodeId;
use crate::node::write::Writer;
use crate::node::{NodeState, Observer};
use crate::state::Machine;
use crate::state::log::{Command, Reply};
use crate::task::Supervisor;

#[derive(Debug)]
pub(in crate::node) struct PresenceExpiry {
    observer: Arc<Observer>,
    writer: Arc<Writer>,
    /// `None` until this node serves.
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
        let back_by = self.back_after_start().await;
        let mut removal: Option<JoinHandle<()>> = None;
        let mut with_members = Vec::new();
        loop {
            let cluster = self.observer.next_state().await;
            if !cluster.local.is_loading {
                with_members = consensus.replica().read(|machine| machine.nodes_with_presence().collect());
            }
            let (kept_until, expired_by) = {
                let mut grace = self.grace.lock();
                let long = long_return_time(settings.keep_alive);
                let grace = grace.get_or_insert_with(|| Grace::new(&cluster, settings.presence_grace, long, back_by));
                (grace.step(&cluster, &with_members), grace.expired_by())
            };
            if let Some(until) = kept_until {
                presence.keep_absent_until(until);
            }
            presence.expire(expired_by);
            // The removal has a task of its own, so that this loop misses no outage meanwhile.
            if let Some(node) = with_members.iter().find(|node| self.is_overdue(**node))
                && cluster.is_leader()
                && removal.as_ref().is_none_or(JoinHandle::is_finished)
            {
                removal = Some(tasks.spawn("member removal", Arc::clone(&self).remove_members_of(*node)));
            }
        }
    }

    /// By when the clients that were away at this node's start can be back. Only a leader that ran meanwhile can tell that
    /// it was no power cut, and no outage of the whole cluster.
    pub(super) async fn back_after_start(&self) -> Instant {
        if self.writer.consensus.replica().read(Machine::member_count) == 0 {
            return Instant::now();
        }
        // A node may serve before its first poll is answered.
        let answered =
            self.observer.wait_for(|cluster| cluster.leader().is_none_or(|leader| leader.state != NodeState::Suspect));
        let _ = timeout(DOWN_AFTER, answered).await;
        let cluster = self.observer.state();
        let told = cluster.leader().and_then(|leader| leader.report.as_ref()?.return_times.get(&cluster.node.get()));
        cluster.now + told.copied().unwrap_or_else(|| long_return_time(self.writer.settings.keep_alive))
    }

    /// What the other nodes need for [`Self::back_after_start`], by their ids.
    pub(in crate::node) fn return_times_after_restart(&self) -> BTreeMap<u64, Duration> {
        self.grace.lock().iter().flat_map(Grace::after_restart).map(|(id, time)| (id.get(), time)).collect()
    }

    /// No write is retried, since the node may be back by then. If one fails, the next tick checks again.
    async fn remove_members_of(self: Arc<Self>, node: NodeId) {
        // One entry for a million would stop every node for seconds.
        let mut earlier = 0;
        while let Some(left) = self.batch_of_many_members(node) {
            let command = Command::UpdatePresence { node, joined: Vec::new(), left };
            if self.writer.write(&command, Instant::now() + WRITE_TIMEOUT).await.is_err() || !self.is_overdue(node) {
                return;
            }
            earlier += BATCH_MAX;
        }
        let cleared = self.writer.write(&Command::ClearPresence { node }, Instant::now() + WRITE_TIMEOUT).await;
        if let Ok(Reply::PresenceCleared { members }) = cleared {
            // Unlike `members`, the earlier batches include those who are back on other nodes.
            let in_earlier_batches = (earlier > 0).then_some(earlier);
            info!(peer = node.get(), members, in_earlier_batches, "removed the members of a lost node");
        }
    }

    /// A batch of the members that are listed for a node, if there are more than that.
    fn batch_of_many_members(&self, node: NodeId) -> Option<Vec<Membership>> {
        self.writer.consensus.replica().read(|machine| {
            let mut listed = machine.presence_entries(node).map(|(topic, user)| (topic.clone(), user.clone()));
            let batch = listed.by_ref().take(BATCH_MAX).collect();
            listed.next().map(|_| batch)
        })
    }

    fn is_overdue(&self, node: NodeId) -> bool {
        self.grace.lock().as_ref().is_some_and(|grace| grace.is_overdue(node))
    }
}
