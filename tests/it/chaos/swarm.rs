//! Runs worlds side by side, each on a thread of its own, and gives the verdict.

use std::collections::BTreeMap;
use std::fs;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::breach::Breach;
use super::journal::Entries;
use super::situation::Situation;
use super::testbed::Testbed;
use super::world::World;
use super::{logs, print_progress, run};

/// A world waits for most of its time.
const WORLDS_PER_CORE: usize = 3;

/// How long a search begins worlds: usually, and while a situation has not occurred.
const SEARCH_TIME: Duration = Duration::from_secs(12 * 60);
const SEARCH_TIME_MAX: Duration = Duration::from_secs(20 * 60);

/// A large multitude takes six minutes on a small share of a core.
const WORLD_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// The worlds of a search have the seeds from its own times this.
const WORLDS_PER_SEARCH: u64 = 1000;

/// How much of the breaches a failure prints.
const BREACHES_SHOWN: usize = 3;
const BREACH_CHARS_SHOWN: usize = 300;

pub(super) enum Plan {
    Worlds(Vec<u64>),
    Search { seed: u64, worlds_min: u64 },
}

pub(super) struct Verdict {
    pub(super) summary: String,
    pub(super) failures: Vec<String>,
}

#[derive(Default)]
struct Tally {
    begun: Vec<World>,
    acknowledged: usize,
    situations: BTreeMap<Situation, usize>,
    /// By the name of a rule: the numbers of the worlds that had a breach of it, counted from 1.
    breaches: BTreeMap<String, Vec<usize>>,
    failures: Vec<String>,
}

pub(super) fn swarm(plan: &Plan, program: &Path) -> Verdict {
    let (tally, begun) = (Mutex::new(Tally::default()), Instant::now());
    let next = || tally.lock().expect("no panic").next(plan, begun.elapsed());
    let work = || {
        while let Some((number, world)) = next() {
            let runtime = Builder::new_current_thread().enable_all().build();
            let (entries, failure) = runtime.expect("a runtime").block_on(visit(world, program));
            tally.lock().expect("no panic").add(number, entries, failure);
        }
    };
    thread::scope(|scope| {
        for _ in 0..WORLDS_PER_CORE * thread::available_parallelism().map_or(1, usize::from).min(4) {
            scope.spawn(work);
        }
    });
    let mut tally = tally.into_inner().expect("no panic");
    let missing = tally.missing();
    if matches!(plan, Plan::Search { .. }) && !missing.is_empty() {
        tally.failures.push(format!("these situations never occurred: {missing:?}"));
    }
    Verdict { summary: tally.summary(plan, begun.elapsed()), failures: tally.failures }
}

/// Runs a world. Returns its journal, and the report if it has failed.
async fn visit(world: World, program: &Path) -> (Entries, Option<String>) {
    let (begun, mut testbed) = (Instant::now(), Testbed::new(world, program).await);
    // The helpers of the tests panic when they have waited in vain.
    match timeout(WORLD_TIME_MAX, AssertUnwindSafe(Box::pin(run::live(&mut testbed))).catch_unwind()).await {
        Ok(Ok(())) => {}
        Ok(Err(panic)) => {
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            testbed.journal.breach(Breach::Stuck(text.unwrap_or_default().to_owned()));
        }
        Err(_) => testbed.journal.breach(Breach::Stuck(format!("no end within {WORLD_TIME_MAX:?}"))),
    }
    let (failure, entries) = (failure(&mut testbed), testbed.journal.entries());
    let result = failure.as_ref().map_or(format!("world {} passed", testbed.world.seed), String::clone);
    print_progress(&format!("{:>4} s  {result}", begun.elapsed().as_secs()));
    (entries, failure)
}

/// Reads the logs. If the world then has a breach, keeps its files and describes it.
pub(super) fn failure(testbed: &mut Testbed) -> Option<String> {
    logs::check(testbed);
    let (Entries { mut breaches, timeline, .. }, world) = (testbed.journal.entries(), &testbed.world);
    if breaches.is_empty() {
        return None;
    }
    let (count, directory) = (breaches.len(), testbed.cluster.keep());
    fs::write(directory.join("timeline"), format!("{world}\n{timeline}")).expect("written");
    breaches.dedup_by_key(|breach| breach.name());
    let show = |breach| format!("  breach:   {:.BREACH_CHARS_SHOWN$}\n", format!("{breach:?}").replace("\\n", " "));
    let (seed, shown) = (world.seed, breaches.iter().take(BREACHES_SHOWN).map(show).collect::<String>());
    Some(format!(
        "world {seed} FAILED, with {count} breaches\n{world}\n{shown}  kept:     {}\n  again:    make chaos WORLDS={seed}",
        directory.display()
    ))
}

impl Tally {
    /// The next world, and its number.
    fn next(&mut self, plan: &Plan, elapsed: Duration) -> Option<(usize, World)> {
        let world = match plan {
            Plan::Worlds(seeds) => World::draw(*seeds.get(self.begun.len())?),
            Plan::Search { seed, worlds_min } => {
                let has_searched = self.begun.len() as u64 >= *worlds_min || elapsed >= SEARCH_TIME;
                if has_searched && (self.missing().is_empty() || elapsed >= SEARCH_TIME_MAX) {
                    return None;
                }
                self.choose(seed * WORLDS_PER_SEARCH)?
            }
        };
        self.begun.push(world.clone());
        Some((self.begun.len(), world))
    }

    /// The first new world that suits the missing situation which has had the fewest tries. By chance alone, some take dozens.
    fn choose(&self, first_seed: u64) -> Option<World> {
        let tries = |situation: &Situation| self.begun.iter().filter(|world| situation.suits(world)).count();
        let wanted = self.missing().into_iter().min_by_key(tries);
        let is_new = |seed: &u64| self.begun.iter().all(|world| world.seed != *seed);
        let mut worlds = (first_seed..first_seed + WORLDS_PER_SEARCH).filter(is_new).map(World::draw);
        worlds.find(|world| wanted.is_none_or(|situation| situation.suits(world)))
    }

    fn add(&mut self, number: usize, entries: Entries, failure: Option<String>) {
        self.acknowledged += entries.acknowledged;
        for (situation, count) in entries.situations {
            *self.situations.entry(situation).or_default() += count;
        }
        for breach in entries.breaches {
            let worlds = self.breaches.entry(breach.name()).or_default();
            if let Err(index) = worlds.binary_search(&number) {
                worlds.insert(index, number);
            }
        }
        self.failures.extend(failure);
    }

    fn missing(&self) -> Vec<Situation> {
        Situation::all().filter(|situation| !self.situations.contains_key(situation)).collect()
    }

    fn summary(&self, plan: &Plan, elapsed: Duration) -> String {
        let mut lines = Vec::new();
        if matches!(plan, Plan::Search { .. }) {
            lines.extend(self.situations.iter().map(|(situation, count)| format!("{count:>8}  {situation:?}")));
        }
        for (name, worlds) in &self.breaches {
            lines.push(format!("  BREACH  {name}, in {} worlds, first in number {}", worlds.len(), worlds[0]));
        }
        let Self { begun, acknowledged, failures, .. } = self;
        let (begun, seconds) = (begun.len(), elapsed.as_secs());
        lines.push(format!("{begun} worlds, {acknowledged} messages, {seconds} s: {} failures", failures.len()));
        lines.join("\n")
    }
}
