//! The template of a configuration file: every setting, commented out, with its help and default.

use std::fmt::Write;

use textwrap::{Options, WordSplitter};

use super::{Fallback, Kind, SETTINGS, Setting, policies};

const HEAD: &str = "\
# Settings of repl. All are commented out and show their defaults: remove the # before a setting to change it. Flags
# (--data-dir) and environment variables (REPL_DATA_DIR) override this file. `repl config check --config FILE` checks it.
#
# SIZE is 65536, \"64KiB\", \"16MiB\" or \"1GB\"; TIME is \"500ms\", \"15s\", \"10m\", \"24h\", \"7d\" or \"1h30m\".
";

/// Line length in characters.
const WIDTH: usize = 110;

/// A configuration file that explains every setting, and changes none.
pub(crate) fn template() -> String {
    let mut text = HEAD.to_owned();
    let mut group = "";
    for setting in SETTINGS.iter().filter(|setting| setting.group != Setting::HIDDEN) {
        if setting.group != group {
            group = setting.group;
            let _ = write!(text, "\n# ---- {group} ----\n");
        }
        let _ = write!(text, "\n{}#{} = {}\n", comment(&explanation(setting)), setting.name(), value(setting));
    }
    text
}

fn explanation(setting: &Setting) -> String {
    let unset = match setting.fallback {
        Fallback::Unset(what) if setting.kind != Kind::Switch => format!(" Default: {what}."),
        Fallback::Unset(_) | Fallback::Value(_) => String::new(),
    };
    let bound = |name: &str, bound: Option<&str>| bound.map(|bound| format!(" {name} {bound}.")).unwrap_or_default();
    format!("{}{unset}{}{}", setting.help.trim(), bound("Minimum:", setting.min), bound("Maximum:", setting.max))
}

/// Returns the value that the template shows for a setting: its default, or else a placeholder.
fn value(setting: &Setting) -> String {
    match (setting.fallback, setting.kind) {
        (Fallback::Value(text), _) if text.parse::<u64>().is_ok() => text.to_owned(),
        (Fallback::Value(text), _) => format!("{text:?}"),
        (Fallback::Unset(_), Kind::Switch) => "false".to_owned(),
        (Fallback::Unset(_), Kind::One("TABLE")) => policies::EXAMPLE.to_owned(),
        (Fallback::Unset(_), Kind::One(name)) => format!("{name:?}"),
        (Fallback::Unset(_), Kind::Many(name)) => format!("[{name:?}]"),
    }
}

/// Wraps `text` into TOML comment lines of at most [`WIDTH`] characters.
fn comment(text: &str) -> String {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let options = Options::new(WIDTH).initial_indent("# ").subsequent_indent("# ");
    textwrap::fill(&words, options.word_splitter(WordSplitter::NoHyphenation)) + "\n"
}
