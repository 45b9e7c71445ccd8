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
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::profile::prefer_newest_tokens;
use super::{BATCH_MAX, Change, LocalPresence, Membership};
use crate::consensus::Consensus;
use crate::node::write::Writer;
use crate::node::{NodeSettings, Overload, PresenceExpiry, ticker};

/// How often changes are reported.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// How often all members are compared with the state, even if it reports no difference: members that exceeded a limit may
/// fit in now, and the state may have been replaced by a snapshot.
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);

/// With many members, the interval grows to this much per member. Comparing one member takes about a hundredth of it.
const COMPARE_INTERVAL_PER_MEMBER: Duration = Duration::from_micros(250);

/// The task that writes this node's members to the log.
pub(in crate::node) struct PresenceReporter {
    pub(in crate::node) consensus: Consensus,
    pub(in crate::node) settings: Arc<NodeSettings>,
    pub(in crate::node) writer: Arc<Writer>,
    pub(in crate::node) presence: LocalPresence,
    pub(in crate::node) expiry: Arc<PresenceExpiry>,
    pub(in crate::node) overload: Arc<Overload>,
    /// Notified whenever changes were replicated.
    pub(in crate::node) reports: watch::Sender<()>,
}

impl PresenceReporter {
    /// Starts once the node is `serving`. Never completes.
    pub(in crate::node) async fn run(self, serving: CancellationToken) {
        serving.cancelled().await;
        let replica = self.consensus.replica();
        let presence = &self.presence;
        let mut ticks = ticker(REPORT_INTERVAL);
        // The reset counter that was last seen, and when the next full comparison is due.
        let mut compared: Option<(u64, Instant)> = None;
        let mut partial_leaves = 0;
        let mut outages = 0;

        loop {
            ticks.tick().await;
            let now = Instant::now();
            let (resets, topics, partly_left) = replica.read(|machine| {
                let topics = compared.and_then(|(seen, _)| machine.topics_reset_since(seen));
                let seen = mem::replace(&mut partial_leaves, machine.partial_leaves());
                (machine.presence_resets(), topics, machine.partial_leaves_since(seen))
            });
            let with_data = partly_left.is_none();
            presence.lock().report_data_again(partly_left.unwrap_or_default());

            // The leader may have begun to remove this node's members, which the state doesn't signal.
            let had_outage = mem::replace(&mut outages, presence.lock().outages) != outages;
            match compared.zip(topics) {
                Some(((_, due), topics)) if now < due && !with_data && !had_outage => {
                    compared = Some((resets, due));
                    for topic in topics {
                        presence.lock().report_again(topic);
                    }
                }
                Some(_) | None => {
                    let reconnect_by =
                        if compared.is_none() { self.expiry.reconnect_deadline_after_start().await } else { now };
                    let members = u32::try_from(presence.lock().members.len()).unwrap_or(u32::MAX);
                    compared = Some((resets, now + COMPARE_INTERVAL.max(COMPARE_INTERVAL_PER_MEMBER * members)));
                    self.find_unlisted_members(with_data, &mut ticks).await;
                    self.find_absent_members(reconnect_by, &mut ticks).await;
                }
            }

            self.report_changes().await;
        }
    }

    async fn report_changes(&self) {
        let _pending = self.overload.pending_users();
        loop {
            let (changes, has_more) = self.presence.lock().take_changes();
            let is_written = changes.is_empty() || self.report_or_keep(changes).await;
            if !(is_written && has_more) {
                return;
            }
            yield_now().await;
        }
    }

    /// Reports the changes, or keeps them for the next attempt. Returns whether the write succeeded.
    async fn report_or_keep(&self, mut changes: Vec<Change>) -> bool {
        prefer_newest_tokens(&self.consensus, &self.presence, &mut changes).await;
        match self.report(&changes).await {
            Ok(0) => self.reports.send_replace(()),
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
    /// `with_data` is set, because the state may have another node's data for a user with streams on several nodes.
    async fn find_unlisted_members(&self, with_data: bool, ticks: &mut Interval) {
        let consensus = &self.consensus;
        let mut after = None;
        loop {
            let (mut page, last) = self.presence.lock().with_streams_after(after);
            consensus.replica().read(|machine| {
                page.retain(|((topic, user), data)| {
                    let listed = machine.presence_entry(topic, user, consensus.node());
                    listed.is_none_or(|listed| with_data && listed != data.as_ref())
                });
            });
            self.presence.lock().changed.extend(page.into_iter().map(|(membership, _)| membership));

            after = last;
            if after.is_none() {
                return;
            }
            self.between_steps(ticks).await;
        }
    }

    /// Begins the grace period of the members that the state lists for this node, but that are unknown locally.
    async fn find_absent_members(&self, reconnect_by: Instant, ticks: &mut Interval) {
        let consensus = &self.consensus;
        let mut row = 0;
        loop {
            let (rows, listed): (Vec<u64>, Vec<Membership>) = consensus.replica().read(|machine| {
                let page = machine.presence_entries_from(consensus.node(), row).take(BATCH_MAX);
                page.map(|(next, topic, user)| (next, (topic.clone(), user.clone()))).unzip()
            });

            let Some(next) = rows.last() else { return };
            row = *next;
            let expires = reconnect_by.max(Instant::now()) + self.settings.presence_grace;
            self.presence.lock().add_absent(listed, expires);
            self.between_steps(ticks).await;
        }
    }

    /// Yields between two steps of a comparison, or reports changes if that is due, so that a long comparison doesn't
    /// delay reports.
    async fn between_steps(&self, ticks: &mut Interval) {
        tokio::select! {
            biased;
            _ = ticks.tick() => self.report_changes().await,
            () = yield_now() => {}
        }
    }
}
