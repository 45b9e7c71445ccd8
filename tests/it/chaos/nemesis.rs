//! The nemesis runs one fault phase: it injects the faults, waits, heals them, and brings all nodes back.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::client::WorkloadClient;
use super::coverage::CoveragePoint;
use super::delivery::DeliveryCheck;
use super::fault::{Fault, FaultPhase, Target};
use super::history::{FaultWindow, History, LogicalTime};
use super::load::Load;
use super::scenario::one_of;
use super::stalls::Activity;
use super::testbed::{NODES_MAX, Testbed};
use super::topics::Topics;
use super::violation::Violation;
use super::webhook::Webhook;
use super::{backup, late_commands, outbox, quiescence, small_topics};
use crate::support::cluster::{
    Cluster, ClusterView, FsyncFaults, Node, Postgres, copy_dir, wait_until, with_timeout, within,
};
use crate::support::ext4::Ext4;
use crate::support::files::{Damage, files_by_kind};
use crate::support::store::holds_messages;

/// How many requests must be acknowledged during faults that leave a majority, and after every phase.
const ACKS: usize = 20;

/// The fsync latency of a throttled cloud volume.
const SLOW_FSYNC: Duration = Duration::from_millis(150);

/// How long a node may take to notice that its disk is full, and to delete its ballast: the file that reserves space
/// for that case.
const BALLAST_TIMEOUT: Duration = Duration::from_secs(5);

/// How many clients fill the disks in parallel. That takes about 500 publishes.
const FILLERS: usize = 6;
const FILL_TIME_MAX: Duration = Duration::from_secs(4 * 60);

/// How long a repair may take. This is slightly more than the 30 s after which a node must report a stall.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(35);

pub(super) struct Nemesis<'a> {
    testbed: &'a mut Testbed,
    load: &'a mut Load,
    history: &'a mut History,
    client: WorkloadClient,
    /// The nodes that the nemesis has killed or stopped.
    down: BTreeSet<usize>,
    damaged: Option<Damaged>,
    /// The PostgreSQL processes that the nemesis has suspended.
    suspended: Vec<Pid>,
}

/// A file that a fault has corrupted.
struct Damaged {
    node: usize,
    fault: Fault,
    file: PathBuf,
    /// The file's content before the damage.
    intact: Vec<u8>,
    /// In a single-node cluster, a copy of the data directory from before the damage.
    copy: Option<TempDir>,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(
        testbed: &'a mut Testbed,
        load: &'a mut Load,
        history: &'a mut History,
        client: WorkloadClient,
    ) -> Self {
        Self { testbed, load, history, client, down: BTreeSet::new(), damaged: None, suspended: Vec::new() }
    }

    pub(super) async fn run_phase(mut self, phase: &FaultPhase) {
        let recorder = self.testbed.recorder.clone();
        let nodes = self.testbed.scenario.nodes;
        let faults: Vec<Fault> = phase.faults.iter().copied().filter(|fault| self.testbed.can_inject(*fault)).collect();
        let nodes_lost = phase.nodes_lost(nodes);
        let leader = self.cluster().leader().await;

        self.load.burst(phase.burst);
        self.load.wait_for_acks(ACKS).await;
        let checks_delivery = DeliveryCheck::applies_to(phase, nodes);
        let delivery = if checks_delivery { Some(DeliveryCheck::start(&self.client.context).await) } else { None };

        // Inject the faults.
        let mut begun = Vec::new();
        let mut unaffected: Vec<usize> = (0..nodes).collect();
        for fault in &faults {
            let node = self.choose(fault.target(), leader, &mut unaffected);
            recorder.log(format_args!("{fault:?} begins, at node-{}, with node-{} leading", node + 1, leader + 1));
            recorder.cover(CoveragePoint::Fault(*fault));

            let before = self.client.context.clock.now();
            self.begin(*fault, node, leader).await;
            let since = self.client.context.clock.now();
            if matches!(fault, Fault::StopLeader | Fault::StopFollower) && nodes_lost == 1 {
                let node = self.cluster().url(node).to_owned();
                self.history.stop_windows.push(FaultWindow { node, begun: before, ended: since });
            }
            begun.push((*fault, node, since));
        }
        recorder.cover_if(faults.len() > 1, CoveragePoint::TwoFaultsAtOnce);
        self.load.burst(false);

        // Let the faults last. While a majority remains, publishes must still succeed.
        let duration = sleep(phase.duration);
        let has_late_commands = late_commands::applies_to(phase, nodes);
        if has_late_commands {
            self.history.deleted.extend(late_commands::create_and_delete_topics(&self.client.context, leader).await);
        }
        if phase.leaves_majority(nodes) {
            tokio::join!(duration, self.load.wait_for_acks(ACKS));
        } else {
            duration.await;
        }
        if let Some(delivery) = delivery {
            delivery.finish().await;
        }

        // Heal the faults in reverse order.
        for (fault, node, since) in begun.into_iter().rev() {
            recorder.log(format_args!("{fault:?} ends"));
            self.end(fault, node, since).await;
        }

        self.recover().await;
        if has_late_commands {
            self.return_leadership(leader).await;
        }
        self.load.wait_for_acks(ACKS).await;
        recorder.log("all nodes have recovered");
    }

