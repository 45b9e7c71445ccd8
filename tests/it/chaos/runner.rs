//! Runs scenarios in parallel, each on its own thread, and reports the results.

use std::collections::BTreeMap;
use std::fs;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::coverage::CoveragePoint;
use super::recorder::Recording;
use super::scenario::Scenario;
use super::testbed::Testbed;
use super::violation::Violation;
use super::{fixed, logs, print_progress, run};

/// For how long a search keeps starting new scenarios.
const SEARCH_TIME: Duration = Duration::from_secs(12 * 60);

/// Like [`SEARCH_TIME`], if a coverage point hasn't been reached by then.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(20 * 60);

/// The timeout of a scenario. One with 24,000 topics takes six minutes on a small share of a core.
const SCENARIO_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// A scenario waits about half of the time, so two share a core. With more, the nodes would starve.
const SCENARIOS_PER_CORE: usize = 2;

/// The scenario seeds of a search start at the search's seed times this number.
const SCENARIOS_PER_SEARCH: u64 = 1000;

/// How many violations a failure prints, and how much of each.
const VIOLATIONS_SHOWN: usize = 3;
const VIOLATION_CHARS_SHOWN: usize = 300;

/// Which scenarios to run.
pub(super) enum Plan {
    Fixed,
    Seeds(Vec<u64>),
    Search { seed: u64, scenarios_min: u64 },
}

impl Plan {
    /// The coverage points that the run must reach to pass.
    fn required_coverage(&self) -> Vec<CoveragePoint> {
        match self {
            Self::Fixed => CoveragePoint::faults_and_features().collect(),
            Self::Seeds(_) => Vec::new(),
            Self::Search { .. } => CoveragePoint::all().collect(),
        }
    }
}

pub(super) struct Report {
    pub(super) summary: String,
    pub(super) failures: Vec<String>,
}

/// The results of all scenarios so far.
#[derive(Default)]
struct Totals {
    begun: Vec<Scenario>,
    acknowledged: usize,
    coverage: BTreeMap<CoveragePoint, usize>,
    /// For each kind of violation, the numbers of the scenarios that had it, counted from 1.
    violations: BTreeMap<String, Vec<usize>>,
    failures: Vec<String>,
}

/// The scenarios take turns among the `programs`.
pub(super) fn run_all(plan: &Plan, programs: &[PathBuf]) -> Report {
    let totals = Mutex::new(Totals::default());
    let begun = Instant::now();
    let next = || totals.lock().next(plan, begun.elapsed());
    let work = || {
        while let Some((number, scenario)) = next() {
            let program = &programs[number % programs.len()];
            let runtime = Builder::new_current_thread().enable_all().build();
            let (recording, failure) = runtime.expect("a runtime").block_on(run_one(scenario, program));
            totals.lock().add(number, recording, failure);
        }
    };

    let cores = thread::available_parallelism().map_or(1, usize::from).min(4);
    thread::scope(|scope| {
        for _ in 0..SCENARIOS_PER_CORE * cores {
            scope.spawn(work);
        }
    });

    let mut totals = totals.into_inner();
    let mut missing = plan.required_coverage();
    missing.retain(|point| !totals.coverage.contains_key(point));
    if !missing.is_empty() {
        totals.failures.push(format!("these coverage points were never reached: {missing:?}"));
    }

    Report { summary: totals.summary(plan, begun.elapsed()), failures: totals.failures }
}

/// Runs a scenario. Returns its recording, and a description if it failed.
async fn run_one(scenario: Scenario, program: &Path) -> (Recording, Option<String>) {
    let begun = Instant::now();
    let mut testbed = Testbed::new(scenario, program).await;

    // The test helpers panic when a wait times out.
    let run = AssertUnwindSafe(Box::pin(run::run_scenario(&mut testbed))).catch_unwind();
    match timeout(SCENARIO_TIME_MAX, run).await {
        Ok(Ok(())) => {}
        Ok(Err(panic)) => {
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            testbed.recorder.report(Violation::Timeout(text.unwrap_or_default().to_owned()));
        }
        Err(_) => testbed.recorder.report(Violation::Timeout(format!("no end within {SCENARIO_TIME_MAX:?}"))),
    }

    let failure = describe_failure(&mut testbed);
    let recording = testbed.recorder.recording();
    let result = failure.as_ref().map_or(format!("scenario {} passed", testbed.scenario.seed), String::clone);
    print_progress(&format!("{:>4} s  {result}", begun.elapsed().as_secs()));
    (recording, failure)
}

