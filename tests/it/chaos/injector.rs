//! Carries out a disturbance: begins its faults, lets them last, ends them, and brings all nodes back.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::timeout;

use super::breach::Breach;
use super::caller::Caller;
use super::fault::{Disturbance, Fault, Target};
use super::history::{History, LogicalTime, PartitionWindow};
use super::honesty::Flow;
use super::load::Load;
use super::scene::pass;
use super::situation::Situation;
use super::testbed::{NODES_MAX, Testbed};
use super::topics::Topics;
use super::world::one_of;
use super::{backup, clutter, outbox, rest};
use crate::cluster::{Cluster, ClusterView, FsyncFaults, Node, Postgres, copy_dir, wait_until, with_timeout, within};
use crate::damage::{Damage, files_by_kind};
use crate::ext4::Ext4;
use crate::storage::holds_messages;

/// Requests that have to be acknowledged during faults that leave a majority, and after all faults.
const ACKS: usize = 20;

/// As on a throttled cloud volume.
const SLOW_FSYNC: Duration = Duration::from_millis(150);

/// How long a node may take to notice that its disk is full, and to free its ballast.
const BALLAST_PATIENCE: Duration = Duration::from_secs(5);

/// It takes some 500 publishes to fill the disks.
const HOARDERS: usize = 6;
const HOARD_TIME_MAX: Duration = Duration::from_secs(4 * 60);

/// A little more than a standstill may last without a finding.
const REPAIR_PATIENCE: Duration = Duration::from_secs(35);

pub(super) struct Injector<'a> {
    testbed: &'a mut Testbed,
    load: &'a mut Load,
    history: &'a mut History,
    caller: Caller,
    /// The nodes that it has ended.
    down: BTreeSet<usize>,
    damaged: Option<Damaged>,
    /// Processes of the database.
    suspended: Vec<Pid>,
}

struct Damaged {
    node: usize,
    fault: Fault,
    file: PathBuf,
    intact: Vec<u8>,
    /// Of all data of a single node, from before the damage.
    copy: Option<TempDir>,
}

impl<'a> Injector<'a> {
    pub(super) fn new(testbed: &'a mut Testbed, load: &'a mut Load, history: &'a mut History, caller: Caller) -> Self {
        Self { testbed, load, history, caller, down: BTreeSet::new(), damaged: None, suspended: Vec::new() }
    }

    pub(super) async fn disturb(mut self, disturbance: &Disturbance) {
        let (journal, nodes) = (self.testbed.journal.clone(), self.testbed.world.nodes);
        let faults: Vec<Fault> =
            disturbance.faults.iter().copied().filter(|one| self.testbed.can_inject(*one)).collect();
        let nodes_lost = disturbance.nodes_lost(nodes);
        let (leader, mut begun) = (self.cluster().leader().await, Vec::new());
        self.load.rush(disturbance.rush);
        self.load.wait_for_acks(ACKS).await;
        let mut unhurt: Vec<usize> = (0..nodes).collect();
        for fault in &faults {
            let node = self.choose(fault.target(), leader, &mut unhurt);
            journal.note(format_args!("{fault:?} begins, at node-{}, with node-{} leading", node + 1, leader + 1));
            journal.count(Situation::Fault(*fault));
            let before = self.caller.scene.clock.now();
            self.begin(*fault, node, leader).await;
            let since = self.caller.scene.clock.now();
            if matches!(fault, Fault::StopLeader | Fault::StopFollower) && nodes_lost == 1 {
                let node = self.cluster().url(node).to_owned();
                self.history.stop_windows.push(PartitionWindow { node, begun: before, ended: since });
            }
            begun.push((*fault, node, since));
        }
        journal.count_if(faults.len() > 1, Situation::TwoFaultsAtOnce);
        self.load.rush(false);

        let length = pass(disturbance.length);
        if 2 * nodes_lost < nodes {
            tokio::join!(length, self.load.wait_for_acks(ACKS));
        } else {
            length.await;
        }
        for (fault, node, since) in begun.into_iter().rev() {
            journal.note(format_args!("{fault:?} ends"));
            self.end(fault, node, since).await;
        }
        self.recover().await;
        self.load.wait_for_acks(ACKS).await;
        journal.note("all is back");
    }

    /// The node that a fault acts on. No two faults have the same.
    fn choose(&mut self, target: Target, leader: usize, unhurt: &mut Vec<usize>) -> usize {
        let fits = |node: &usize| match target {
            Target::Leader => *node == leader,
            Target::Follower => *node != leader,
            Target::AnyNode | Target::Cluster | Target::Database | Target::Surroundings => true,
        };
        let node = one_of(&mut self.caller.rng, &unhurt.iter().copied().filter(fits).collect::<Vec<_>>());
        if matches!(target, Target::Leader | Target::Follower | Target::AnyNode) {
            unhurt.retain(|other| *other != node);
        }
        node
    }

