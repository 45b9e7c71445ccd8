//! Finds damaged messages on this node's disk, and fetches them from other nodes.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::wire::ReadMessages;
use crate::consensus::ErasureObstacle;
use crate::domain::{Position, TopicName};
use crate::health::Finding;
use crate::node::{HistoryQuery, Inner, Node};
use crate::rpc::Channel;
use crate::state::{self, LostTopic, MissingMessages, PackedRows, TopicLoss, View};
use crate::storage::{SetAside, StoreError};
use crate::task;
use crate::text::with_causes;

/// The read rate of a scrub: a tenth of the throughput of a small cloud volume.
const SCRUB_BYTES_PER_SECOND: u32 = 16 * 1024 * 1024;

/// The pause after a scrub is this many times as long as the scrub took, which is nine hours for a store of 5 GB.
const SCRUB_PAUSE_FACTOR: u32 = 100;
const SCRUB_PAUSE_MIN: Duration = Duration::from_secs(6 * 60 * 60);

/// How often damage is looked for, and a repair that has failed is retried.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of topics that a finding names.
const TOPICS_PER_FINDING_MAX: usize = 50;

#[derive(Debug, Default)]
pub(in crate::node) struct StoreRepairState {
    /// Starts the next scrub early, because a disk with some damage probably has more.
    has_new_damage: Notify,
    /// The disk space of the damaged stores and logs that were set aside at startup, if there are any.
    set_aside_bytes: watch::Sender<Option<u64>>,
    /// The disk space of the files that `repl recover` has set aside.
    recovery_set_aside_bytes: watch::Sender<Option<u64>>,
}

impl Node {
    /// Reads the whole store slowly to find damage, at startup and then periodically. Never completes.
    pub(in crate::node) async fn scrub(self) {
        loop {
            let started = Instant::now();
            let mut after = 0;

            // The store's current size limits the scrub, so that new segments can't prolong it forever.
            let mut remaining_bytes = self.inner.consensus.replica().store().segments_bytes();
            while remaining_bytes > 0 {
                let store = self.inner.consensus.replica().store();
                match task::spawn_blocking(move || store.scrub(after)).await.expect("a scrub never panics") {
                    Ok(Some(step)) => {
                        after = step.segment;
                        remaining_bytes = remaining_bytes.saturating_sub(step.bytes);
                        sleep(Duration::from_secs(step.bytes) / SCRUB_BYTES_PER_SECOND).await;
                    }
                    Ok(None) => break,
                    Err(error) => {
                        warn!(error = &error as &dyn Error, "can't scrub the store");
                        break;
                    }
                }
            }

            let pause = SCRUB_PAUSE_MIN.max(started.elapsed() * SCRUB_PAUSE_FACTOR);
            let _ = timeout(pause, self.inner.store_repair.has_new_damage.notified()).await;
            self.inner.consensus.renew_database().await;
        }
    }

    /// Repairs the damage that readers and the scrub have found, and measures the files that were set aside. Never
    /// completes.
    pub(in crate::node) async fn run_store_repair(self) {
        let Inner { consensus, store_repair, .. } = &*self.inner;
        loop {
            let set_aside = consensus.replica().store().set_aside_dirs();
            let unrecovered = SetAside::unrecovered(self.inner.dir.path());
            for (files, bytes) in
                [(set_aside, &store_repair.set_aside_bytes), (unrecovered, &store_repair.recovery_set_aside_bytes)]
            {
                bytes.send_replace(task::spawn_blocking(move || files.bytes()).await.expect("measuring never panics"));
            }

            sleep(REPAIR_INTERVAL).await;
            if let Err(error) = self.repair_known_damage().await {
                warn!(error = &error as &dyn Error, "can't repair the store");
            }
        }
    }

    /// The disk space of all files that were set aside, if there are any.
    pub(crate) fn set_aside_bytes(&self) -> Option<u64> {
        let StoreRepairState { set_aside_bytes, recovery_set_aside_bytes, .. } = &self.inner.store_repair;
        [*set_aside_bytes.borrow(), *recovery_set_aside_bytes.borrow()]
            .into_iter()
            .flatten()
            .reduce(u64::saturating_add)
    }

    /// The health warnings about this node's files: damage, lost topics, files that were set aside, and overdue
    /// erasure.
    pub(super) fn store_findings(&self) -> impl Iterator<Item = Finding> + use<> {
        let consensus = &self.inner.consensus;
        let node = consensus.node();

        let lost = consensus.replica().read(|machine| describe_lost_topics(machine.lost_topics()));
        let lost = lost.map(|cause| Finding::topics_lost(node, cause));
        let damaged = consensus.replica().damage().map(|damage| {
            let cause = format!("{}{}", with_causes(&damage), describe_damaged_topics(&consensus.damaged_topics()));
            Finding::store_damaged(node, cause, self.is_only_node())
        });

        let unrecovered = self
            .inner
            .store_repair
            .recovery_set_aside_bytes
            .borrow()
            .map(|bytes| Finding::unrecovered_files(node, bytes));
        let set_aside =
            unrecovered.or_else(|| self.set_aside_bytes().map(|bytes| Finding::store_set_aside(node, bytes)));

        let overdue = consensus.erasure_obstacle(self.inner.settings.erasure).map(|obstacle| {
            let advice = match obstacle {
                ErasureObstacle::Damage => "They share a file with damaged messages: get those back, or give them up.",
                ErasureObstacle::Export => "A backup or a snapshot is reading their files: let it finish, or stop it.",
                ErasureObstacle::Log => "Its log can't be purged: check its disk space, and that all nodes keep up.",
                ErasureObstacle::Disk => {
                    "Its disk is too slow or too full to rewrite their files: free space, or raise the setting."
                }
            };
            Finding::erase_overdue(node, advice)
        });
        [damaged, lost, set_aside, overdue].into_iter().flatten()
    }

