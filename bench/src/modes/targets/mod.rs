//! `targets`: measures everything that has a performance target, and reports which ones are met.
//!
//! [`plan`] lists the workloads, [`evaluate`] the targets, and [`figures`] the tables and plots. [`production`]
//! has all three for the loads of browsers, and [`scale`] for many topics. Every number is the median of its runs. A
//! failed measurement leaves its targets undecided, and fails the mode once all results are written.

mod evaluate;
mod figures;
mod plan;
mod production;
mod runs;
mod scale;

use std::io::{self, Write as _};
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use self::evaluate::Target;
use self::plan::Measurements;
use self::production::Production;
use self::runs::Runner;
use self::scale::Scale;
use crate::meter::affinity;
use crate::parse;
use crate::report::plot::Plot;
use crate::report::{Output, Table, page};
use crate::systems::{Selection, Setup};

#[derive(Args, Debug)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "all", help = Selection::HELP)]
    pub(crate) systems: Selection,
    /// Seconds to measure each workload.
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    /// Only the loads of browsers in production: TLS, HTTP/2, tokens, a topic for each user.
    #[arg(long)]
    pub(crate) production: bool,
    /// Only the loads of `scale`, with these numbers of topics.
    #[arg(long, value_name = "N,…", value_parser = parse::count, value_delimiter = ',', conflicts_with = "production")]
    pub(crate) topics: Vec<usize>,
    /// Runs of each workload; the table shows the median.
    #[arg(long, value_name = "N", default_value = "3", value_parser = parse::count)]
    pub(crate) repeat: usize,
    /// Number of leaders to kill.
    #[arg(long = "rounds", value_name = "N", default_value = "10", value_parser = parse::count)]
    pub(crate) kills: usize,
    /// Divide the numbers of clients, topics and messages by N, for a quick test.
    #[arg(long = "scale-down", value_name = "N", default_value = "1", value_parser = parse::count)]
    pub(crate) scale_divisor: usize,
    /// Update the targets, and the tables that --report lacks, in this Markdown page.
    #[arg(long = "targets-report", value_name = "FILE")]
    pub(crate) targets_page: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) setup: Setup,
}

/// All results except those of the production workloads.
#[derive(Serialize)]
struct Findings<'a> {
    #[serde(flatten)]
    general: Option<Measurements>,
    scale: Scale<'a>,
}

/// A run in parts. Each part updates the pages when it ends, so that an interruption doesn't lose it.
struct Suite<'a> {
    options: &'a Options,
    output: &'a Output,
    runner: Runner,
    targets: Vec<Target>,
}

/// Measures, prints the targets, and updates the Markdown pages.
pub(crate) async fn run(options: &Options, output: &Output) -> Result<()> {
    let mut suite = Suite { options, output, runner: Runner::begin(&options.setup)?, targets: Vec::new() };
    let (production, findings) = if options.production {
        (Some(suite.production().await?), None)
    } else if !options.topics.is_empty() {
        let scale = suite.scale(&options.topics).await?;
        suite.write_machine("scale-machine", 1)?;
        (None, Some(Findings { general: None, scale }))
    } else {
        let production = suite.production().await?;
        let general = Some(suite.general().await?);
        // This part runs last, since it leaves the disk busy.
        let scale = suite.scale(scale::TOPICS).await?;
        suite.write_machine("machine", options.repeat)?;
        (Some(production), Some(Findings { general, scale }))
    };
    let Suite { runner, targets, .. } = suite;
    let text = if output.json {
        let report =
            json!({ "targets": targets, "production": production, "findings": findings, "failures": runner.failures });
        format!("{report:#}\n")
    } else {
        format!("{runner}\n{}", Target::table(&targets).text())
    };
    io::stdout().write_all(text.as_bytes()).context("can't print the targets")?;
    runner.check()
}

impl<'a> Suite<'a> {
    async fn production(&mut self) -> Result<Production> {
        let results = Production::measure(self.options, &mut self.runner, affinity::last_core()?).await;
        self.write_figures(&markdown(results.tables()), &[])?;
        self.write_targets("production-targets", results.targets())?;
        Ok(results)
    }

    async fn general(&mut self) -> Result<Measurements> {
        let results = Measurements::measure(self.options, &mut self.runner, affinity::last_core()?).await;
        self.write_figures(&markdown(figures::tables(&results)), &figures::plots(&results, self.options))?;
        self.write_targets("targets", evaluate::targets(&results, self.options))?;
        Ok(results)
    }

    async fn scale(&mut self, sizes: &'a [usize]) -> Result<Scale<'a>> {
        let results = Scale::measure(self.options, &mut self.runner, sizes).await;
        self.write_figures(&results.tables(), &[])?;
        let (marker, targets) = results.targets();
        self.write_targets(&marker, targets)?;
        Ok(results)
    }

    fn write_machine(&self, marker: &str, runs: usize) -> Result<()> {
        let text = format!("```text\n{}runs of each load: {runs}\n```", self.runner);
        self.write_figures(&[(marker.to_owned(), text)], &[])
    }

    fn write_figures(&self, parts: &[(String, String)], plots: &[Plot]) -> Result<()> {
        let Some(file) = self.output.page.as_deref() else { return Ok(()) };
        let files: Vec<_> = [Some(file), self.options.targets_page.as_deref()].into_iter().flatten().collect();
        parts.iter().try_for_each(|(marker, text)| page::fill(&files, marker, text))?;
        page::write_plots(file, plots)
    }

    fn write_targets(&mut self, marker: &str, targets: Vec<Target>) -> Result<()> {
        if let Some(file) = self.options.targets_page.as_ref().or(self.output.page.as_ref()) {
            page::fill(&[file.as_path()], marker, &Target::table(&targets).markdown())?;
        }
        self.targets.extend(targets);
        Ok(())
    }
}

fn markdown(tables: Vec<(&str, Table)>) -> Vec<(String, String)> {
    tables.into_iter().map(|(marker, table)| (marker.to_owned(), table.markdown())).collect()
}

impl Options {
    fn scaled(&self, count: usize) -> usize {
        (count / self.scale_divisor).max(1)
    }
}