    /// Chooses the node that a fault acts on. No two faults of a phase get the same node.
    fn choose(&mut self, target: Target, leader: usize, unaffected: &mut Vec<usize>) -> usize {
        let fits = |node: &usize| match target {
            Target::Leader => *node == leader,
            Target::Follower => *node != leader,
            Target::AnyNode | Target::Cluster | Target::Database | Target::Environment => true,
        };
        let candidates: Vec<usize> = unaffected.iter().copied().filter(fits).collect();
        let node = one_of(&mut self.client.rng, &candidates);
        if matches!(target, Target::Leader | Target::Follower | Target::AnyNode) {
            unaffected.retain(|other| *other != node);
        }
        node
    }

    /// Injects a fault at `node`. Faults of the whole cluster choose their nodes relative to `leader`.
    async fn begin(&mut self, fault: Fault, node: usize, leader: usize) {
        let nodes = self.testbed.scenario.nodes;
        let [one, other] = [1, 2].map(|step| (leader + step) % nodes);
        match fault {
            Fault::KillLeader | Fault::KillFollower => self.kill(node),
            Fault::KillMajority => [leader, one].into_iter().for_each(|node| self.kill(node)),
            Fault::KillAll => (0..nodes).for_each(|node| self.kill(node)),
            Fault::PauseLeader | Fault::PauseFollower => self.node(node).signal(Signal::STOP),
            Fault::StopLeader | Fault::StopFollower => self.stop(node).await,
            Fault::Restart(node) => self.stop(node).await,
            Fault::BlackholeLeader | Fault::BlackholeFollower => {
                self.cluster().network().unplug(node);
                self.kill(node);
            }
            Fault::IsolateLeader | Fault::IsolateFollower => self.cluster().network().isolate(node),
            Fault::DropLeaderInbound => {
                [one, other].into_iter().for_each(|node| self.cluster().network().cut_one_way(node, leader));
            }
            Fault::PartialPartition => self.cluster().network().cut(leader, one),
            Fault::PowerCut => {
                self.testbed.cut_power().await;
                self.down.extend(0..nodes);
            }
            Fault::FullDisk => self.fill_disk(node).await,
            Fault::FillTopic => self.fill_topic().await,
            Fault::DiskWatermark => small_topics::fill_disks(self.testbed, &mut self.client).await,
            Fault::SlowDisks => self.testbed.fsyncs.iter().for_each(|fsync| fsync.delay(SLOW_FSYNC)),
            Fault::HungDisk => self.testbed.fsyncs[node].hang(),
            Fault::DamageLog | Fault::DamageCheckpoint | Fault::DamageMessage => {
                self.kill(node);
                self.damage(fault, node);
            }
            Fault::DamageSegment | Fault::DamageTopics => self.damage(fault, node),
            Fault::LoseDisk => {
                self.kill(node);
                self.wipe(node);
            }
            Fault::Remove => self.remove(node, (node + 1) % nodes).await,
            Fault::GrowAndShrink => self.grow().await,
            Fault::TransferLeader => {
                for node in [one, other, leader] {
                    let id = self.cluster().id(node).to_string();
                    self.node(one).admin(&["transfer-leader", &id]).await;
                    self.load.wait_for_acks(ACKS).await;
                }
            }
            Fault::Backup => drop(backup::save(self.testbed, node).await),
            Fault::Flood => self.load.begin_flood(),
            Fault::ReceiverDown => {
                let webhook = self.testbed.webhook.as_ref().expect("the scenario has a webhook");
                with_timeout("an outage of the receiver begins", webhook.begin_outage(&mut self.client)).await;
            }
            Fault::DatabaseDown => self.postgres().kill(),
            Fault::DatabaseHangs => {
                let query = format!("select pid from pg_stat_activity where usename = '{}'", outbox::ROLE);
                let pids = self.postgres().query(&query).await;
                self.suspended = pids.iter().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect();
                // A process may have exited since the query.
                self.suspended.retain(|pid| kill_process(*pid, Signal::STOP).is_ok());
            }
            Fault::RowsHidden => drop(self.postgres().query("alter table repl_outbox enable row level security").await),
        }
    }

