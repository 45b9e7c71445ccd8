//! The commands' help for the reference, which shows once what many commands repeat.

use repl::config::{CONFIG, SETTINGS};

use super::markdown::wrapped;
use crate::support::program::stdout_of;

/// Separates the options of a paragraph.
const OPTION_START: &str = "\n      --";

/// The output of a command with `--help`.
pub(super) fn help(command: &str) -> String {
    stdout_of(&command.split_whitespace().chain(["--help"]).collect::<Vec<_>>())
}

/// Options that several commands have.
pub(super) struct OptionGroup {
    name: &'static str,
    /// The text of each option, after [`OPTION_START`].
    options: Vec<String>,
}

impl OptionGroup {
    /// The options of a `command` whose names are `selected`.
    pub(super) fn of(name: &'static str, command: &str, selected: impl Fn(&str) -> bool) -> Self {
        let paragraphs = paragraphs(&help(command));
        let options = paragraphs.iter().flat_map(|paragraph| paragraph.split(OPTION_START).skip(1));
        Self { name, options: options.filter(|option| selected(option_name(option))).map(str::to_owned).collect() }
    }

    pub(super) fn section(&self) -> String {
        format!("\n### {}\n\n```text{OPTION_START}{}\n```\n", self.name, self.options.join(OPTION_START))
    }

    fn link(&self) -> String {
        format!("[{}](#{})", self.name, self.name.to_lowercase())
    }

    /// Whether a command has all of these options, and explains at least one of them in the same words.
    fn is_in(&self, help: &[String]) -> bool {
        let own: Vec<_> = help.iter().flat_map(|paragraph| paragraph.split(OPTION_START).skip(1)).collect();
        let has = |option: &String| own.iter().any(|own| option_name(own) == option_name(option));
        self.options.iter().all(has) && own.iter().any(|option| self.explains(option))
    }

    fn explains(&self, option: &str) -> bool {
        self.options.iter().any(|known| known.split_whitespace().eq(option.split_whitespace()))
    }
}

/// A command's section, with links to the `groups` in place of their options.
pub(super) fn section(command: &str, help: &str, groups: &[OptionGroup]) -> String {
    let name = format!("repl {command}");
    let mut paragraphs = paragraphs(help);
    // Each command has its own section, whose heading already shows a usage without arguments.
    let plain_usage = format!("Usage: {name} [OPTIONS]");
    paragraphs.retain(|paragraph| !paragraph.starts_with("Commands:\n") && *paragraph != plain_usage);

    let groups: Vec<_> = groups.iter().filter(|group| group.is_in(&paragraphs)).collect();
    let mut own = Vec::new();
    let mut settings: Vec<String> = Vec::new();
    for paragraph in &paragraphs {
        let parts = paragraph.split(OPTION_START).filter(|part| !groups.iter().any(|group| group.explains(part)));
        let (of_node, rest): (Vec<_>, Vec<_>) = parts.partition(|part| is_setting(part));
        settings.extend(of_node.iter().map(|option| format!("`--{}`", option_name(option))));
        own.push(rest.join(OPTION_START));
    }
    let is_bare_heading = |paragraph: &String| paragraph.ends_with(':') && !paragraph.contains([' ', '\n']);
    own.retain(|paragraph| !is_bare_heading(paragraph));

    let mut text = format!("\n## {}\n\n```text\n{}\n```\n", name.trim(), own.join("\n\n"));
    let links = groups.iter().map(|group| group.link()).collect();
    for (label, items) in [("Shared options", links), ("[Settings](settings.md) of a node", settings)] {
        if !items.is_empty() {
            text.push('\n');
            text += &wrapped(&format!("{label}: {}.", items.join(", ")), "");
        }
    }
    text
}

/// Whether an option is a node's setting, which its own page explains.
fn is_setting(option: &str) -> bool {
    let mut settings = SETTINGS.iter().chain([&CONFIG]);
    settings.any(|setting| setting.name() == option_name(option) && option.contains(&setting.variable()))
}

/// The paragraphs of a help text, without `--help` and the usual exit codes.
fn paragraphs(help: &str) -> Vec<String> {
    let lines: Vec<_> = help.lines().filter(|line| !line.starts_with("  -h, --help")).collect();
    lines.join("\n").split("\n\n").filter(|text| !text.starts_with("Exit codes:\n")).map(str::to_owned).collect()
}

fn option_name(option: &str) -> &str {
    option.split(' ').next().unwrap_or_default()
}
