//! A deterministic simulation: a cluster with random faults for a minute of simulated time, reproducible from its seed. `make
//! simulate` runs a hundred seeds.
//!
//! Three to five nodes run in one thread with paused time. Consensus, proposer, state machine and broker are the real code.
//! The simulated network ([`net`]) delays and drops messages and gets partitioned; the simulated [`disk`] is slow, hangs, and
//! loses what was not flushed. Nodes crash and restart, join as new [`members`], and leave for good. With an even
//! seed, [`ephemerals`] come and go meanwhile.
//!
//! The [`publisher`]s, the [`visitors`] and the [`operator`]s together send every command that the state machine has. At the
//! end, the [checker](checker) that also checks real processes verifies the history.
//!
//! Checkpoints, snapshots, sockets and HTTP need threads and files, and are not simulated: `tests/it/chaos` tests them
//! with real processes.
//!
//! The seed determines everything. Each seed runs in a child process, where `random.c` replaces libc's functions for the
//! kernel's random numbers and the time.

#[path = "../../../tests/it/chaos/checker.rs"]
mod checker;
mod client;
mod disk;
mod ephemerals;
#[allow(dead_code, reason = "no message is evicted in the simulation")]
#[path = "../../../tests/it/chaos/history.rs"]
mod history;
mod members;
mod net;
mod operator;
mod publisher;
mod subscriber;
mod visitors;
mod world;

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, iter, thread};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use self::checker::check;
use self::client::{Client, Record, Recorder, name};
use self::ephemerals::{Ephemerals, Fates};
use self::history::{FaultWindow, StoredState};
use self::publisher::{Publisher, Source};
use self::subscriber::{SimSubscriber, retained};
use self::world::{Process, World};
use super::options::Timing;
use super::timing::runtime::set_network_scale;
use super::transport::round_trips::timeout_scale_for;
use crate::domain::{LogIndex, NodeId, Position, Selection, TopicName};

/// One publisher for each.
const SOURCES: [Source; 5] = [Source::Api, Source::Api, Source::Api, Source::Outbox, Source::Hub];

const SUBSCRIBERS: usize = 4;

/// The smallest cluster in which one node may fail, and the largest.
const MEMBERS_MIN: usize = 3;
const MEMBERS_MAX: usize = 5;

/// Round-trip time between nodes with [`HIGH_LATENCY`].
const ROUND_TRIP: Duration = Duration::from_millis(250);

/// Timeout for the cluster to recover after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The test that child processes run.
const CHILD: &str = "consensus::simulation::child_process_main";

/// Environment variables of a child process: the seed, also read by `random.c`; the duration in seconds; whether disks
/// lie about fsync; whether the nodes are on different continents.
const SEED: &str = "SIMULATION_SEED";
const SECONDS: &str = "SIMULATION_SECONDS";
const IGNORE_FSYNC: &str = "SIMULATION_DISKS_LIE";
const HIGH_LATENCY: &str = "SIMULATION_HIGH_LATENCY";

/// An empty directory for a child process. If it made its own, processes with the same seed would choose the same name, and
/// draw another random number if that exists.
const DIR: &str = "SIMULATION_DIR";

