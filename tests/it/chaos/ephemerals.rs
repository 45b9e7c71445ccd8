//! Ephemeral nodes that join, stop, pause and rejoin, independently of the voters' faults. Publishers and subscribers
//! use them.

use std::time::Duration;

use fastrand::Rng;
use rustix::process::Signal;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::coverage::CoveragePoint;
use super::fault::{Fault, FaultPhase};
use super::recorder::Recorder;
use super::run::Run;
use super::runner::describe_failure;
use super::scenario::Scenario;
use super::testbed::Testbed;
use super::this_build;
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{DEADLINE, Node, POLL_INTERVAL, within};

/// How long an ephemeral node may be silent before the leader removes it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// Each node cycles through these faults, starting at a different one.
const FAULTS: [NodeFault; 5] =
    [NodeFault::Pause(5000), NodeFault::Stop, NodeFault::LoseDisk, NodeFault::Pause(500), NodeFault::Kill];

const NODES: usize = 2;

/// If the voters run in network namespaces, the ephemeral nodes listen on the test's address in that network.
const FIRST_PORT: usize = 17_375;

#[derive(Clone, Copy, Debug)]
enum NodeFault {
    /// Suspends the node with SIGSTOP for this many milliseconds.
    Pause(u64),
    Stop,
    Kill,
    LoseDisk,
}

pub(super) struct EphemeralNodes {
    pub(super) urls: Vec<String>,
    workers: Vec<Worker<Node>>,
}

impl EphemeralNodes {
    pub(super) async fn start(testbed: &Testbed) -> Self {
        let cluster = &testbed.cluster;
        let mut rng = Rng::with_seed(testbed.scenario.seed);
        let peers: Vec<String> = cluster.nodes.iter().map(|node| node.startup_info().peer.clone()).collect();

        let mut urls = Vec::new();
        let mut workers = Vec::new();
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

            let recorder = testbed.recorder.clone();
            let rng = rng.fork();
            workers.push(Worker::start(|stop| inject_faults(node, number, recorder, rng, stop)));
        }
        Self { urls, workers }
    }

    /// Kills the ephemeral nodes, and waits until only the voters are members.
    ///
    /// Keep the returned nodes while clients know their URLs. Otherwise a node of another test may get one of their
    /// ports.
    pub(super) async fn stop(self, testbed: &Testbed) -> Vec<Node> {
        self.workers.iter().for_each(Worker::request_stop);
        let mut nodes = Vec::new();
        for worker in self.workers {
            nodes.push(worker.stop("the last fault of an ephemeral node").await);
        }

        let voters = testbed.cluster.ids();
        testbed.cluster.wait_for_views("only the voters are left", |view| view.ids(|_| true) == voters).await;
        nodes
    }
}

/// Injects one fault after another until `stop` is cancelled. Returns the node, which no longer runs.
async fn inject_faults(
    mut node: Node,
    number: usize,
    recorder: Recorder,
    mut rng: Rng,
    stop: CancellationToken,
) -> Node {
    for turn in number.. {
        sleep(Duration::from_millis(rng.u64(500..3000))).await;
        let log = node.log();
        let panic = log.lines().find(|line| line.contains("panicked")).map(str::to_owned);
        if panic.is_some() || !node.is_running() {
            recorder.report(Violation::EphemeralFailed { line: panic.unwrap_or_else(|| node.last_line()) });
            break;
        }

        recorder.cover_if(log.contains("left the cluster"), CoveragePoint::EphemeralLeft);
        let after_removal = log.split_once("and joins anew").map_or("", |(_, after)| after);
        recorder.cover_if(after_removal.contains("joined the cluster"), CoveragePoint::EphemeralRejoined);
        if stop.is_cancelled() {
            break;
        }

        let fault = FAULTS[turn % FAULTS.len()];
        recorder.log(format_args!("ephemeral-{}: {fault:?}", number + 1));
        match fault {
            NodeFault::Pause(millis) => {
                node.signal(Signal::STOP);
                sleep(Duration::from_millis(millis)).await;
                node.signal(Signal::CONT);
                continue;
            }
            NodeFault::Stop => node.signal(Signal::TERM),
            NodeFault::Kill | NodeFault::LoseDisk => node.kill(),
        }

        while node.is_running() {
            sleep(POLL_INTERVAL).await;
        }
        if matches!(fault, NodeFault::LoseDisk) {
            node.wipe();
        }
        sleep(Duration::from_millis(rng.u64(..2000))).await;
        node.spawn();
    }

    if node.is_running() {
        node.kill();
    }
    node
}

#[tokio::test]
#[ignore = "slow"]
async fn ephemeral_nodes_leave_and_rejoin_safely_while_the_leader_or_the_majority_is_killed() {
    let phase =
        |fault, seconds| FaultPhase { faults: vec![fault], duration: Duration::from_secs(seconds), burst: false };
    let phases = vec![phase(Fault::KillLeader, 3), phase(Fault::KillMajority, 2)];
    let scenario = Scenario { ephemerals: true, phases: phases.clone(), ..Scenario::minimal(1) };
    let mut testbed = Testbed::new(scenario, &this_build()).await;
    testbed.start_nodes().await;

    let mut run = Run::start(&testbed, &testbed.context()).await;
    let recorder = testbed.recorder.clone();
    let is_over = || {
        let recording = recorder.recording();
        let has_occurred = |point: &CoveragePoint| recording.coverage.contains_key(point);
        !recording.violations.is_empty()
            || [CoveragePoint::EphemeralLeft, CoveragePoint::EphemeralRejoined].iter().all(has_occurred)
    };
    let rounds = async {
        while !is_over() {
            for phase in &phases {
                run.run_phase(&mut testbed, phase).await;
            }
        }
    };
    within(4 * DEADLINE, "one has left, and one has rejoined", Box::pin(rounds)).await;

    Box::pin(run.finish(&testbed)).await;
    if let Some(failure) = describe_failure(&mut testbed) {
        panic!("{failure}");
    }
}
