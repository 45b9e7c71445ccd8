//! `released`: runs two builds of `repl` in turn through the same situations, and marks each figure that is clearly worse
//! in the new one.
//!
//! Each run is a child process, so that it inherits no threads, connections or memory from the run before it.

mod comparison;
mod situation;
mod verdict;

use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, value_parser};
use serde::{Deserialize, Serialize, Serializer};

use self::comparison::Comparison;
use self::situation::Situation;
use self::verdict::{RUNS_TO_CONFIRM, Verdict};
use crate::meter::affinity;
use crate::report::Report;
use crate::report::figure::Figure;
use crate::systems::{Setup, System};
use crate::{parse, print_progress};

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    /// The repl program to compare with.
    #[arg(long, value_name = "FILE")]
    pub(crate) old: PathBuf,
    /// What to compare: the names of fixed situations, or the numbers of drawn ones.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    #[arg(default_values = Situation::fixed_names(), value_parser = Situation::parse)]
    #[serde(skip)]
    pub(crate) situations: Vec<Situation>,
    /// Draw random situations until the time limit.
    #[arg(long, value_name = "N", conflicts_with = "situations")]
    #[arg(value_parser = value_parser!(u64).range(..=Situation::SEED_MAX))]
    pub(crate) seed: Option<u64>,
    /// Repeat no situation that would end later than this after the start.
    #[arg(long = "time-limit", value_name = "SECONDS", default_value = "1200", value_parser = parse::seconds)]
    pub(crate) time_limit_seconds: f64,
    #[command(flatten)]
    #[serde(rename = "new", serialize_with = "serialize_program")]
    pub(crate) setup: Setup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Old,
    New,
}

/// The runs of one situation.
struct Series {
    situation: Situation,
    comparisons: Vec<Comparison>,
    failures: Vec<anyhow::Error>,
    longest_trial: Duration,
}

/// The part of a mode's JSON report that is read here.
#[derive(Default, Deserialize)]
struct RunReport {
    compared: Vec<Figure>,
}

pub(crate) fn run(options: &Options) -> Result<Report<Options, Comparison>> {
    for program in [&options.old, &options.setup.repl] {
        ensure!(program.is_file(), "there is no server at {}", program.display());
    }
    let mut report = Report::begin("released", &options.setup, options.clone())?;
    let deadline = Instant::now() + Duration::from_secs_f64(options.time_limit_seconds);

    let mut all_series = Vec::new();
    if let Some(seed) = options.seed {
        for situation in Situation::draws(seed) {
            all_series.extend(compare(options, &[situation], deadline)?);
            if Instant::now() >= deadline {
                break;
            }
        }
    } else {
        all_series = compare(options, &options.situations, deadline)?;
    }

    for series in all_series {
        report.rows.extend(series.comparisons);
        for failure in series.failures {
            report.add(System::Repl, Err(failure));
        }
    }
    Ok(report)
}

/// Runs each situation once, and repeats those that may be worse while there is time.
fn compare(options: &Options, situations: &[Situation], deadline: Instant) -> Result<Vec<Series>> {
    // Other situations run between the trials of each, so a busy minute of the machine is unlikely to affect them all.
    let mut all_series: Vec<_> = situations.iter().copied().map(Series::new).collect();
    for trial in 0..RUNS_TO_CONFIRM {
        for series in &mut all_series {
            let has_time = Instant::now() + series.longest_trial <= deadline;
            if trial == 0 || (series.is_suspected() && has_time) {
                series.run_trial(options, trial)?;
            }
        }
    }
    Ok(all_series)
}

impl Series {
    fn new(situation: Situation) -> Self {
        Self { situation, comparisons: Vec::new(), failures: Vec::new(), longest_trial: Duration::ZERO }
    }

    fn is_suspected(&self) -> bool {
        self.comparisons.iter().any(|comparison| comparison.verdict == Verdict::Suspected)
    }

    /// Runs both programs, which take turns to go first.
    fn run_trial(&mut self, options: &Options, trial: usize) -> Result<()> {
        let began = Instant::now();
        let order = if trial.is_multiple_of(2) { [Side::Old, Side::New] } else { [Side::New, Side::Old] };
        for side in order {
            self.run_once(options, side)?;
        }

        self.longest_trial = self.longest_trial.max(began.elapsed());
        let seconds = began.elapsed().as_secs();
        print_progress(format_args!("released: {}, trial {}: {seconds} s", self.situation, trial + 1));
        Ok(())
    }

    fn run_once(&mut self, options: &Options, side: Side) -> Result<()> {
        let program = match side {
            Side::Old => &options.old,
            Side::New => &options.setup.repl,
        };
        let mut command = Command::new(env::current_exe()?);
        command.args(self.situation.command().split(' ')).arg("--json");
        command.arg("--repl").arg(program).arg("--dir").arg(&options.setup.dir);
        if self.situation.is_pinned() {
            let core = options.setup.pinned_core.map_or_else(affinity::last_core, Ok)?;
            command.arg(format!("--pin={core}"));
        }

        let output = command.output().context("can't start a run")?;
        let RunReport { compared } = serde_json::from_slice(&output.stdout).unwrap_or_default();

        if !output.status.success() || compared.is_empty() {
            let log = String::from_utf8_lossy(&output.stderr);
            let reason = log.split_once("error: ").map_or(&*log, |(_progress, reason)| reason).trim();
            let failure = anyhow!("{} with {}: {reason}", self.situation, program.display());
            print_progress(format_args!("{failure}"));

            // The old release may break a promise that the new one keeps. Its figures can still be compared.
            if side == Side::New || compared.is_empty() {
                self.failures.push(failure);
            }
        }

        let instructions = self.instructions(options)?;
        for figure in compared {
            match self.comparisons.iter_mut().find(|comparison| comparison.figure == figure.name) {
                Some(comparison) => comparison.add(side, figure.value),
                None => self.comparisons.push(Comparison::new(self.situation, instructions.clone(), side, figure)),
            }
        }
        Ok(())
    }

    /// A line that describes the situation, and one with the shell command that repeats its comparison.
    fn instructions(&self, options: &Options) -> Result<String> {
        let paths = [&env::current_exe()?, &options.old, &options.setup.repl];
        let [bench, old, new] = paths.map(|path| path.to_string_lossy().into_owned());
        let name = self.situation.to_string();
        let command = shlex::try_join([&bench, "released", "--old", &old, "--repl", &new, "--situations", &name])?;
        Ok(format!("{name}: {}\n    {command}", self.situation.description()))
    }
}

fn serialize_program<S: Serializer>(setup: &Setup, to: S) -> Result<S::Ok, S::Error> {
    setup.repl.serialize(to)
}
