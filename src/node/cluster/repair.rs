//! Finds damaged messages on this node's disk, and fetches them from other nodes.

use std::error::Error;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::wire::ReadMessages;
use crate::domain::Position;
use crate::health::Finding;
use crate::node::{HistoryQuery, Node};
use crate::rpc::Channel;
use crate::state::{self, MissingMessages, PackedRows};
use crate::text::with_causes;

/// The pace of a scrub: a tenth of what a small cloud volume delivers.
const SCRUB_BYTES_PER_SECOND: u32 = 16 * 1024 * 1024;

/// The pause between two scrubs is this many times as long as one took, and at least a minute: nine hours for 5 GB.
const SCRUB_PAUSE_FACTOR: u32 = 100;
const SCRUB_PAUSE_MIN: Duration = Duration::from_secs(60);

/// How often damage is looked for, and a repair that has failed is retried.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

impl Node {
    /// Reads the whole store again and again, slowly, beginning at the start of the node.
    pub(in crate::node) async fn scrub(self) {
        loop {
            let (started, mut after) = (Instant::now(), 0);
            // It doesn't chase the segments that are written meanwhile.
            let mut left = self.inner.consensus.replica().store().segments_bytes();
            while left > 0 {
                let store = self.inner.consensus.replica().store();
                match tokio::task::spawn_blocking(move || store.scrub(after)).await.expect("a scrub never panics") {
                    Ok(Some(step)) => {
                        (after, left) = (step.segment, left.saturating_sub(step.bytes));
                        sleep(Duration::from_secs(step.bytes) / SCRUB_BYTES_PER_SECOND).await;
                    }
                    Ok(None) => break,
                    Err(error) => {
                        warn!(error = &error as &dyn Error, "can't scrub the store");
                        break;
                    }
                }
            }
            sleep(SCRUB_PAUSE_MIN.max(started.elapsed() * SCRUB_PAUSE_FACTOR)).await;
        }
    }

    /// Repairs what readers and the scrub have found damaged.
    pub(in crate::node) async fn repair(self) {
        let consensus = &self.inner.consensus;
        loop {
            sleep(REPAIR_INTERVAL).await;
            while let Some(damage) = consensus.replica().store().damage() {
                match consensus.repair(|missing| self.fetch_messages(missing)).await {
                    Ok(0) => break,
                    Ok(rows) => info!(rows, error = &damage as &dyn Error, "repaired the store"),
                    Err(error) => {
                        warn!(error = &error as &dyn Error, "can't repair the store");
                        break;
                    }
                }
            }
        }
    }

    pub(super) fn damage_finding(&self) -> Option<Finding> {
        let consensus = &self.inner.consensus;
        Some(Finding::store_damaged(consensus.node(), with_causes(&consensus.replica().store().damage()?)))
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

    /// Those of the messages that this node can read.
    pub(crate) async fn read_messages(&self, ReadMessages { topic, positions }: ReadMessages) -> PackedRows {
        let after = Some(Position::new(positions.start.get().saturating_sub(1)));
        let query = HistoryQuery { after, before: Some(positions.end), limit: usize::MAX, reverse: false };
        self.history(&topic, query).await.map(|page| state::pack_for_repair(&page.messages)).unwrap_or_default()
    }
}
