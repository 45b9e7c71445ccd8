//! `costs`: checks that the cost of a request doesn't grow with unrelated data.
//!
//! Each operation is measured beside some unrelated topics or streams, and then on a new node with ten times as many.
//! The ratio of the two costs should be near 1. Like the other modes, this one fails for a wrong answer, never for a
//! slow one.

mod memory;
mod node;
mod operations;
mod publishes;

use anyhow::{Context, Result};
use clap::Args;
use serde::Serialize;

use self::node::{Cost, Node};
use self::operations::Operation;
use crate::meter::counts::ratio;
use crate::report::{self, Report, Row, ms, number};
use crate::systems::{Setup, System};
use crate::{parse, print_progress};

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    /// Unrelated topics or updates on the smaller node; streams are a tenth of that.
    #[arg(long, value_name = "N", default_value = "10000", value_parser = parse::count)]
    pub(crate) size: usize,
    /// Only operations whose names contain this.
    #[arg(long, value_name = "TEXT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) only: Option<String>,
    /// Seconds to repeat each operation, both alone and beside a publisher.
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    operation: &'static str,
    beside: &'static str,
    /// The number of unrelated items on the smaller node.
    count: usize,
    small: Cost,
    large: Cost,
    ratio: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("costs", &options.setup, options.clone())?;
    let only = options.only.as_deref().unwrap_or_default();
    for operation in Operation::ALL.into_iter().filter(|operation| operation.name().contains(only)) {
        let measured = measure(options, operation, &mut report).await;
        report.add(System::ReplHub, measured);
    }
    Ok(report)
}

async fn measure(
    options: &Options,
    operation: Operation,
    report: &mut Report<Options, Measurement>,
) -> Result<Measurement> {
    let (name, beside) = (operation.name(), operation.beside());
    let mut cost_beside = async |count: usize| {
        let what = format!("costs: {name}, beside {count} {beside}");
        print_progress(format_args!("{what}"));
        let streams = operation.streams(count, options.size);
        let mut node = Node::start(options, streams).await?;
        report.version(&node.running);
        operation.measure(&mut node, count, streams).await.context(what)
    };
    let count = operation.count(options.size);
    let (small, large) = (cost_beside(count).await?, cost_beside(10 * count).await?);
    Ok(Measurement { operation: name, beside, count, small, large, ratio: ratio(large.figure(), small.figure()) })
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] =
        &["operation", "beside", "N", "unit", "at N", "at 10 N", "ratio", "longest publish ms at N", "at 10 N"];

    fn cells(&self) -> Vec<String> {
        let Self { operation, beside, count, small, large, ratio } = *self;
        let mut cells = vec![operation.to_owned(), beside.to_owned(), report::count(count), small.unit().to_owned()];
        cells.extend([small.figure(), large.figure(), ratio].map(number));
        cells.extend([small, large].map(|cost| match cost {
            Cost::Time { longest_publish_us, .. } => ms(longest_publish_us),
            Cost::Wait { .. } | Cost::Memory { .. } => report::optional(None),
        }));
        cells
    }

    fn violation(&self) -> Option<String> {
        let false_losses = |cost| if let Cost::Time { false_losses, .. } = cost { false_losses } else { 0 };
        let events = false_losses(self.small) + false_losses(self.large);
        (events > 0).then(|| format!("{}: {events} events reported a loss, though nothing was lost", self.operation))
    }
}
