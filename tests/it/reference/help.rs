//! The commands' help for the reference, which shows once what many commands repeat.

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
    let mut paragraphs = paragraphs(help);
    // Subcommands have their own sections. The list of all commands stays, as an overview.
    paragraphs.retain(|paragraph| command.is_empty() || !paragraph.starts_with("Commands:\n"));

    let groups: Vec<_> = groups.iter().filter(|group| group.is_in(&paragraphs)).collect();
    let without_groups = |paragraph: &String| {
        let own = paragraph.split(OPTION_START).filter(|option| !groups.iter().any(|group| group.explains(option)));
        own.collect::<Vec<_>>().join(OPTION_START)
    };
    let is_bare_heading = |paragraph: &String| paragraph.ends_with(':') && !paragraph.contains([' ', '\n']);
    let own: Vec<_> = paragraphs.iter().map(without_groups).filter(|paragraph| !is_bare_heading(paragraph)).collect();

    let text = format!("\n## {}\n\n```text\n{}\n```\n", format!("repl {command}").trim(), own.join("\n\n"));
    let links: Vec<_> = groups.iter().map(|group| group.link()).collect();
    if links.is_empty() { text } else { format!("{text}\nShared options: {}.\n", links.join(", ")) }
}

/// The paragraphs of a help text, without `--help` and the usual exit codes.
fn paragraphs(help: &str) -> Vec<String> {
    let lines: Vec<_> = help.lines().filter(|line| !line.starts_with("  -h, --help")).collect();
    lines.join("\n").split("\n\n").filter(|text| !text.starts_with("Exit codes:\n")).map(str::to_owned).collect()
}

fn option_name(option: &str) -> &str {
    option.split(' ').next().unwrap_or_default()
}