fn setting(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Runs the simulation. Returns the record, how many voters have joined or left, and what became of ephemeral nodes.
async fn simulate(seed: u64, seconds: u64, dir: PathBuf) -> (Record, usize, Fates) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let [disks_ignore_fsync, high_latency] = [IGNORE_FSYNC, HIGH_LATENCY].map(|name| setting(name).is_some());
    let mut world = World::new(rng.u64(..), disks_ignore_fsync, high_latency, dir);
    if high_latency {
        // As real nodes do once they have measured it.
        set_network_scale(timeout_scale_for(1, ROUND_TRIP, Timing::default().heartbeat));
    }
    world.bootstrap().await;
    let topics = ["a", "b", "c"].map(name);
    let (recorder, stop, net) = (Recorder::default(), CancellationToken::new(), world.net.clone());
    let client = |rng: &mut fastrand::Rng| Client { net: net.clone(), recorder: recorder.clone(), rng: rng.fork() };
    let mut writers = JoinSet::new();
    for (number, source) in SOURCES.into_iter().enumerate() {
        let topics = if source == Source::Hub { vec![TopicName::hub()] } else { topics.to_vec() };
        writers.spawn(Publisher::new(client(&mut rng), source, topics).run(number, stop.clone()));
    }
    writers.spawn(visitors::come_and_go(client(&mut rng), stop.clone()));
    writers.spawn(operator::churn_topics(client(&mut rng), stop.clone()));
    writers.spawn(operator::administer(client(&mut rng), stop.clone()));
    let subscribers: Vec<_> = (0..SUBSCRIBERS)
        .map(|number| {
            let topics = topics[..1 + number % topics.len()].iter().map(|topic| topic.as_str().to_owned());
            let topics: BTreeSet<String> = topics.collect();
            let (net, sentinel_count) = (world.net.clone(), topics.len());
            tokio::spawn(
                SimSubscriber { net, rng: rng.fork(), topics, sentinel_count }.run(format!("subscriber {number}")),
            )
        })
        .collect();

    let mut ephemerals = (seed.is_multiple_of(2) && !disks_ignore_fsync).then(|| Ephemerals::new(rng.fork()));
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        sleep(Duration::from_millis(rng.u64(200..3_000))).await;
        world.stop_removed();
        // The next fault comes while this one is still being handled.
        if world.net.has_converged() && rng.u32(..3) == 0 {
            change_members(&mut world, &mut rng).await;
        }
        if let Some(ephemerals) = &mut ephemerals {
            ephemerals.step(&mut world).await;
        }
        let nodes = shuffled(&world, &mut rng);
        let [one, two, ..] = nodes[..] else { unreachable!("there are at least three") };
        let duration = Duration::from_millis(rng.u64(50..3_000));
        match rng.u32(..9) {
            _ if disks_ignore_fsync => {
                // One power cut for all. Positions then have to pass the subscribers' cursors again, or the run is stuck.
                sleep_until(end).await;
                crash_and_restart(&mut world, &nodes, duration).await;
                sleep(Duration::from_secs(seconds)).await;
            }
            0 => crash_and_restart(&mut world, &[one], duration).await,
            1 => crash_and_restart(&mut world, &[one, two], duration).await,
            2 => crash_and_restart(&mut world, &nodes, duration).await,
            3 => {
                world.net.isolate(one);
                let begun = recorder.clock.now();
                sleep(duration).await;
                let window = FaultWindow { node: one.to_string(), begun, ended: recorder.clock.now() };
                recorder.lock().history.partition_windows.push(window);
                world.net.heal();
            }
            4 => {
                // It can send, but not receive.
                nodes[1..].iter().for_each(|other| world.net.cut_one_way(*other, one));
                sleep(duration).await;
                world.net.heal();
            }
            5 => {
                // With three nodes, the third one connects the other two.
                world.net.cut_one_way(one, two);
                world.net.cut_one_way(two, one);
                sleep(duration).await;
                world.net.heal();
            }
            6 => {
                // All disks are slow, and one node crashes in the middle of a flush.
                let delay = Duration::from_millis(rng.u64(100..1_000));
                nodes.iter().for_each(|node| world.disk(*node).set_delay(delay));
                sleep(duration).await;
                crash_and_restart(&mut world, &[one], duration).await;
                nodes.iter().for_each(|node| world.disk(*node).set_delay(Duration::ZERO));
            }
            7 => {
                // It lasts into the next fault.
                world.disk(one).hang(2 * duration);
                sleep(duration).await;
            }
            _ => {
                // A removed node starts an election.
                if let Some(node) = rng.choice(world.departed()) {
                    world.start(node).await;
                    sleep(duration).await;
                    world.crash(node);
                }
            }
        }
    }
    stop.cancel();
    writers.join_all().await;
    while !world.net.has_converged() {
        sleep(Duration::from_millis(100)).await;
    }
    world.stop_removed();
    let (staying, fates) = match ephemerals {
        Some(ephemerals) => ephemerals.settle(&world).await,
        None => Default::default(),
    };
    let nodes = world.net.desired_members().into_iter().chain(staying);
    Publisher::new(client(&mut rng), Source::Api, topics.to_vec()).publish_sentinels().await;
    for subscriber in subscribers {
        let subscriber = subscriber.await.expect("no panic");
        recorder.lock().history.subscribers.push(subscriber);
    }
    let checksum_entry = operator::finish(client(&mut rng)).await;
    let topics = [topics.as_slice(), &[TopicName::hub()]].concat();
    for node in nodes {
        let process = net.process(node).expect("it runs");
        let state = stored_state(&process, &topics, checksum_entry).await;
        let history = &mut recorder.lock().history;
        history.nodes.insert(node.to_string(), state);
        history.presence.insert(node.to_string(), visitors::presence(&process));
    }
    (std::mem::take(&mut *recorder.lock()), world.changes(), fates)
}

