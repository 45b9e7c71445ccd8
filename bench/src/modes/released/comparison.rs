//! A line of the table: one figure in all runs of both programs.

use serde::Serialize;

use super::verdict::{Verdict, judge};
use super::{Side, Situation};
use crate::report::figure::{Figure, Kind};
use crate::report::{Row, Table, number};

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    situation: String,
    /// What happens in the situation, and the command that repeats it.
    #[serde(skip)]
    instructions: String,
    pub(super) figure: String,
    kind: Kind,
    old: Vec<f64>,
    new: Vec<f64>,
    pub(super) verdict: Verdict,
}

impl Comparison {
    pub(super) fn new(situation: Situation, instructions: String, side: Side, figure: Figure) -> Self {
        let Figure { name, kind, value } = figure;
        let mut comparison = Self {
            situation: situation.to_string(),
            instructions,
            figure: name,
            kind,
            old: Vec::new(),
            new: Vec::new(),
            verdict: Verdict::NotMeasured,
        };
        comparison.add(side, value);
        comparison
    }

    pub(super) fn add(&mut self, side: Side, value: f64) {
        match side {
            Side::Old => self.old.push(value),
            Side::New => self.new.push(value),
        }
        self.verdict = judge(self.kind, &self.old, &self.new);
    }
}

impl Row for Comparison {
    const COLUMNS: &'static [&'static str] = &["situation", "figure", "old", "new", ""];
    const TEXT_COLUMNS: usize = 2;

    fn cells(&self) -> Vec<String> {
        let runs = |values: &[f64]| values.iter().copied().map(number).collect::<Vec<_>>().join(" / ");
        let mark = match self.verdict {
            Verdict::NotWorse => "",
            Verdict::Suspected => "unconfirmed",
            Verdict::Worse => "WORSE",
            Verdict::NotMeasured => "not measured",
        };
        vec![self.situation.clone(), self.figure.clone(), runs(&self.old), runs(&self.new), mark.to_owned()]
    }

    /// A mark fails nothing, since it may be the intended price of another figure.
    fn violation(&self) -> Option<String> {
        None
    }

    fn details(rows: &[Self]) -> Vec<Table> {
        let count = |verdict| rows.iter().filter(|row| row.verdict == verdict).count().to_string();
        let counts = [Verdict::Worse, Verdict::Suspected, Verdict::NotMeasured, Verdict::NotWorse].map(count);
        let mut tables =
            vec![Table::new(&["clearly worse", "unconfirmed", "not measured", "not worse"], vec![counts.into()])];

        let mut marked: Vec<_> = rows.iter().filter(|row| row.verdict != Verdict::NotWorse).collect();
        marked.dedup_by_key(|row| &row.situation);
        if !marked.is_empty() {
            let lines = marked.iter().flat_map(|row| row.instructions.lines().map(|line| vec![line.to_owned()]));
            tables
                .push(Table::new(&["marked situations, and how to repeat them"], lines.collect()).with_text_columns(1));
        }
        tables
    }
}