    /// Heals a fault. Nodes that are down stay down until [`Self::recover`].
    async fn end(&mut self, fault: Fault, node: usize, since: LogicalTime) {
        match fault {
            Fault::PauseLeader | Fault::PauseFollower => self.node(node).signal(Signal::CONT),
            Fault::BlackholeLeader | Fault::BlackholeFollower => self.cluster().network().plug(node),
            Fault::IsolateLeader | Fault::IsolateFollower => {
                // Healing restores all links at once. If two nodes were isolated, the second is already reconnected
                // when its turn comes, so only the first one's partition is recorded.
                let is_first = self.history.partition_windows.last().is_none_or(|window| window.ended < since);
                let node = self.cluster().url(node).to_owned();
                let ended = self.client.context.clock.now();
                if is_first {
                    self.history.partition_windows.push(FaultWindow { node, begun: since, ended });
                }
                self.cluster().network().heal();
            }
            Fault::DropLeaderInbound | Fault::PartialPartition => self.cluster().network().heal(),
            Fault::FullDisk => self.testbed.disks[node].free(),
            Fault::FillTopic => {
                with_timeout("a topic is deleted", quiescence::delete_filler_topic(&mut self.client)).await;
            }
            Fault::DiskWatermark => {
                small_topics::clear(&mut self.client).await;
                self.load.wait_for_acks(ACKS).await;
                self.testbed.recorder.cover_if(self.damaged.is_some(), CoveragePoint::SpaceFreedDespiteDamage);
                self.testbed.disks.iter().for_each(Ext4::free);
            }
            Fault::SlowDisks => self.testbed.fsyncs.iter().for_each(FsyncFaults::restore),
            Fault::HungDisk => self.testbed.fsyncs[node].restore(),
            Fault::GrowAndShrink => self.shrink().await,
            Fault::ReceiverDown => self.testbed.webhook.iter().for_each(Webhook::end_outage),
            Fault::DatabaseDown => self.postgres().start().await,
            Fault::DatabaseHangs => self.resume_database(),
            Fault::RowsHidden => {
                drop(self.postgres().query("alter table repl_outbox disable row level security").await);
            }
            _ => {}
        }
    }

    /// Restarts all nodes that are down before it waits for any, since they may need each other for a quorum.
    async fn recover(&mut self) {
        let is_single_message = |damaged: &mut Damaged| damaged.copy.is_some() && damaged.fault == Fault::DamageMessage;
        if let Some(damaged) = self.damaged.take_if(is_single_message) {
            self.try_damaged_copy(&damaged).await;
        }

        for node in 0..self.testbed.scenario.nodes {
            if !self.node(node).is_running() {
                if !self.down.contains(&node) {
                    let last_line = self.node(node).last_line();
                    self.testbed.recorder.report(Violation::UnexpectedExit { node, last_line });
                }
                self.node(node).spawn();
            }
        }

        let damaged = self.damaged.take();
        if let Some(damaged) = &damaged {
            self.testbed.damaged.insert(damaged.node);
            self.start_damaged(damaged).await;
        }

        for node in &mut self.cluster().nodes {
            node.wait_until_serving().await;
        }
        self.testbed.wait_for_recovery().await;
        if let Some(Damaged { node, .. }) = damaged {
            self.wait_for_repair(node).await;
        }
    }

