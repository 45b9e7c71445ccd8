//! The results of one kind of workload over all its runs, and the metadata that all results share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Instant;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde::Serialize;

use crate::meter::machine::Machine;
use crate::print_progress;
use crate::report::{Report, Row};
use crate::systems::{Setup, System};

/// A report with one row per workload and run. `None` if no run produced a report.
#[derive(Debug, Serialize)]
pub(super) struct Runs<P, R>(Option<Report<P, R>>);

/// Runs the benchmarks, and records the date, machine, versions and failures, which it displays.
#[derive(Debug)]
pub(super) struct Runner {
    began: Instant,
    date: Timestamp,
    machine: Machine,
    versions: BTreeMap<&'static str, String>,
    skipped: BTreeSet<&'static str>,
    pub(super) failures: BTreeSet<String>,
}

impl<P, R: Row> Runs<P, R> {
    /// The valid rows: those without a violated guarantee.
    pub(super) fn rows(&self) -> impl Iterator<Item = &R> {
        self.0.iter().flat_map(|report| &report.rows).filter(|row| row.violation().is_none())
    }

    /// The median of a metric over the runs of one workload.
    pub(super) fn median<F: Into<Option<f64>>>(
        &self,
        include: impl Fn(&R) -> bool,
        metric: impl Fn(&R) -> F,
    ) -> Option<f64> {
        median(self.rows().filter(|row| include(row)).filter_map(|row| metric(row).into()).collect())
    }

    /// Adds the rows of further runs.
    pub(super) fn merge(self, more: Self) -> Self {
        Self(self.0.into_iter().chain(more.0).reduce(Report::merge))
    }
}

impl Runner {
    pub(super) fn begin(setup: &Setup) -> Result<Self> {
        Ok(Self {
            began: Instant::now(),
            date: Timestamp::now(),
            machine: Machine::inspect(&setup.dir)?,
            versions: BTreeMap::new(),
            skipped: BTreeSet::new(),
            failures: BTreeSet::new(),
        })
    }

    /// Runs a benchmark several times. Prints each result at once, so that an interruption doesn't lose it.
    pub(super) async fn measure<P: Serialize, R: Row>(
        &mut self,
        runs: usize,
        mode: impl AsyncFn() -> Result<Report<P, R>>,
    ) -> Runs<P, R> {
        let mut results = Runs(None);
        for run in 1..=runs {
            let checked = Box::pin(mode()).await.and_then(|report| {
                let elapsed = self.began.elapsed().as_secs();
                print_progress(format_args!(
                    "{}, run {run} of {runs}, at {elapsed} s\n{}",
                    report.mode,
                    report.table().text()
                ));
                self.versions.extend(report.versions.clone());
                self.skipped.extend(report.skipped.keys().copied());
                let checked = report.check();
                results = Runs(results.0.take()).merge(Runs(Some(report)));
                checked
            });
            if let Err(error) = checked {
                print_progress(format_args!("failed: {error:#}"));
                self.failures.insert(format!("{error:#}"));
            }
        }
        results
    }

    pub(super) fn check(self) -> Result<()> {
        ensure!(self.failures.is_empty(), "{}", Vec::from_iter(self.failures).join("; "));
        Ok(())
    }
}

impl fmt::Display for Runner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{:.0}\n{}", self.date, self.machine)?;
        for (system, version) in &self.versions {
            writeln!(out, "{system} {version}: {}", System::parse(system).map_or("", System::configuration))?;
        }
        for system in &self.skipped {
            writeln!(out, "{system}: not measured")?;
        }
        self.failures.iter().try_for_each(|failure| writeln!(out, "failed: {failure}"))
    }
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some(upper.midpoint(*values.get((values.len() - 1) / 2)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_figure_or_between_the_middle_two() {
        assert_eq!([vec![9.0, 1.0, 2.0], vec![3.0, 1.0], vec![]].map(median), [Some(2.0), Some(2.0), None]);
    }
}
