//! Ephemeral nodes that come, go, hang and return, whatever happens to the voters meanwhile. Publishers and subscribers use them.

use std::time::Duration;

use fastrand::Rng;
use rustix::process::Signal;
use tokio_util::sync::CancellationToken;

use super::breach::Breach;
use super::fault::{Disturbance, Fault};
use super::journal::Journal;
use super::run::Run;
use super::scene::{Actor, pass};
use super::situation::Situation;
use super::swarm::failure;
use super::testbed::Testbed;
use super::this_build;
use super::world::World;
use crate::cluster::{DEADLINE, Node, POLL_INTERVAL, within};

/// The silence after which the leader removes one.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// Each node meets these in turn, and begins with another one.
const FATES: [Fate; 5] = [Fate::Hang(5000), Fate::Stop, Fate::LoseDisk, Fate::Hang(500), Fate::Kill];

const NODES: usize = 2;

/// If the voters have a network of their own, they listen at the test's address in it.
const FIRST_PORT: usize = 17_375;

#[derive(Clone, Copy, Debug)]
enum Fate {
    /// For so many milliseconds.
    Hang(u64),
    Stop,
    Kill,
    LoseDisk,
}

pub(super) struct Ephemerals {
    pub(super) urls: Vec<String>,
    lives: Vec<Actor<Node>>,
}

impl Ephemerals {
    pub(super) async fn start(testbed: &Testbed) -> Self {
        let (cluster, mut rng) = (&testbed.cluster, Rng::with_seed(testbed.world.seed));
        let peers: Vec<String> = cluster.nodes.iter().map(|node| node.startup_info().peer.clone()).collect();
        let (mut urls, mut lives) = (Vec::new(), Vec::new());
        for number in 0..NODES {
            let listen = cluster.has_network().then(|| {
                [0, 1].map(|port| format!("{}:{}", cluster.network().own_address(), FIRST_PORT + 2 * number + port))
            });
            let addresses = listen.iter().flat_map(|[clients, peers]| ["--listen", clients, "--peer-listen", peers]);
            let arguments: Vec<&str> = addresses.chain(["--ephemeral"]).collect();
            let mut node = cluster.unlisted_node(&format!("ephemeral-{}", number + 1), &arguments);
            node.join_via(&peers);
            node.set_program(&testbed.program);
            urls.push(node.start().await.url);
            let (journal, rng) = (testbed.journal.clone(), rng.fork());
            lives.push(Actor::start(|stop| live(node, number, journal, rng, stop)));
        }
        Self { urls, lives }
    }

    /// Kills them, and waits until the voters are alone again.
    ///
    /// Keep the result while clients know their URLs, or a node of another test may get one of their ports.
    pub(super) async fn stop(self, testbed: &Testbed) -> Vec<Node> {
        self.lives.iter().for_each(Actor::tell_to_stop);
        let mut nodes = Vec::new();
        for life in self.lives {
            nodes.push(life.stop("the last fate of an ephemeral node").await);
        }
        let voters = testbed.cluster.ids();
        testbed.cluster.wait_for_views("only the voters are left", |view| view.ids(|_| true) == voters).await;
        nodes
    }
}

async fn live(mut node: Node, number: usize, journal: Journal, mut rng: Rng, stop: CancellationToken) -> Node {
    for turn in number.. {
        pass(Duration::from_millis(rng.u64(500..3000))).await;
        let log = node.log();
        let panic = log.lines().find(|line| line.contains("panicked")).map(str::to_owned);
        if panic.is_some() || !node.is_running() {
            journal.breach(Breach::EphemeralFailed { line: panic.unwrap_or_else(|| node.last_line()) });
            break;
        }
        journal.count_if(log.contains("left the cluster"), Situation::EphemeralLeft);
        let after_removal = log.split_once("and joins anew").map_or("", |(_, after)| after);
        journal.count_if(after_removal.contains("joined the cluster"), Situation::EphemeralJoinedAnew);
        if stop.is_cancelled() {
            break;
        }
        let fate = FATES[turn % FATES.len()];
        journal.note(format_args!("ephemeral-{}: {fate:?}", number + 1));
        match fate {
            Fate::Hang(millis) => {
                node.signal(Signal::STOP);
                pass(Duration::from_millis(millis)).await;
                node.signal(Signal::CONT);
                continue;
            }
            Fate::Stop => node.signal(Signal::TERM),
            Fate::Kill | Fate::LoseDisk => node.kill(),
        }
        while node.is_running() {
            pass(POLL_INTERVAL).await;
        }
        if matches!(fate, Fate::LoseDisk) {
            node.wipe();
        }
        pass(Duration::from_millis(rng.u64(..2000))).await;
        node.spawn();
    }
    if node.is_running() {
        node.kill();
    }
    node
}

#[tokio::test]
async fn ephemeral_nodes_come_and_go_while_the_leader_changes_and_the_majority_is_away() {
    let disturbance =
        |fault, seconds| Disturbance { faults: vec![fault], length: Duration::from_secs(seconds), rush: false };
    let disturbances = vec![disturbance(Fault::KillLeader, 3), disturbance(Fault::KillMajority, 2)];
    let world = World { ephemerals: true, disturbances: disturbances.clone(), ..World::plain(1) };
    let mut testbed = Testbed::new(world, &this_build()).await;
    testbed.start_nodes().await;
    let (mut run, journal) = (Run::start(&testbed, &testbed.scene()).await, testbed.journal.clone());
    let is_over = || {
        let entries = journal.entries();
        let has_occurred = |situation: &Situation| entries.situations.contains_key(situation);
        !entries.breaches.is_empty()
            || [Situation::EphemeralLeft, Situation::EphemeralJoinedAnew].iter().all(has_occurred)
    };
    let rounds = async {
        while !is_over() {
            for disturbance in &disturbances {
                run.disturb(&mut testbed, disturbance).await;
            }
        }
    };
    within(4 * DEADLINE, "one has left, and one has joined anew", Box::pin(rounds)).await;
    Box::pin(run.judge(&testbed)).await;
    if let Some(failure) = failure(&mut testbed) {
        panic!("{failure}");
    }
}
