//! Which values were configured, and where.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use super::value::{self, Value};
use super::{ConfigError, Fallback, Kind, Setting, redaction};
use crate::text::{HIDDEN, Input, Lookalike};

/// Where the value of a setting came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Flag,
    Environment,
    File {
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    Default,
}

impl Origin {
    /// Names the setting as it is spelt in this source, for error messages.
    pub(crate) fn name(&self, setting: &Setting) -> String {
        match self {
            Self::Flag => setting.flag(),
            Self::Environment => setting.variable(),
            Self::File { path, line } => format!("{}, line {line}: `{}`", path.display(), setting.name()),
            Self::Default => format!("the default of {}", setting.flag()),
        }
    }
}

/// The settings that were configured, as text, each with its origin.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Sources {
    texts: BTreeMap<&'static str, (Origin, Vec<String>)>,
    /// The values that a source of higher precedence has overridden, each with its setting's field.
    overridden: Vec<(&'static str, Origin, Vec<String>)>,
    /// File contents that were given in environment variables. For these settings, `texts` holds only `***`.
    contents: BTreeMap<&'static str, Input>,
    /// The variables that are treated as unset, each as the setting's field, the variable's name and the reason.
    ignored: Vec<(&'static str, String, Ignored)>,
}

/// Omits the values, which may contain secrets.
impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.texts.iter().map(|(field, (origin, _))| (field, origin))).finish()
    }
}

/// Why a variable counts as absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ignored {
    /// The value is empty, which is how systemd units and Compose files leave a setting unset.
    Empty,
    /// The name begins with an invisible character, usually the byte-order mark of an `.env` file. The name is not
    /// repaired: an existing node has run without the variable, and applying it now could change the data directory.
    Misnamed,
}

impl Sources {
    pub(crate) fn origin(&self, setting: &Setting) -> Origin {
        self.texts.get(setting.field).map_or(Origin::Default, |(origin, _)| origin.clone())
    }

    /// The value of a setting as it was written, or its default.
    pub(crate) fn texts(&self, setting: &Setting) -> Vec<String> {
        match (self.texts.get(setting.field), setting.fallback) {
            (Some((_, raw_values)), _) => raw_values.clone(),
            (None, Fallback::Value(text)) => vec![text.to_owned()],
            (None, Fallback::Unset(_)) => Vec::new(),
        }
    }

    /// Like [`Self::texts`], with lists split into their items.
    pub(crate) fn values(&self, setting: &Setting) -> Vec<String> {
        let raw_values = self.texts(setting);
        match setting.kind {
            Kind::Many(_) => value::items(&raw_values).map(str::to_owned).collect(),
            Kind::Switch | Kind::One(_) => raw_values,
        }
    }

    /// Like [`Self::values`], without secrets.
    pub(crate) fn shown(&self, setting: &Setting) -> Vec<String> {
        let shown: Vec<_> = self.values(setting).iter().map(|value| redaction::valid(setting, value)).collect();
        // If one item is hidden, hide all of them: they may be fragments of a secret that contains commas.
        if shown.iter().any(|value| value == HIDDEN) { vec![HIDDEN.to_owned()] } else { shown }
    }

    /// Names the flag, variable or line that set the setting, for messages.
    pub(crate) fn name(&self, setting: &Setting) -> String {
        self.content(setting).map_or_else(|| self.origin(setting).name(setting), ToString::to_string)
    }

    pub(crate) fn content(&self, setting: &Setting) -> Option<&Input> {
        self.contents.get(setting.field)
    }

    /// Adds a value unless there is one already: sources are read in order of precedence.
    pub(super) fn add(&mut self, setting: &Setting, origin: Origin, raw_values: Vec<String>) {
        if self.texts.contains_key(setting.field) {
            self.overridden.push((setting.field, origin, raw_values));
        } else {
            self.texts.insert(setting.field, (origin, raw_values));
        }
    }

    /// The values of a setting that a source of higher precedence has overridden.
    pub(super) fn overridden(&self, setting: &Setting) -> impl Iterator<Item = (&Origin, &String)> {
        let of_setting = self.overridden.iter().filter(|(field, ..)| *field == setting.field);
        of_setting.flat_map(|(_, origin, raw_values)| raw_values.iter().map(move |value| (origin, value)))
    }

