//! Many topics, with their targets and tables. Each number of topics has its own markers, so that a run with ten million
//! leaves the others alone.

use serde::Serialize;

use super::Options;
use super::evaluate::Bound::AtMost;
use super::evaluate::Target;
use super::runs::{Runner, Runs};
use crate::modes::scale::{self, Figure, Measurement, Operation};
use crate::report::{Table, count};
use crate::systems::Selection;
use crate::systems::System::{self, Jetstream1, Repl};

/// The numbers of topics in a run of all workloads.
pub(super) const TOPICS: &[usize] = &[100_000, 1_000_000];

#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Scale<'a> {
    #[serde(skip)]
    options: &'a Options,
    /// The numbers of topics, before `--scale-down`.
    #[serde(skip)]
    sizes: &'a [usize],
    runs: Runs<scale::Options, Measurement>,
}

impl<'a> Scale<'a> {
    pub(super) async fn measure(options: &'a Options, runner: &mut Runner, sizes: &'a [usize]) -> Self {
        let under_test = options.selected(&scale::SYSTEMS);
        let workload = scale::Options {
            systems: Selection(under_test.systems),
            topics: options.scaled_counts(sizes),
            history: 1,
            value_bytes: 80,
            seconds: 2.0 * options.seconds,
            setup: under_test.setup,
        };
        Self { options, sizes, runs: runner.measure(1, async || scale::run(&workload).await).await }
    }

    /// Markdown by the name of its `<!-- marker -->` in the page.
    pub(super) fn tables(&self) -> Vec<(String, String)> {
        let part = |topics: &usize| {
            let tables = Measurement::tables(&Vec::from_iter(self.rows(*topics)));
            (format!("scale-{topics}"), tables.iter().map(Table::markdown).collect::<Vec<_>>().join("\n"))
        };
        self.sizes.iter().map(part).collect()
    }

    /// The targets for the largest number of topics, and the name of their marker.
    pub(super) fn targets(&self) -> (String, Vec<Target>) {
        let topics = self.sizes.iter().copied().max().unwrap_or_default();
        let what = |what: &str| format!("{} topics: {what}", count(topics));
        let figure = |figure| move |system| self.row(system, topics)?.figure(figure);
        let cost = |operation| self.row(Repl, topics)?.cost(operation);
        let other_peak = |operation| cost(operation)?.other_peak_mib;
        let snapshot = [other_peak(Operation::Snapshot).map(|mib| mib - 100.0), figure(Figure::StartedPssMib)(Repl)];
        let against_one = |name: &str, figures: [Figure; 2], bound| {
            Target::ratio(
                &what(&format!("{name}, against one topic")),
                figures.map(|one| figure(one)(Repl)),
                AtMost(bound),
            )
        };
        let mut targets = vec![
            Target::against(&what("memory per topic"), figure(Figure::BytesPerTopic), [Repl, Jetstream1], AtMost(2.0)),
            Target::against(&what("CPU of a start"), figure(Figure::StartCpuSeconds), [Repl, Jetstream1], AtMost(2.5)),
            Target::ratio(&what("peak of installing a snapshot less 100 MiB, against idle"), snapshot, AtMost(1.2)),
            Target::new(&what("peak of backup save itself"), other_peak(Operation::Backup), AtMost(150.0), " MiB"),
            against_one("CPU of a publish", [Figure::ServerUsPerPublish, Figure::ServerUsPerPublishToOne], 1.5),
            against_one("CPU of a message in a batch", [Figure::ServerUsPerLine, Figure::ServerUsPerLineToOne], 3.0),
        ];
        if self.sizes.contains(&(topics / 10)) {
            targets.extend(self.linear_growth(topics));
        }
        (format!("scale-targets-{topics}"), targets)
    }

    fn linear_growth(&self, topics: usize) -> [Target; 4] {
        let linear = |what: &str, figure| {
            let values = [topics, topics / 10].map(|topics| self.row(Repl, topics)?.figure(figure));
            Target::ratio(&format!("{} topics: {what}, against a tenth of them", count(topics)), values, AtMost(10.0))
        };
        [
            linear("start", Figure::StartSeconds),
            linear("memory", Figure::PssMib),
            linear("checkpoint", Figure::CheckpointMs),
            linear("CPU per publish", Figure::ServerUsPerPublish),
        ]
    }

    fn row(&self, system: System, topics: usize) -> Option<&Measurement> {
        self.rows(topics).find(|row| row.system == system)
    }

    fn rows(&self, topics: usize) -> impl Iterator<Item = &Measurement> {
        self.runs.rows().filter(move |row| row.topics == self.options.scaled(topics))
    }
}
