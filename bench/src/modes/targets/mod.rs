//! `targets`: measures everything that has a performance target, and reports which ones are met.
//!
//! [`plan`] lists the workloads, [`evaluate`] the targets, and [`figures`] the tables and plots. Every number is
//! the median of its runs. A failed measurement leaves its targets undecided, and fails the mode once all results are
//! written.

mod evaluate;
mod figures;
mod plan;
mod runs;

use std::io::{self, Write as _};
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::json;

use self::evaluate::Target;
use self::plan::Measurements;
use self::runs::Runner;
use crate::report::{Output, page};
use crate::systems::SystemsUnderTest;

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) under_test: SystemsUnderTest,
    /// Time to measure each workload.
    pub(crate) seconds: f64,
    /// Runs of each workload.
    pub(crate) repeat: usize,
    /// Number of leaders to kill.
    pub(crate) rounds: usize,
    /// Divisor of all other counts, for quick tests. Counts that become equal are measured once.
    pub(crate) scale_divisor: usize,
    /// The page for the table of targets. Without one, the table goes to the page of the figures.
    pub(crate) targets_page: Option<PathBuf>,
}

/// Measures everything, prints the targets, and updates the Markdown pages.
pub(crate) async fn run(options: &Options, output: &Output) -> Result<()> {
    let mut runner = Runner::begin(&options.under_test.setup)?;
    let results = Measurements::measure(options, &mut runner).await?;
    let targets = evaluate::targets(&results, options);
    let table = Target::table(&targets);
    let text = if output.json {
        format!("{:#}\n", json!({ "targets": targets, "findings": results, "failures": runner.failures }))
    } else {
        format!("{runner}\n{}", table.text())
    };
    io::stdout().write_all(text.as_bytes()).context("can't print the targets")?;
    if let Some(file) = &output.page {
        let mut parts = vec![("machine", format!("```text\n{runner}```"))];
        parts.extend(figures::tables(&results).into_iter().map(|(name, table)| (name, table.markdown())));
        page::fill(file, &parts, &figures::plots(&results, options))?;
    }
    if let Some(file) = options.targets_page.as_ref().or(output.page.as_ref()) {
        page::fill(file, &[("targets", table.markdown())], &[])?;
    }
    runner.check()
}

impl Options {
    fn scaled(&self, count: usize) -> usize {
        (count / self.scale_divisor).max(1)
    }
}
