//! The command that starts a node, for commands that have prepared its data directory.

use clap::ArgMatches;

use super::command;
use super::escape::shell_word;
use crate::config::{CONFIG, Config};

/// The command line that starts the node, with the settings that the current command was given. They are repeated
/// because the node needs them too: without `--config`, it would start with other addresses, and without TLS or tokens.
pub(super) fn start_command(matches: &ArgMatches, config: &Config) -> String {
    let mut words = vec!["repl".to_owned()];
    for (setting, values) in command::flags(matches) {
        words.extend(values.iter().flat_map(|value| [setting.flag(), shell_word(value)]));
    }
    if words.len() == 1 && config.sources.texts(&CONFIG).is_empty() {
        words.extend(["--data-dir".to_owned(), shell_word(&config.data_dir.to_string_lossy())]);
    }
    words.join(" ")
}
