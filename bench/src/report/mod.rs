//! Reports: a table, JSON, or a page with plots.

pub(crate) mod figure;
mod html;
pub(crate) mod page;
pub(crate) mod plot;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;

use self::figure::Figure;
use self::plot::Plot;
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;
use crate::meter::machine::Machine;
use crate::print_progress;
use crate::systems::{Clients, RunningSystem, Setup, System, SystemsUnderTest};

pub(crate) trait Row: Serialize + Sized {
    const COLUMNS: &'static [&'static str];

    /// How many of the first columns are aligned to the left.
    const TEXT_COLUMNS: usize = 0;

    /// One cell per column.
    fn cells(&self) -> Vec<String>;

    /// An error that makes the values meaningless, if there was one.
    fn violation(&self) -> Option<String>;

    /// The figures by which `released` compares two builds.
    fn compared(&self) -> Vec<Figure> {
        Vec::new()
    }

    /// Further tables, for figures that don't fit into a row.
    fn details(_rows: &[Self]) -> Vec<Table> {
        Vec::new()
    }

    /// Plots of all rows.
    fn plots(_rows: &[Self]) -> Vec<Plot> {
        Vec::new()
    }
}

/// The results of one benchmark (a `mode`, such as `fanout`).
#[derive(Debug, Serialize)]
pub(crate) struct Report<P, R> {
    pub(crate) mode: &'static str,
    /// RFC 3339, in UTC.
    pub(crate) date: String,
    /// Version of this program.
    bench: &'static str,
    pub(crate) versions: BTreeMap<&'static str, String>,
    pub(crate) machine: Machine,
    /// The core that all servers were pinned to.
    #[serde(rename = "pin")]
    pinned_core: Option<usize>,
    clients: Clients,
    parameters: P,
    pub(crate) rows: Vec<R>,
    /// See [`Row::compared`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    compared: Vec<Figure>,
    /// Systems that are not installed or failed, with the reason.
    pub(crate) skipped: BTreeMap<&'static str, String>,
    /// Why `repl` could not be measured.
    failures: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Output {
    /// Also write an HTML page with plots; `targets` updates a Markdown page instead.
    #[arg(long = "report", value_name = "FILE")]
    pub(crate) page: Option<PathBuf>,
    /// Print JSON instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}

impl<P: Serialize, R: Row> Report<P, R> {
    /// Creates an empty report. Also measures the machine, so call it before there is any load.
    pub(crate) fn begin(mode: &'static str, setup: &Setup, parameters: P) -> Result<Self> {
        Ok(Self {
            mode,
            date: format!("{:.0}", Timestamp::now()),
            bench: env!("CARGO_PKG_VERSION"),
            versions: BTreeMap::new(),
            machine: Machine::inspect(&setup.dir)?,
            pinned_core: setup.pinned_core,
            clients: setup.clients,
            parameters,
            rows: Vec::new(),
            compared: Vec::new(),
            skipped: BTreeMap::new(),
            failures: Vec::new(),
        })
    }

    /// The installed systems. Records why others are skipped.
    pub(crate) fn installed_systems(&mut self, under_test: &SystemsUnderTest) -> Vec<System> {
        for system in &under_test.systems {
            if let Some(reason) = system.skip_reason(&under_test.setup) {
                self.skip(*system, reason);
            }
        }
        under_test.systems.iter().copied().filter(|system| !self.skipped.contains_key(system.name())).collect()
    }

    pub(crate) fn version(&mut self, running: &RunningSystem) {
        self.versions.insert(running.system.name(), running.version.clone());
    }

    /// Adds the result of a system. A failure of `repl` fails the check; another system is skipped from then on.
    pub(crate) fn add(&mut self, system: System, result: Result<R>) {
        match result {
            Ok(row) => self.rows.push(row),
            Err(error) if system.repl_nodes().is_some() => self.failures.push(format!("{error:#}")),
            Err(error) => self.skip(system, format!("{error:#}")),
        }
    }

    pub(crate) fn skip(&mut self, system: System, reason: String) {
        if self.skipped.get(system.name()) != Some(&reason) {
            print_progress(format_args!("{} is skipped: {reason}", system.name()));
        }
        self.skipped.insert(system.name(), reason);
    }

    /// Prints the report, and writes its page.
    ///
    /// # Errors
    /// It can't be written, or a row has an error.
    pub(crate) fn finish(mut self, output: &Output) -> Result<()> {
        self.compared = self.rows.iter().flat_map(Row::compared).collect();
        let text = if output.json { serde_json::to_string_pretty(&self)? + "\n" } else { self.text() };
        io::stdout().write_all(text.as_bytes()).context("can't print the report")?;
        if let Some(file) = &output.page {
            let page = html::page(self.mode, &self.header(), &self.tables(), &R::plots(&self.rows));
            fs::write(file, page).with_context(|| format!("can't write {}", file.display()))?;
        }
        self.check()
    }

    /// Fails if a row has an error, or `repl` could not be measured.
    pub(crate) fn check(&self) -> Result<()> {
        let errors: Vec<String> = self.rows.iter().filter_map(Row::violation).chain(self.failures.clone()).collect();
        ensure!(errors.is_empty(), "{}", errors.join("; "));
        Ok(())
    }

    pub(crate) fn table(&self) -> Table {
        Table::new(R::COLUMNS, self.rows.iter().map(Row::cells).collect()).with_text_columns(R::TEXT_COLUMNS)
    }

    fn tables(&self) -> Vec<Table> {
        [self.table()].into_iter().chain(R::details(&self.rows)).collect()
    }

    fn text(&self) -> String {
        let tables: Vec<_> = self.tables().iter().map(Table::text).collect();
        format!("{}\n\n{}", self.header(), tables.join("\n"))
    }

    /// Date, machine, versions and parameters.
    fn header(&self) -> String {
        let mut text = format!("{}, {}\n{}\n", self.mode, self.date, self.machine);
        if let Some(core) = self.pinned_core {
            let _ = writeln!(text, "servers pinned to core {core}");
        }
        for (system, version) in &self.versions {
            let configuration = System::parse(system).map_or("", System::configuration);
            let _ = writeln!(text, "{system} {version}: {configuration}");
        }
        for (system, reason) in &self.skipped {
            let _ = writeln!(text, "{system} skipped: {reason}");
        }
        let parameters = [serde_json::to_value(self.clients), serde_json::to_value(&self.parameters)];
        for (name, value) in parameters.iter().flatten().filter_map(Value::as_object).flatten() {
            let _ = write!(text, "{name} {value}  ");
        }
        text.truncate(text.trim_end().len());
        text
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cores, cpu, memory_mib, kernel, load_average, file_system, fsync } = self;
        let (p50, p99) = (ms(fsync.p50_us), ms(fsync.p99_us));
        writeln!(out, "{cores} cores ({cpu}), {memory_mib} MiB, Linux {kernel}, load {load_average}")?;
        write!(out, "{file_system}, write and fsync of 256 B: p50 {p50} ms, p99 {p99} ms")
    }
}

impl<P, R> Report<P, R> {
    /// Adds the results of another run.
    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.versions.extend(other.versions);
        self.rows.extend(other.rows);
        self.skipped.extend(other.skipped);
        self.failures.extend(other.failures);
        self
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Table {
    headers: Vec<String>,
    lines: Vec<Vec<String>>,
    text_columns: usize,
}

impl Table {
    pub(crate) fn new(headers: &[&str], lines: Vec<Vec<String>>) -> Self {
        Self { headers: headers.iter().map(|header| (*header).to_owned()).collect(), lines, text_columns: 0 }
    }