    /// Lets a former leader lead again. A failed transfer violates nothing, since the node may still be catching up.
    async fn return_leadership(&mut self, node: usize) {
        let id = self.cluster().id(node).to_string();
        self.node(node).try_admin(&["transfer-leader", &id]).await;
        self.testbed.wait_for_recovery().await;
    }

    /// A single node has no peer to repair a message from, and the checker would report the message as lost. So a copy
    /// of the node is started with the damage, and the node itself gets the intact file back.
    async fn try_damaged_copy(&mut self, Damaged { node, file, intact, .. }: &Damaged) {
        let directory = TempDir::new().expect("a directory");
        let mut copy = Node::new(directory.path(), &["--insecure"]);
        copy.set_program(&self.testbed.program);
        copy_dir(&self.node(*node).data_dir(), &copy.data_dir());

        if !copy.try_start().await {
            self.testbed.recorder.report(Violation::StartFailedOnCorruptMessage { last_line: copy.last_line() });
        }

        File::options().write(true).open(file).and_then(|file| file.write_all_at(intact, 0)).expect("written");
    }

    /// Waits until a node with a damaged file serves or exits. If it refuses to start, it is replaced with a new node.
    /// In a single-node cluster it is instead restored from its copy, and must then have all its data.
    async fn start_damaged(&mut self, Damaged { node, copy, .. }: &Damaged) {
        let process = self.node(*node);
        let serves = wait_until("the damaged node serves or exits", async || {
            if process.is_running() { process.is_ready().then_some(true) } else { Some(false) }
        });
        // Damage can roll the store's database back to a state that lists deleted segments. A single node then starts
        // without that data, which counts here as a refusal to start.
        let serves = serves.await && (copy.is_none() || !process.log().contains("reading all that is intact"));

        if !serves {
            if process.is_running() {
                self.kill(*node);
            }
            self.wipe(*node);
            if let Some(copy) = copy {
                copy_dir(copy.path(), &self.node(*node).data_dir());
            }
            self.node(*node).spawn();
        }
    }

    /// Waits until all messages can be read from the node. If that takes too long, the node is replaced.
    async fn wait_for_repair(&mut self, node: usize) {
        let Testbed { cluster, progress, scenario, .. } = &*self.testbed;
        progress.set_pending(Activity::Repair, true);

        let due = Instant::now() + REPAIR_TIMEOUT;
        let mut is_repaired = true;
        for topic in Topics::of(scenario).all() {
            let read = async || match cluster.client.messages(cluster.url(node), &topic).await {
                Some(_) => Some(true),
                None => (due < Instant::now()).then_some(false),
            };
            is_repaired &= wait_until("a repair", read).await;
        }
        progress.set_pending(Activity::Repair, false);

        if !is_repaired {
            self.testbed.recorder.report(Violation::SlowRepair { node });
            self.kill(node);
            self.wipe(node);
            self.node(node).start().await;
            self.testbed.wait_for_recovery().await;
        }
    }