/// Adds a new node, or removes a member for good.
async fn change_members(world: &mut World, rng: &mut fastrand::Rng) {
    let members = world.net.desired_members();
    if members.len() == MEMBERS_MIN || members.len() < MEMBERS_MAX && rng.bool() {
        world.add().await;
    } else if let Some(node) = rng.choice(members) {
        world.net.remove_desired_member(node);
    }
}

async fn crash_and_restart(world: &mut World, nodes: &[NodeId], duration: Duration) {
    nodes.iter().for_each(|node| world.crash(*node));
    sleep(duration).await;
    for node in nodes {
        world.start(*node).await;
    }
}

fn shuffled(world: &World, rng: &mut fastrand::Rng) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = world.net.desired_members().into_iter().collect();
    rng.shuffle(&mut nodes);
    nodes
}

/// A node's messages, and the checksum of its state at `checksum_entry`.
async fn stored_state(process: &Process, topics: &[TopicName], checksum_entry: LogIndex) -> StoredState {
    let mut progress = process.replica.progress();
    progress.wait_for(|progress| progress.index >= Some(checksum_entry)).await.expect("it runs");
    let messages_of = |topic: &TopicName| {
        let selection = Selection::topic(topic.clone());
        (topic.as_str().to_owned(), retained(process, &selection, Position::ZERO, Position::new(u64::MAX)))
    };
    let digest = process
        .replica
        .read(|machine| machine.digest_checkpoint(checksum_entry).map(|recorded| format!("{:?}", recorded.digest)));
    StoredState { topics: topics.iter().map(messages_of).collect(), digest: digest.expect("the digest was recorded") }
}

/// Runs one seed in a child process. Does nothing in the parent.
#[test]
#[ignore = "the entry point of child processes"]
fn child_process_main() {
    let Some(seed) = setting(SEED) else { return };
    fastrand::seed(seed);
    let (seconds, dir) = (setting(SECONDS).expect("set together"), env::var_os(DIR).expect("set together"));
    let simulation = simulate(seed, seconds, dir.into());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let simulation = async { timeout(Duration::from_secs(seconds) + RECOVERY_TIMEOUT, simulation).await };
    let (record, changes, fates) = runtime.expect("a runtime").block_on(simulation).expect("the cluster is not stuck");
    let Record { history, commands, mut violations } = record;
    violations.extend(check(&history).iter().map(|violation| format!("{violation:?}")));
    assert!(
        violations.is_empty(),
        "seed {seed}: {} violations, including {:#?}",
        violations.len(),
        &violations[..violations.len().min(5)]
    );
    let mut hasher = DefaultHasher::new();
    format!("{history:?}").hash(&mut hasher);
    let (acknowledged, attempts) = (history.acknowledged().count(), history.attempts.len());
    let presence_changes = history.presence.values().next().map_or(0, |presence| presence.log.len());
    let batches = history.batches.len();
    let result = RunResult {
        history: hasher.finish(),
        acknowledged,
        attempts,
        batches,
        presence_changes,
        changes,
        fates,
        commands,
    };
    let _ = writeln!(std::io::stdout(), "result {}", serde_json::to_string(&result).expect("JSON"));
}

/// The result of a seed.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RunResult {
    /// Identifies the history.
    history: u64,
    acknowledged: usize,
    attempts: usize,
    batches: usize,
    presence_changes: usize,
    /// Nodes that have joined or left.
    changes: usize,
    fates: Fates,
    /// See [`Record::commands`].
    commands: BTreeSet<String>,
}

/// Runs a seed in a process of its own, under these conditions.
///
/// # Errors
/// The output of that process, if a guarantee was broken or something else went wrong.
fn run(library: &Path, seed: u64, seconds: u64, conditions: &[&str]) -> Result<RunResult, String> {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let mut command = Command::new(env::current_exe().expect("this binary has a path"));
    command.args(["--exact", CHILD, "--ignored", "--nocapture", "--test-threads=1"]).env("LD_PRELOAD", library);
    command
        .env(SEED, seed.to_string())
        .env(SECONDS, seconds.to_string())
        .env(DIR, dir.path())
        .env("RUST_BACKTRACE", "0");
    command.envs(conditions.iter().map(|condition| (condition, "1")));
    let output = command.output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    match text.lines().find_map(|line| line.split_once("result ")) {
        Some((_, result)) => Ok(serde_json::from_str(result).expect("a result")),
        None => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

/// Runs one seed at a time on each core. Returns the results in the order of the seeds.
fn run_all(library: &Path, seeds: impl Iterator<Item = u64> + Send, seconds: u64) -> Vec<RunResult> {
    let seeds = Mutex::new(seeds);
    let next = || seeds.lock().next();
    let work = || iter::from_fn(next).map(|seed| (seed, run(library, seed, seconds, &[]))).collect::<Vec<_>>();
    let mut results: Vec<_> = thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no panic")).collect()
    });
    results.sort_by_key(|(seed, _)| *seed);
    let failed: Vec<u64> = results.iter().filter(|(_, result)| result.is_err()).map(|(seed, _)| *seed).collect();
    let fail = |error| panic!("seeds {failed:?} failed; the first says: {error}");
    results.into_iter().map(|(_, result)| result.unwrap_or_else(fail)).collect()
}

