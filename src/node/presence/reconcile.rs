//! Keeps the replicated state up to date with the members on this node.
//!
//! A node may have a million members, so they are processed in batches. Streams can open and entries can be applied
//! between batches.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, Interval};
use tracing::warn;

use super::profile::prefer_newest_tokens;
use super::{LocalPresence, MEMBERS_PER_BATCH_MAX, Membership, MembershipChange};
use crate::consensus::Consensus;
use crate::node::write::Writer;
use crate::node::{NodeSettings, Overload, PresenceExpiry, ticker};
use crate::task::Latch;

/// How often this node writes its members' joins and leaves to the Raft log.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// How often this node compares all of its members with the replicated state. That finds differences that nothing
/// signals: a member who exceeded a limit may fit now, or a snapshot may have replaced the state.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(30);

/// The least time between two full comparisons with the replicated state, per local member. It limits the comparisons
/// to about 1% of a core.
const RECONCILE_INTERVAL_PER_MEMBER: Duration = Duration::from_micros(250);

/// The task that writes this node's members to the log.
pub(in crate::node) struct PresenceReporter {
    pub(in crate::node) consensus: Consensus,
    pub(in crate::node) settings: Arc<NodeSettings>,
    pub(in crate::node) writer: Arc<Writer>,
    pub(in crate::node) presence: LocalPresence,
    pub(in crate::node) expiry: Arc<PresenceExpiry>,
    pub(in crate::node) overload: Arc<Overload>,
    /// Notified whenever changes were replicated.
    pub(in crate::node) changes_replicated: watch::Sender<()>,
}

impl PresenceReporter {
    /// Replicates this node's joins and leaves periodically, once the node is `serving`. Never completes.
    pub(in crate::node) async fn run(self, serving: Latch) {
        serving.wait().await;
        let replica = self.consensus.replica();
        let presence = &self.presence;
        let mut ticks = ticker(REPORT_INTERVAL);
        // The last seen count of presence resets (events after which nodes must report their members again), and when
        // all members are next compared with the replicated state.
        let mut compared: Option<(u64, Instant)> = None;
        let mut partial_leaves = 0;
        let mut grace_extension_count = 0;

        loop {
            ticks.tick().await;
            let now = Instant::now();
            let (resets, topics, partly_left) = replica.read(|machine| {
                let topics = compared.and_then(|(seen, _)| machine.topics_to_report_again_since(seen));
                let seen = mem::replace(&mut partial_leaves, machine.partial_leaves());
                (machine.presence_resets(), topics, machine.partial_leaves_since(seen))
            });
            let compare_member_data = partly_left.is_none();
            presence.lock().mark_connected_members_changed(partly_left.unwrap_or_default());

            // Grace periods are extended after a fault, during which the leader may have begun to remove this node's
            // members. The state doesn't signal that, so an extension triggers a full comparison.
            let was_grace_extended = mem::replace(&mut grace_extension_count, presence.lock().grace_extension_count)
                != grace_extension_count;
            match compared.zip(topics) {
                Some(((_, due), topics)) if now < due && !compare_member_data && !was_grace_extended => {
                    compared = Some((resets, due));
                    for topic in topics {
                        presence.lock().mark_topic_members_changed(topic);
                    }
                }
                Some(_) | None => {
                    let reconnect_by =
                        if compared.is_none() { self.expiry.reconnect_deadline_after_start().await } else { now };
                    let members = u32::try_from(presence.lock().members.len()).unwrap_or(u32::MAX);
                    compared = Some((resets, now + RECONCILE_INTERVAL.max(RECONCILE_INTERVAL_PER_MEMBER * members)));
                    self.find_unreplicated_members(compare_member_data, &mut ticks).await;
                    self.find_absent_members(reconnect_by, &mut ticks).await;
                }
            }

            self.report_changes().await;
        }
    }

    async fn report_changes(&self) {
        let _pending = self.overload.track_pending_users();
        loop {
            let (changes, has_more) = self.presence.lock().take_changes();
            let is_written = changes.is_empty() || self.report_or_requeue_changes(changes).await;
            if !(is_written && has_more) {
                return;
            }
            yield_now().await;
        }
    }

    /// Reports the changes, or keeps them for the next attempt. Returns whether the write succeeded.
    async fn report_or_requeue_changes(&self, mut changes: Vec<MembershipChange>) -> bool {
        prefer_newest_tokens(&self.consensus, &self.presence, &mut changes).await;
        match self.report(&changes).await {
            Ok(0) => self.changes_replicated.send_replace(()),
            Ok(skipped) => warn!(passed_over = skipped, "presence limit reached, users not recorded"),
            // The next tick reports the changes again, which is harmless even if this write took effect.
            Err(_) => {
                self.presence.lock().changed.extend(changes.into_iter().map(|(membership, _)| membership));
                return false;
            }
        }
        true
    }

    /// Marks the connected members that the state doesn't list for this node. Their data is compared only if
    /// `compare_member_data` is set, because the state may have another node's data for a user with streams on several
    /// nodes.
    async fn find_unreplicated_members(&self, compare_member_data: bool, ticks: &mut Interval) {
        let consensus = &self.consensus;
        let mut after = None;
        loop {
            let (mut page, last) = self.presence.lock().connected_members_after(after);
            consensus.replica().read(|machine| {
                page.retain(|((topic, user), data)| {
                    let listed = machine.presence_entry(topic, user, consensus.node());
                    listed.is_none_or(|listed| compare_member_data && listed != data.as_ref())
                });
            });
            self.presence.lock().changed.extend(page.into_iter().map(|(membership, _)| membership));

            after = last;
            if after.is_none() {
                return;
            }
            self.yield_or_report_changes(ticks).await;
        }
    }

    /// Finds the presence members that the replicated state lists on this node, but that this process doesn't know, as
    /// after a restart. Begins their grace period, so that they leave unless they reconnect.
    async fn find_absent_members(&self, reconnect_by: Instant, ticks: &mut Interval) {
        let consensus = &self.consensus;
        let mut row = 0;
        loop {
            let (rows, listed): (Vec<u64>, Vec<Membership>) = consensus.replica().read(|machine| {
                let page = machine.presence_entries_from(consensus.node(), row).take(MEMBERS_PER_BATCH_MAX);
                page.map(|(next, topic, user)| (next, (topic.clone(), user.clone()))).unzip()
            });

            let Some(next) = rows.last() else { return };
            row = *next;
            let expires = reconnect_by.max(Instant::now()) + self.settings.presence_grace;
            self.presence.lock().add_disconnected_members(listed, expires);
            self.yield_or_report_changes(ticks).await;
        }
    }

    /// Yields to other tasks, or replicates pending joins and leaves if they are due, so that a long scan of all
    /// members doesn't delay them.
    async fn yield_or_report_changes(&self, ticks: &mut Interval) {
        tokio::select! {
            biased;
            _ = ticks.tick() => self.report_changes().await,
            () = yield_now() => {}
        }
    }
}