    /// As [`Self::add`], for a variable with the content of the setting's file.
    pub(super) fn add_content(&mut self, setting: &Setting, content: Input) {
        if !self.texts.contains_key(setting.field) {
            self.add(setting, Origin::Environment, vec![HIDDEN.to_owned()]);
            self.contents.insert(setting.field, content);
        }
    }

    pub(super) fn add_ignored(&mut self, setting: &Setting, variable: String, reason: Ignored) {
        self.ignored.push((setting.field, variable, reason));
    }

    pub(super) fn ignored(&self) -> &[(&'static str, String, Ignored)] {
        &self.ignored
    }

    /// Discards the values that the configuration file has for the settings that `is_ignored` selects.
    pub(super) fn ignore_in_file(&mut self, is_ignored: impl Fn(&Setting) -> bool) {
        self.texts.retain(|field, (origin, _)| {
            let is_from_file = matches!(origin, Origin::File { .. });
            !(is_from_file && is_ignored(Setting::of(field)))
        });
    }

    pub(super) fn read<V: Value>(&self, setting: &Setting) -> Result<V, ConfigError> {
        if let Some(value) = self.content(setting).and_then(V::from_content) {
            return Ok(value);
        }
        V::read(setting, &self.texts(setting)).map_err(|error| self.invalid_value(setting, &error.text, error.reason))
    }

    /// Returns a warning if a value contains syntax that is taken literally, although the user probably expected it to
    /// be parsed: a JSON list, or a `#` comment in an environment variable.
    pub(super) fn literal_syntax(&self, setting: &Setting) -> Option<&'static str> {
        let values = self.values(setting);
        let has_comment = values.iter().any(|value| value.contains(" #") || value.contains("\t#"));
        // `policies` is exempt, since its value is parsed as TOML, where `#` does begin a comment.
        if has_comment && self.origin(setting) == Origin::Environment && setting.field != "policies" {
            return Some("has a `#` comment, which counts as a part of its value: move the comment to its own line");
        }

        let is_like_array = |value: &String| value.trim_start_matches(['"', '\'']).starts_with('[');
        if setting.has_alternatives() && values.iter().any(is_like_array) {
            return Some(
                "has brackets, which count as a part of its value: repeat the flag, use a TOML array, or give the variable \
                 a JSON array of strings, such as [\"a\",\"b\"]",
            );
        }
        if setting.has_alternatives() && matches!(&values[..], [value] if value.contains(',')) {
            return Some(
                "has a comma, which counts as a part of its value: for several values, repeat the flag, use a TOML array, \
                 or give the variable a JSON array",
            );
        }

        let Kind::Many(item) = setting.kind else { return None };
        let has_quotes = values.iter().any(|value| value.trim_start_matches(['[', ' ']).starts_with(['"', '\'']));
        // Check only lists of patterns, templates or texts for brackets. In other lists, they may enclose an IPv6 address.
        let has_brackets = matches!(item, "PATTERN" | "TEMPLATE" | "TEXT")
            && values.first()?.starts_with('[')
            && values.last()?.ends_with(']');
        if has_quotes || has_brackets {
            return Some("has brackets or quotes, which count as a part of its values: write the list as a,b");
        }
        None
    }

    /// The error for a value that another module rejects, such as an invalid log filter.
    pub(crate) fn invalid_value(&self, setting: &Setting, text: &str, mut reason: String) -> ConfigError {
        let is_split = self.texts(setting).iter().any(|whole| whole.contains('@') && whole.contains(text));
        let shown = redaction::invalid(setting, text, is_split);

        let is_hidden_url = shown != text && matches!(setting.kind, Kind::One("URL") | Kind::Many("URL"));
        if is_hidden_url && let Some(problem) = redaction::url_problem(text) {
            reason = format!("{reason}: {problem}");
        }
        let remark = Lookalike::remark(text);
        if !reason.ends_with(&remark) {
            reason += &remark;
        }
        if let Some(mistake) = self.literal_syntax(setting) {
            reason = format!("{reason}; the setting {mistake}");
        }

        ConfigError::Value { name: self.name(setting), text: shown, reason }
    }
}