    /// Aligns this many of the first columns to the left in plain text.
    pub(crate) fn with_text_columns(self, text_columns: usize) -> Self {
        Self { text_columns, ..self }
    }

    /// Plain text with aligned columns.
    pub(crate) fn text(&self) -> String {
        let width = |at: usize, header: &str| {
            let cells = self.lines.iter().filter_map(|line| line.get(at)).map(|cell| cell.chars().count());
            cells.chain([header.chars().count()]).max().unwrap_or(0)
        };
        let widths: Vec<usize> = self.headers.iter().enumerate().map(|(at, header)| width(at, header)).collect();
        let mut text = String::new();
        for line in [&self.headers].into_iter().chain(&self.lines) {
            let cells = line.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
                if column < self.text_columns { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
            });
            text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
            text.push('\n');
        }
        text
    }

    pub(crate) fn markdown(&self) -> String {
        let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
        let rule = format!("|{}\n", "--:|".repeat(self.headers.len()).replacen("--:", "---", 1));
        [line(&self.headers), rule].into_iter().chain(self.lines.iter().map(|cells| line(cells))).collect()
    }

    fn html(&self) -> String {
        let row = |cells: Vec<String>| format!("<tr>{}</tr>\n", cells.concat());
        let headers = row(self.headers.iter().map(|header| format!("<th>{}</th>", plot::escape(header))).collect());
        let lines = self.lines.iter();
        let lines = lines.map(|line| row(line.iter().map(|cell| format!("<td>{}</td>", plot::escape(cell))).collect()));
        format!("<table>\n{headers}{}</table>\n", lines.collect::<String>())
    }
}

/// Formats a number with about three digits: 1,234,567, 123, 12.3, 1.23.
pub(crate) fn number(value: f64) -> String {
    let decimals = match value.abs() {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    grouped(&format!("{value:.decimals$}"))
}

/// Formats a value that may be missing.
pub(crate) fn optional(value: Option<f64>) -> String {
    value.map_or_else(|| "–".to_owned(), number)
}

/// Formats a value that is only known for `repl`.
pub(crate) fn repl_only(system: System, value: f64) -> String {
    if system.repl_nodes().is_some() { number(value) } else { "–".to_owned() }
}

/// Formats a whole number: 1,000.
pub(crate) fn count(count: usize) -> String {
    grouped(&count.to_string())
}

fn grouped(text: &str) -> String {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = whole.len();
    let mut grouped = String::new();
    for (at, digit) in whole.chars().enumerate() {
        if grouped.ends_with(char::is_numeric) && (digits - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    if fraction.is_empty() { grouped } else { format!("{grouped}.{fraction}") }
}

/// Formats microseconds as milliseconds.
pub(crate) fn ms(us: u64) -> String {
    number(to_f64(us) / 1_000.0)
}

/// Median, 99th percentile and maximum in milliseconds.
pub(crate) fn latency(summary: &Summary) -> [String; 3] {
    [ms(summary.p50_us), ms(summary.p99_us), ms(summary.max_us)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_and_formatted_with_thousands_separators() {
        let shown = [0.0, 0.128, 9.5, 12.34, 99.0, 123.4, 1_234.0, 12_345_678.9].map(number);
        assert_eq!(shown, ["0.00", "0.13", "9.50", "12.3", "99.0", "123", "1,234", "12,345,679"]);
        assert_eq!(["-123", "-1234"].map(grouped), ["-123", "-1,234"]);
        assert_eq!([0, 7, 64, 1_000, 20_000].map(count), ["0", "7", "64", "1,000", "20,000"]);
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let lines = vec![vec!["1".to_owned(), "12,345".to_owned()], vec!["64".to_owned(), "7".to_owned()]];
        let table = Table::new(&["publishers", "x"], lines);
        assert_eq!(table.text(), "publishers       x\n         1  12,345\n        64       7\n");
        assert_eq!(table.markdown(), "| publishers | x |\n|---|--:|\n| 1 | 12,345 |\n| 64 | 7 |\n");
    }
}