    /// Whether this is the cluster's only node, so that no other copy of its data exists.
    pub(in crate::node) fn is_only_node(&self) -> bool {
        self.inner.observer.state().others().next().is_none()
    }

    /// Selects the topics that are known to have permanently lost messages after a position.
    pub(in crate::node) fn topics_damaged_after(
        &self,
        topics: impl Iterator<Item = TopicName>,
        after: Position,
    ) -> Vec<TopicName> {
        let consensus = &self.inner.consensus;
        if !self.is_only_node() || consensus.replica().damage().is_none() {
            return Vec::new();
        }

        let losses = consensus.damaged_topics();
        topics
            .filter(|topic| matches!(losses.get(topic), Some(TopicLoss::Messages { last, .. }) if *last > after))
            .collect()
    }

    async fn repair_known_damage(&self) -> Result<(), StoreError> {
        let consensus = &self.inner.consensus;
        while let Some(damage) = consensus.replica().store().damage() {
            let store = consensus.replica().store();
            if task::spawn_blocking(move || store.rescan_damaged_segments()).await.expect("a scrub never panics")? {
                self.inner.store_repair.has_new_damage.notify_one();
            }

            match consensus.repair(|missing| self.fetch_messages(missing)).await? {
                0 => return consensus.forget_unreadable().await,
                rows => info!(rows, error = &damage as &dyn Error, "repaired the store"),
            }
        }
        Ok(())
    }

    async fn fetch_messages(&self, missing: MissingMessages) -> Option<PackedRows> {
        let consensus = &self.inner.consensus;
        let request = ReadMessages { topic: missing.topic.clone(), positions: missing.positions.clone() };
        let others = self.cluster().nodes.into_iter().filter(|node| node.id != consensus.node());
        for node in others.filter(|node| node.state.is_reachable()) {
            let peer = consensus.peers().connect(&node.peer_addr, Some(node.id), Channel::Forward);
            let reply = peer.ask(&request, FETCH_TIMEOUT).await.ok();
            if let Some(rows) = reply.and_then(|reply| missing.rows(&reply)) {
                return Some(rows);
            }
        }
        None
    }

    /// Reads messages for another node's repair. The result is empty if the read fails.
    pub(crate) async fn read_messages(&self, ReadMessages { topic, positions }: ReadMessages) -> PackedRows {
        let after = Some(Position::new(positions.start.get().saturating_sub(1)));
        let query = HistoryQuery {
            after,
            before: Some(positions.end),
            limit: usize::MAX,
            reverse: false,
            view: View::WithBacklog,
        };
        self.history(&topic, query).await.map(|page| state::pack_for_repair(&page.messages)).unwrap_or_default()
    }
}

/// Lists damaged topics for the cause of a finding, which only operators see.
fn describe_damaged_topics(topics: &BTreeMap<TopicName, TopicLoss>) -> String {
    let name = |(topic, loss): (&TopicName, &TopicLoss)| match loss {
        TopicLoss::Messages { intact, .. } => format!("{:?} (the newest {intact} are intact)", topic.as_str()),
        TopicLoss::Keys => format!("{:?} (only idempotency keys)", topic.as_str()),
    };
    join_names(topics.iter().map(name)).map(|names| format!(". Topics: {names}")).unwrap_or_default()
}

fn describe_lost_topics(topics: &[LostTopic]) -> Option<String> {
    let name = |LostTopic { id, names }: &LostTopic| {
        let names: Vec<_> = names.iter().map(|name| format!("{:?}", name.as_str())).collect();
        if names.is_empty() { format!("number {id}") } else { names.join(" or ") }
    };
    let names = join_names(topics.iter().map(name))?;
    Some(format!("both copies of their rows were damaged, perhaps also in their names. Topics: {names}"))
}

/// Joins the first [`TOPICS_PER_FINDING_MAX`] names, and counts the rest. Returns `None` if there are no names.
fn join_names(mut names: impl ExactSizeIterator<Item = String>) -> Option<String> {
    let mut first: Vec<_> = names.by_ref().take(TOPICS_PER_FINDING_MAX).collect();
    let omitted = names.len();
    if omitted > 0 {
        first.push(format!("and {omitted} more"));
    }
    (!first.is_empty()).then(|| first.join(", "))
}
