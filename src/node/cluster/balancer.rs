//! [Moves open streams](crate::node::migration) to other nodes, to even out the load ([`Rebalancer`]) or because this
//! node is cut off ([`Isolation`]).

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::wire::Rebalance;
use crate::control::isolation::{ASK_WINDOW, Isolation, evacuation_targets};
use crate::control::rebalancer::{Action, Rebalancer, Transfer, drain_targets_with_room, rebalance};
use crate::control::timing::POLL_INTERVAL;
use crate::domain::NodeId;
use crate::node::migration::{MigrationScope, StreamMigration, StreamMigrations};
use crate::node::{AdminCommandError, Node, NodeSettings, Observer};
use crate::rpc::Channel;

#[derive(Debug)]
pub(crate) struct Balancer {
    pub(in crate::node) observer: Arc<Observer>,
    pub(in crate::node) migrations: Arc<StreamMigrations>,
    pub(in crate::node) settings: Arc<NodeSettings>,
}

impl Balancer {
    /// Asks the streams that this node has beyond its fair share to reconnect to less loaded nodes. Returns their
    /// number.
    pub(crate) fn rebalance(&self) -> u64 {
        let Some(Transfer { streams, nodes }) = rebalance(&self.observer.state()) else { return 0 };
        let count = self.migrations.movable_stream_count(streams);
        self.migrations.begin(
            nodes,
            MigrationScope::Surplus { count, max_generation: None },
            self.settings.drain_window,
        );
        count
    }

    /// Sends streams to each ephemeral node that becomes ready. Never completes.
    pub(in crate::node) async fn rebalance_to_new_nodes(self: Arc<Self>) {
        let window = self.settings.drain_window;
        let mut rebalancer = Rebalancer::default();
        let mut max_generation = None;
        loop {
            match rebalancer.step(&*self.observer.next_state().await) {
                None => {}
                Some(Action::Begin) => max_generation = Some(self.migrations.generation()),
                Some(Action::Wave(Transfer { streams: count, nodes })) => {
                    let wave = self.migrations.begin(nodes, MigrationScope::Surplus { count, max_generation }, window);
                    self.migrations.wait_for_last_move_deadline(window).await;
                    self.yield_to_stream_tasks().await;

                    // Wait until the other nodes have reported their new stream counts, on which the next wave of
                    // rebalancing is based.
                    sleep(POLL_INTERVAL).await;
                    rebalancer.finish_wave(&self.observer.state(), wave.streams_told_to_move());
                }
            }
        }
    }

    /// Sends streams to other nodes when this one can't write or deliver. Never completes.
    pub(in crate::node) async fn evacuate_when_isolated(self: Arc<Self>) {
        let mut isolation = Isolation::new(self.settings.close_streams_when_cut_off);
        loop {
            let cluster = self.observer.next_state().await;
            if let Some(evacuation) = isolation.step(&cluster) {
                self.migrations.begin(evacuation_targets(&cluster), MigrationScope::Isolated(evacuation), ASK_WINDOW);
            }
        }
    }

    /// Limits the rate at which streams move to other nodes, so that those nodes aren't overloaded. Never completes.
    pub(in crate::node) async fn pace_migrations(self: Arc<Self>) {
        self.migrations
            .notify_pending_groups(self.settings.drain_window_max, |migration| self.can_targets_take_streams(migration))
            .await;
    }

    async fn can_targets_take_streams(&self, migration: Arc<StreamMigration>) -> bool {
        // A stream that was just told to move to another node is counted only once its task has run, so let those tasks
        // run first.
        self.yield_to_stream_tasks().await;

        let cluster = self.observer.state();
        let with_room = drain_targets_with_room(&cluster);
        // A stopping node refreshes the list of nodes to which it sends its streams. In a rolling restart, a node
        // without streams may have come up since the stop began.
        if migration.scope == MigrationScope::All && !with_room.is_empty() {
            migration.set_target_urls(with_room);
        }

        let targets = migration.shuffled_target_urls();
        !cluster
            .others()
            .any(|node| targets.contains(&node.addresses.client) && node.reports(|report| report.overloaded))
    }

    /// Queues an empty task on the streams' threads and waits for it, which gives streams that were woken earlier time
    /// to run.
    async fn yield_to_stream_tasks(&self) {
        // The task fails only if the runtime shuts down.
        let _ = self.settings.fan_out.spawn(async {}).await;
    }
}

impl Node {
    /// Tells each running node to move the streams beyond its fair share to other nodes. Returns how many streams each
    /// node asks to move.
    pub(crate) async fn rebalance_cluster(&self, deadline: Instant) -> Result<Vec<(NodeId, u64)>, AdminCommandError> {
        let cluster = self.inner.observer.state();
        let rebalance = async |node: NodeId, address: String| {
            if node == cluster.node {
                return Ok((node, self.inner.balancer.rebalance()));
            }
            let peer = self.inner.consensus.peers().connect(&address, Some(node), Channel::Status);
            let streams = peer.ask(&Rebalance, deadline - Instant::now()).await;
            streams.map(|streams| (node, streams)).map_err(|_| AdminCommandError::Unreachable { node })
        };

        let up = cluster.members.iter().filter(|node| node.is_up());
        let calls: Vec<_> = up.map(|node| rebalance(node.id, node.addresses.peer.clone())).collect();
        join_all(calls).await.into_iter().collect()
    }
}