/// Compiles `random.c`.
fn build_preload_library(dir: &Path) -> PathBuf {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/consensus/simulation/random.c");
    let library = dir.join("random.so");
    let made = Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(source).output();
    let output = made.expect("a C compiler is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    library
}

/// Duration of a seed in ordinary test runs, in seconds.
const RUN_SECS: u64 = 15;

/// Runs beside any other seed, since not each one lets every command succeed in that time.
const COMPLETE_SEED: u64 = 1;

#[test]
#[ignore = "needs Linux, for LD_PRELOAD"]
fn simulated_clusters_keep_the_guarantees_and_are_reproducible() {
    let dir = tempfile::tempdir().expect("a directory");
    let library = build_preload_library(dir.path());
    let first = setting("REPL_SIMULATION_SEED").unwrap_or(COMPLETE_SEED);
    let seeds = setting("REPL_SIMULATION_SEEDS").unwrap_or(1);
    let seconds = setting("REPL_SIMULATION_SECONDS").unwrap_or(RUN_SECS);
    let chosen: BTreeSet<u64> = (first..first + seeds).chain([COMPLETE_SEED]).collect();
    let mut results = run_all(&library, chosen.iter().chain(chosen.first()).copied(), seconds);
    let repetition = results.remove(0);
    assert_eq!(results[0], repetition, "the same seed, the same history");
    let sent: BTreeSet<String> = results.iter().flat_map(|result| result.commands.clone()).collect();
    let all = crate::state::Command::NAMES.iter().map(|&name| name.to_owned());
    assert_eq!(sent, all.collect(), "every command has succeeded");
    let sum = |count: fn(&RunResult) -> usize| results.iter().map(count).sum::<usize>();
    let (acknowledged, attempts) = (sum(|result| result.acknowledged), sum(|result| result.attempts));
    let (batches, presence_changes) = (sum(|result| result.batches), sum(|result| result.presence_changes));
    assert!(batches > 0 && presence_changes > 0, "the rules for batches and for presence had something to check");
    let changes = sum(|result| result.changes);
    // Not `eprintln`, which the test harness captures.
    let _ = writeln!(
        std::io::stderr(),
        "{} seeds, {seconds} simulated seconds each: {acknowledged} of {attempts} attempts were acknowledged, \
         {batches} batches, {presence_changes} joins and leaves of users, {changes} membership changes, no violations",
        results.len()
    );
}

#[test]
#[ignore = "needs Linux, for LD_PRELOAD"]
fn nodes_on_different_continents_elect_leaders_and_keep_the_guarantees() {
    let dir = tempfile::tempdir().expect("a directory");
    let library = build_preload_library(dir.path());
    let result = run(&library, 1, RUN_SECS, &[HIGH_LATENCY]).unwrap_or_else(|error| panic!("{error}"));
    assert!(result.acknowledged > 0, "{result:?}");
}

#[test]
#[ignore = "needs Linux, for LD_PRELOAD"]
fn simulated_ephemeral_nodes_leave_are_removed_and_rejoin_while_voters_fail() {
    let dir = tempfile::tempdir().expect("a directory");
    let library = build_preload_library(dir.path());
    let has_all_fates = |seed: u64| {
        let RunResult { fates, .. } = run(&library, seed, RUN_SECS, &[]).unwrap_or_else(|error| panic!("{error}"));
        fates.left > 0 && fates.removed > 0 && fates.returned > 0
    };
    assert!((2..=40).step_by(2).any(has_all_fates));
}

#[test]
#[ignore = "needs Linux, for LD_PRELOAD"]
fn the_simulation_detects_a_disk_that_ignores_fsync() {
    let dir = tempfile::tempdir().expect("a directory");
    let library = build_preload_library(dir.path());
    let broken =
        |seed| run(&library, seed, 5, &[IGNORE_FSYNC]).is_err_and(|error| error.contains(" violations, including"));
    assert!((1..=5).any(broken), "disks that forget what they have acknowledged go unnoticed");
}
