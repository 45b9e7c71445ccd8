//! `targets`: measures everything that has a performance target, and reports which ones are met.
//!
//! [`plan`] lists the loads, [`judge`] the targets, and [`figures`] what the page shows. Every figure is the median of
//! its runs. A measurement that fails leaves its targets open, and fails the mode only after all results are written.

mod figures;
mod judge;
mod part;
mod plan;

use std::io::{self, Write as _};

use anyhow::{Context, Result};
use serde_json::json;

use self::judge::Target;
use self::part::Overview;
use self::plan::Measurements;
use crate::report::{Output, page};
use crate::systems::SystemsUnderTest;

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) under_test: SystemsUnderTest,
    /// Time to measure each load.
    pub(crate) seconds: f64,
    /// Runs of each load.
    pub(crate) repeat: usize,
    /// Number of leaders to kill.
    pub(crate) rounds: usize,
    /// Divisor of all other counts, for quick tests. Counts that become equal are measured once.
    pub(crate) divide: usize,
}

/// Measures everything, prints the targets, and updates the page.
pub(crate) async fn run(options: &Options, output: &Output) -> Result<()> {
    let mut overview = Overview::begin(&options.under_test.setup)?;
    let found = Measurements::measure(options, &mut overview).await?;
    let targets = judge::targets(&found, options);
    let table = Target::table(&targets);
    let text = if output.json {
        format!("{:#}\n", json!({ "targets": targets, "findings": found, "failures": overview.failures }))
    } else {
        format!("{overview}\n{}", table.text())
    };
    io::stdout().write_all(text.as_bytes()).context("can't print the targets")?;
    if let Some(file) = &output.page {
        let mut parts = vec![("machine", format!("```text\n{overview}```")), ("targets", table.markdown())];
        parts.extend(figures::tables(&found).into_iter().map(|(name, table)| (name, table.markdown())));
        page::fill(file, &parts, &figures::plots(&found, options))?;
    }
    overview.check()
}

impl Options {
    fn scaled(&self, count: usize) -> usize {
        (count / self.divide).max(1)
    }
}