    async fn begin(&mut self, fault: Fault, node: usize, leader: usize) {
        let nodes = self.testbed.world.nodes;
        let [one, other] = [1, 2].map(|step| (leader + step) % nodes);
        match fault {
            Fault::KillLeader | Fault::KillFollower => self.kill(node),
            Fault::KillMajority => [leader, one].into_iter().for_each(|node| self.kill(node)),
            Fault::KillAll => (0..nodes).for_each(|node| self.kill(node)),
            Fault::PauseLeader | Fault::PauseFollower => self.node(node).signal(Signal::STOP),
            Fault::StopLeader | Fault::StopFollower => self.stop(node).await,
            Fault::Restart(node) => self.stop(node).await,
            Fault::SilenceLeader | Fault::SilenceFollower => {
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
            Fault::Hoard => self.hoard().await,
            Fault::Clutter => clutter::pile_up(self.testbed, &mut self.caller).await,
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
            Fault::ReceiverDown => self.testbed.receiver.iter().for_each(|receiver| receiver.set_down(true)),
            Fault::DatabaseDown => self.postgres().kill(),
            Fault::DatabaseHangs => {
                let query = format!("select pid from pg_stat_activity where usename = '{}'", outbox::ROLE);
                let pids = self.postgres().query(&query).await;
                self.suspended = pids.iter().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect();
                // One may have exited meanwhile.
                self.suspended.retain(|pid| kill_process(*pid, Signal::STOP).is_ok());
            }
            Fault::RowsHidden => drop(self.postgres().query("alter table repl_outbox enable row level security").await),
        }
    }

    /// Nodes that are down stay so.
    async fn end(&mut self, fault: Fault, node: usize, since: LogicalTime) {
        match fault {
            Fault::PauseLeader | Fault::PauseFollower => self.node(node).signal(Signal::CONT),
            Fault::SilenceLeader | Fault::SilenceFollower => self.cluster().network().plug(node),
            Fault::IsolateLeader | Fault::IsolateFollower => {
                // Healing restores all links, also those of another node that is isolated.
                let is_first = self.history.partition_windows.last().is_none_or(|window| window.ended < since);
                let (node, ended) = (self.cluster().url(node).to_owned(), self.caller.scene.clock.now());
                self.history.partition_windows.extend(is_first.then_some(PartitionWindow {
                    node,
                    begun: since,
                    ended,
                }));
                self.cluster().network().heal();
            }
            Fault::DropLeaderInbound | Fault::PartialPartition => self.cluster().network().heal(),
            Fault::FullDisk => self.testbed.disks[node].free(),
            Fault::Hoard => with_timeout("a topic is deleted", rest::delete_hoard(&mut self.caller)).await,
            Fault::Clutter => {
                clutter::clear(&mut self.caller).await;
                self.load.wait_for_acks(ACKS).await;
                self.testbed.journal.count_if(self.damaged.is_some(), Situation::WayOutDespiteDamage);
                self.testbed.disks.iter().for_each(Ext4::free);
            }
            Fault::SlowDisks => self.testbed.fsyncs.iter().for_each(FsyncFaults::restore),
            Fault::HungDisk => self.testbed.fsyncs[node].restore(),
            Fault::GrowAndShrink => self.shrink().await,
            Fault::ReceiverDown => self.testbed.receiver.iter().for_each(|receiver| receiver.set_down(false)),
            Fault::DatabaseDown => self.postgres().start().await,
            Fault::DatabaseHangs => self.resume_database(),
            Fault::RowsHidden => {
                drop(self.postgres().query("alter table repl_outbox disable row level security").await);
            }
            _ => {}
        }
    }

    /// Starts all nodes that are down before it waits for any, as they may need each other.
    async fn recover(&mut self) {
        let is_single_message = |damaged: &mut Damaged| damaged.copy.is_some() && damaged.fault == Fault::DamageMessage;
        if let Some(damaged) = self.damaged.take_if(is_single_message) {
            self.try_damaged_copy(&damaged).await;
        }
        for node in 0..self.testbed.world.nodes {
            if !self.node(node).is_running() {
                if !self.down.contains(&node) {
                    let last_line = self.node(node).last_line();
                    self.testbed.journal.breach(Breach::NodeEnded { node, last_line });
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

    /// No other node could repair a message, and the checker would miss it. So a copy of the single node has to start with the
    /// damage, and the node itself gets the intact file.
    async fn try_damaged_copy(&mut self, Damaged { node, file, intact, .. }: &Damaged) {
        let directory = TempDir::new().expect("a directory");
        let mut copy = Node::new(directory.path(), &[]);
        copy.set_program(&self.testbed.program);
        copy_dir(&self.node(*node).data_dir(), &copy.data_dir());
        if !copy.try_start().await {
            self.testbed.journal.breach(Breach::DamageSpread { last_line: copy.last_line() });
        }
        File::options().write(true).open(file).and_then(|file| file.write_all_at(intact, 0)).expect("written");
    }

    /// If the node refuses to start, one of three is replaced. A single one is restored from its copy, and must then be whole.
    async fn start_damaged(&mut self, Damaged { node, copy, .. }: &Damaged) {
        let process = self.node(*node);
        let serves = wait_until("the damaged node serves or exits", async || match process.is_running() {
            true => process.is_ready().then_some(true),
            false => Some(false),
        });
        // A database that has lost its last commits may name segments that are gone. A single node starts without those.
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

    /// Reads all messages from the node until it has them. If that takes too long, the node is replaced.
    async fn wait_for_repair(&mut self, node: usize) {
        let Testbed { cluster, flows, world, .. } = &*self.testbed;
        flows.expect(Flow::Repair, true);
        let due = Instant::now() + REPAIR_PATIENCE;
        let mut is_whole = true;
        for topic in Topics::of(world).all() {
            let read = async || match cluster.client.messages(cluster.url(node), &topic).await {
                Some(_) => Some(true),
                None => (due < Instant::now()).then_some(false),
            };
            is_whole &= wait_until("a repair", read).await;
        }
        flows.expect(Flow::Repair, false);
        if !is_whole {
            self.testbed.journal.breach(Breach::SlowRepair { node });
            self.kill(node);
            self.wipe(node);
            self.node(node).start().await;
            self.testbed.wait_for_recovery().await;
        }
    }

    /// Does nothing if the node has no such file yet.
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
        let Some((intact, file)) =
            file.and_then(|file| Some((fs::read(&file).ok().filter(|all| !all.is_empty())?, file)))
        else {
            return;
        };
        let is_running = matches!(fault, Fault::DamageSegment | Fault::DamageTopics);
        let copy = (self.testbed.world.nodes == 1 && !is_running).then(|| TempDir::new().expect("a directory"));
        copy.iter().for_each(|copy| copy_dir(&directory, copy.path()));
        if is_running {
            // In place, since the node may be reading it. It may also have deleted it by now.
            let (zeros, middle) = (vec![0; intact.len() / 2], intact.len() as u64 / 2);
            let _ = File::options().write(true).open(&file).and_then(|file| file.write_all_at(&zeros, middle));
        } else {
            Damage::BitInMiddle.apply(&file);
        }
        self.testbed.journal.note(format_args!("{} of {} bytes is damaged", file.display(), intact.len()));
        self.damaged = Some(Damaged { node, fault, file, intact, copy });
    }

    /// Also takes the space that the node then frees. Without a majority it may write nothing, and so free nothing.
    async fn fill_disk(&mut self, node: usize) {
        self.testbed.disks[node].fill();
        let ballast = self.node(node).data_dir().join("ballast");
        let is_gone = wait_until("the ballast is gone", async || (!ballast.exists()).then_some(()));
        let _ = timeout(BALLAST_PATIENCE, is_gone).await;
        self.testbed.disks[node].fill();
    }

    async fn hoard(&mut self) {
        let mut callers = [(); HOARDERS].map(|()| self.caller.fork());
        let hoards = join_all(callers.iter_mut().map(|caller| rest::hoard(caller, u64::MAX)));
        within(HOARD_TIME_MAX, "publishes are refused", hoards).await;
    }

    async fn grow(&mut self) {
        while self.cluster().nodes.len() < NODES_MAX {
            let (node, program) = (self.cluster().prepare_next(), self.testbed.program.clone());
            self.node(node).set_program(&program);
            self.node(node).start().await;
        }
        self.cluster().wait_for_views("five nodes vote", |view: &ClusterView| view.voters() == NODES_MAX).await;
    }

    async fn shrink(&mut self) {
        let nodes = self.testbed.world.nodes;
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
        self.testbed.journal.count(Situation::NodeRebuilt);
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
        self.testbed.postgres.as_mut().expect("the world has a database")
    }
}

impl Drop for Injector<'_> {
    /// After a failure, too: PostgreSQL doesn't end while a process of it is suspended.
    fn drop(&mut self) {
        self.resume_database();
    }
}
