//! The configuration: all settings, where each value came from, and whether the values are consistent.
//!
//! A setting is defined once, in the table [`SETTINGS`], which generates [`Config`], the flags, the help
//! and the checks. It has one name in three spellings: `--data-dir`, `REPL_DATA_DIR`, and `data-dir = …` in a TOML file. A
//! flag overrides the environment, which overrides the file, which overrides the default. Lists are replaced, not merged.
//! A secret is never a flag or a line of that file: a setting names its file, or a variable holds it.
//!
//! Unknown names are refused with a suggestion, since a setting that is silently ignored is only noticed in production.
//! Strings are parsed into types here, so that other modules need no checks.
//!
//! Other modules don't read [`Config`]: `server` passes each the few values that it needs. This module does not access the
//! network, and writes nothing.

mod access;
mod address;
mod alternatives;
mod check;
mod environment;
mod error;
mod file;
mod guard;
mod inputs;
mod policies;
mod redaction;
mod schema;
mod secret;
mod settings;
mod sources;
mod table_name;
mod template;
mod types;
mod value;

use std::ffi::OsString;
use std::path::Path;

pub(crate) use access::NONE;
pub(crate) use address::{
    Advertised, AudienceUrl, AuthUrl, CollectorUrl, CorsOrigin, HeaderName, JoinTarget, JwksUrl, PeerAddress,
    WebhookUrl,
};
pub(crate) use alternatives::{Alternatives, alternatives};
use environment::Variable;
pub use error::ConfigError;
pub(crate) use inputs::{TOKEN_SECRET, content, placeholder_warning, secret_advice, secret_warning};
pub(crate) use redaction::{redacted, stray};
pub use schema::{Fallback, Kind, Setting};
pub(crate) use secret::ClusterSecret;
pub use secret::SecretError;
pub(crate) use settings::reachable;
pub use settings::{CONFIG, Config, SETTINGS};
pub(crate) use sources::{Origin, Sources};
pub(crate) use table_name::TableName;
pub(crate) use template::template;
pub use types::LogFormat;
pub(crate) use types::{Interval, Size, duration, size};
pub(crate) use value::switch;

impl Config {
    /// Reads the configuration from flags, from variables such as `REPL_DATA_DIR`, and from the file that one of them names.
    ///
    /// # Errors
    /// The first error.
    pub fn load(
        flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        Self::load_reporting_all_errors(flags, environment).map_err(|mut errors| errors.swap_remove(0))
    }

    /// Like [`Self::load`], but reports all errors.
    ///
    /// # Errors
    /// All invalid values, or, if each value is valid, the first that conflicts with another.
    pub(crate) fn load_reporting_all_errors(
        flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Vec<ConfigError>> {
        let config = Self::load_values(flags, environment)?;
        config.check_keys().and(config.check_paths()).and(check::check(&config)).map_err(|error| vec![error])?;
        Ok(config)
    }

    /// Like [`Self::load`], but doesn't check keys and paths: `repl config show` must also work on a machine that has
    /// neither the node's keys nor its data.
    pub(crate) fn load_to_show(
        flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Sources, ConfigError> {
        let config = Self::load_for_command(flags, environment)?;
        check::check(&config).map(|()| config.sources)
    }

    /// Like [`Self::load`], for a command that starts no node. The settings need not be complete: an operator's shell
    /// can read the node's configuration file, but lacks the environment variables that hold the node's secrets.
    pub(crate) fn load_for_command(
        flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        Self::load_values(flags, environment).map_err(|mut errors| errors.swap_remove(0))
    }

    fn load_values(
        flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Vec<ConfigError>> {
        let mut errors = Vec::new();
        let mut sources = Sources::default();

        for (setting, raw_values) in flags {
            sources.add(setting, Origin::Flag, raw_values);
        }
        for (setting, variable) in environment::read(environment, &mut errors) {
            match variable {
                Variable::Text(text) if setting.has_alternatives() => {
                    sources.add(setting, Origin::Environment, alternatives(&text));
                }
                Variable::Text(text) => sources.add(setting, Origin::Environment, vec![text]),
                Variable::Content(content) => sources.add_content(setting, content),
                Variable::Ignored(name, reason) => sources.add_ignored(setting, name, reason),
            }
        }

        let file = sources.texts(&CONFIG).first().cloned();
        if let Some(path) = file.as_deref().map(Path::new) {
            match file::read(path, &mut errors) {
                Ok(entries) => {
                    for (setting, line, raw_values) in entries {
                        sources.add(setting, Origin::File { path: path.to_owned(), line }, raw_values);
                    }
                }
                Err(error) => errors.push(error),
            }
        }

        // A `--temporary` node may use a production node's configuration file, so ignore the addresses, paths and
        // cluster settings in that file.
        let temporary = Setting::of("temporary");
        if sources.read(temporary).unwrap_or(false) {
            if matches!(sources.origin(temporary), Origin::File { .. }) {
                let reason = "would apply wherever this file is used: pass it as a flag or a variable".to_owned();
                errors.push(sources.invalid_value(temporary, "true", reason));
            }
            sources.ignore_in_file(Setting::is_node_specific);
        }

        match Self::read(sources, &mut errors) {
            Some(config) if errors.is_empty() => Ok(config),
            _ => Err(errors),
        }
    }
}

#[cfg(test)]
mod tests;