    /// Corrupts a file of the node. Does nothing if the node has no such file yet.
    fn damage(&mut self, fault: Fault, node: usize) {
        let directory = self.node(node).data_dir();
        let newest = |kind: &str| {
            let mut files = files_by_kind(&directory);
            files.remove(&format!("{kind}, the newest")).or_else(|| files.remove(kind))
        };

        let segments = fs::read_dir(directory.join("state/segments")).into_iter().flatten().flatten();
        let segments = segments.filter(|file| holds_messages(&file.path()) != (fault == Fault::DamageTopics));
        let file = match fault {
            Fault::DamageLog => newest("log/.seg"),
            Fault::DamageCheckpoint => newest("state/state-/db"),
            _ => segments.max_by_key(|file| file.metadata().map_or(0, |file| file.len())).map(|file| file.path()),
        };
        let Some(file) = file else { return };
        let intact = fs::read(&file).unwrap_or_default();
        if intact.is_empty() {
            return;
        }

        let is_running = matches!(fault, Fault::DamageSegment | Fault::DamageTopics);
        let copy = (self.testbed.scenario.nodes == 1 && !is_running).then(|| TempDir::new().expect("a directory"));
        if let Some(copy) = &copy {
            copy_dir(&directory, copy.path());
        }

        if is_running {
            // The file is overwritten in place, since the node may be reading it. The node may also have deleted it by
            // now.
            let (zeros, middle) = (vec![0; intact.len() / 2], intact.len() as u64 / 2);
            let _ = File::options().write(true).open(&file).and_then(|file| file.write_all_at(&zeros, middle));
        } else {
            Damage::BitInMiddle.apply(&file);
        }

        self.testbed.recorder.log(format_args!("{} of {} bytes is damaged", file.display(), intact.len()));
        self.damaged = Some(Damaged { node, fault, file, intact, copy });
    }

    /// Fills the disk, and fills it again after the node has deleted its ballast file to make room. Without a quorum
    /// the node may write nothing, and so may never notice that the disk is full.
    async fn fill_disk(&mut self, node: usize) {
        self.testbed.disks[node].fill();
        let ballast = self.node(node).data_dir().join("ballast");
        let is_gone = wait_until("the ballast is gone", async || (!ballast.exists()).then_some(()));
        let _ = timeout(BALLAST_TIMEOUT, is_gone).await;
        self.testbed.disks[node].fill();
    }

    async fn fill_topic(&mut self) {
        let mut clients = [(); FILLERS].map(|()| self.client.fork());
        let fillers = join_all(clients.iter_mut().map(|client| quiescence::fill_topic(client, u64::MAX)));
        within(FILL_TIME_MAX, "publishes are refused", fillers).await;
    }

    async fn grow(&mut self) {
        while self.cluster().nodes.len() < NODES_MAX {
            let node = self.cluster().prepare_next();
            let program = self.testbed.program.clone();
            self.node(node).set_program(&program);
            self.node(node).start().await;
        }
        self.cluster().wait_for_views("five nodes vote", |view: &ClusterView| view.voters() == NODES_MAX).await;
    }

    async fn shrink(&mut self) {
        let nodes = self.testbed.scenario.nodes;
        for node in nodes..NODES_MAX {
            self.remove(node, 0).await;
        }
        self.cluster().nodes.truncate(nodes);
    }

    async fn remove(&mut self, node: usize, via: usize) {
        let id = self.cluster().id(node).to_string();
        self.node(via).admin(&["remove", &id]).await;
        assert_eq!(self.node(node).wait_for_exit().await.0, Some(3), "the exit code of a removed node");
        self.down.insert(node);
        self.wipe(node);
    }

    async fn stop(&mut self, node: usize) {
        assert_eq!(self.node(node).stop().await, Some(0), "the exit code after SIGTERM");
        self.down.insert(node);
    }

    fn kill(&mut self, node: usize) {
        self.node(node).kill();
        self.down.insert(node);
    }

    fn wipe(&mut self, node: usize) {
        self.node(node).wipe();
        self.testbed.recorder.cover(CoveragePoint::NodeRebuilt);
    }

    fn resume_database(&mut self) {
        for pid in self.suspended.drain(..) {
            let _ = kill_process(pid, Signal::CONT);
        }
    }

    fn cluster(&mut self) -> &mut Cluster {
        &mut self.testbed.cluster
    }

    fn node(&mut self, node: usize) -> &mut Node {
        &mut self.testbed.cluster.nodes[node]
    }

    fn postgres(&mut self) -> &mut Postgres {
        self.testbed.postgres.as_mut().expect("the scenario has a database")
    }
}

impl Drop for Nemesis<'_> {
    /// This also runs after a failure, because PostgreSQL can't exit while one of its processes is suspended.
    fn drop(&mut self) {
        self.resume_database();
    }
}