/// Checks the logs. If the scenario has a violation, keeps its files and describes the failure.
pub(super) fn describe_failure(testbed: &mut Testbed) -> Option<String> {
    logs::check(testbed);
    let Recording { mut violations, timeline, .. } = testbed.recorder.recording();
    let scenario = &testbed.scenario;
    if violations.is_empty() {
        return None;
    }

    let count = violations.len();
    let directory = testbed.cluster.keep();
    fs::write(directory.join("timeline"), format!("{scenario}\n{timeline}")).expect("written");

    violations.dedup_by_key(|violation| violation.name());
    let show =
        |violation| format!("  violated: {:.VIOLATION_CHARS_SHOWN$}\n", format!("{violation:?}").replace("\\n", " "));
    let seed = scenario.seed;
    let shown = violations.iter().take(VIOLATIONS_SHOWN).map(show).collect::<String>();
    Some(format!(
        "scenario {seed} FAILED, with {count} violations\n{scenario}\n{shown}  kept:     {}\n  again:    make chaos WORLDS={seed} PROGRAM={}",
        directory.display(),
        testbed.program.display()
    ))
}

impl Totals {
    /// Returns the next scenario with its number, or `None` when the plan is complete.
    fn next(&mut self, plan: &Plan, elapsed: Duration) -> Option<(usize, Scenario)> {
        let scenario = match plan {
            Plan::Fixed => Scenario::draw(*fixed::SEEDS.get(self.begun.len())?),

            Plan::Seeds(seeds) => Scenario::draw(*seeds.get(self.begun.len())?),
            Plan::Search { seed, scenarios_min } => {
                let has_searched = self.begun.len() as u64 >= *scenarios_min || elapsed >= SEARCH_TIME;
                if has_searched && (self.missing().is_empty() || elapsed >= SEARCH_TIME_MAX) {
                    return None;
                }
                self.choose(seed * SCENARIOS_PER_SEARCH)?
            }
        };
        self.begun.push(scenario.clone());
        Some((self.begun.len(), scenario))
    }

    /// Picks the missing coverage point that has had the fewest tries, and returns the first new scenario that can
    /// reach it. Left to chance, some points would take dozens of scenarios.
    fn choose(&self, first_seed: u64) -> Option<Scenario> {
        let tries =
            |point: &CoveragePoint| self.begun.iter().filter(|scenario| point.is_reachable_in(scenario)).count();
        let wanted = self.missing().into_iter().min_by_key(tries);
        let is_new = |seed: &u64| self.begun.iter().all(|scenario| scenario.seed != *seed);
        let mut scenarios = (first_seed..first_seed + SCENARIOS_PER_SEARCH).filter(is_new).map(Scenario::draw);
        scenarios.find(|scenario| wanted.is_none_or(|point| point.is_reachable_in(scenario)))
    }

    fn add(&mut self, number: usize, recording: Recording, failure: Option<String>) {
        self.acknowledged += recording.acknowledged;
        for (point, count) in recording.coverage {
            *self.coverage.entry(point).or_default() += count;
        }
        for violation in recording.violations {
            let scenarios = self.violations.entry(violation.name()).or_default();
            if let Err(index) = scenarios.binary_search(&number) {
                scenarios.insert(index, number);
            }
        }
        self.failures.extend(failure);
    }

    /// The coverage points that no scenario has reached yet.
    fn missing(&self) -> Vec<CoveragePoint> {
        CoveragePoint::all().filter(|point| !self.coverage.contains_key(point)).collect()
    }

    fn summary(&self, plan: &Plan, elapsed: Duration) -> String {
        let mut lines = Vec::new();
        if matches!(plan, Plan::Search { .. }) {
            lines.extend(self.coverage.iter().map(|(point, count)| format!("{count:>8}  {point:?}")));
        }
        for (name, scenarios) in &self.violations {
            lines.push(format!(
                "  VIOLATION  {name}, in {} scenarios, first in number {}",
                scenarios.len(),
                scenarios[0]
            ));
        }

        let Self { begun, acknowledged, failures, .. } = self;
        let begun = begun.len();
        let seconds = elapsed.as_secs();
        lines.push(format!("{begun} scenarios, {acknowledged} messages, {seconds} s: {} failures", failures.len()));
        lines.join("\n")
    }
}
