//! Settings from a TOML file.

use std::path::Path;

use serde::Deserialize;
use toml::de::{DeTable, DeValue, Error, ValueDeserializer};

use super::value::InvalidText;
use super::{ConfigError, Origin, SETTINGS, Setting, policies};
use crate::text::{self, Lookalike};

/// A setting, its line, and its values.
type Entry = (&'static Setting, usize, Vec<String>);

/// Reads a file. Adds unknown names and values of the wrong type to `errors`.
///
/// # Errors
/// The file can't be read, or is not TOML.
pub(super) fn read(path: &Path, errors: &mut Vec<ConfigError>) -> Result<Vec<Entry>, ConfigError> {
    let text =
        text::read_to_string(path).map_err(|source| ConfigError::FileUnreadable { path: path.to_owned(), source })?;
    parse(path, &text, errors)
}

fn parse(path: &Path, text: &str, errors: &mut Vec<ConfigError>) -> Result<Vec<Entry>, ConfigError> {
    let line_of = |at: usize| text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
    let invalid = |error: Error| ConfigError::Syntax {
        path: path.to_owned(),
        line: line_of(error.span().map_or(0, |span| span.start)),
        message: syntax_error(text, &error),
    };
    let table = DeTable::parse(text).map_err(invalid)?;

    let mut entries = Vec::new();
    for (key, value) in table.get_ref() {
        let line = line_of(key.span().start);
        let name = key.get_ref();
        let setting = SETTINGS.iter().find(|setting| setting.name() == *name);
        match (setting, raw_values(value.get_ref())) {
            (None, _) => errors.push(ConfigError::unknown_key(path, line, name)),
            (Some(setting @ Setting { field: "policies", .. }), None) => {
                // Validate the policies now, while the line numbers of their errors are still known.
                if let Some(Err(faults)) = value.get_ref().as_table().map(policies::parse) {
                    errors.extend(faults.into_iter().map(|fault| {
                        let origin = Origin::File { path: path.to_owned(), line: line_of(fault.span().start) };
                        let InvalidText { text, reason } = fault.into_inner();
                        ConfigError::Value { name: origin.name(setting), text, reason }
                    }));
                } else {
                    let inline = toml::Value::deserialize(ValueDeserializer::from(value.clone())).map_err(invalid)?;
                    entries.push((setting, line, vec![inline.to_string()]));
                }
            }
            (Some(setting), None) => errors.push(ConfigError::ValueKind {
                path: path.to_owned(),
                line,
                name: setting.name(),
                kind: value.get_ref().type_str(),
            }),
            (Some(setting), Some(raw_values)) => entries.push((setting, line, raw_values)),
        }
    }
    Ok(entries)
}

/// Returns the parser's message, with hints at likely causes. It never quotes the line, which may contain a secret.
pub(super) fn syntax_error(text: &str, error: &Error) -> String {
    let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
    let line = text.lines().nth(before.matches('\n').count()).unwrap_or_default();

    let is_bare_pattern = line.trim_start().starts_with("[policies.") && !line.contains(['"', '\'']);
    let advice = if is_bare_pattern { r#"; a pattern needs quotes, as in [policies."room:*"]"# } else { "" };
    format!("{}{advice}{}", error.message().trim().replace('\n', ", "), Lookalike::remark(line))
}

/// Converts a TOML value to one string, or an array to one string per item. Returns `None` for a TOML type that no
/// setting accepts.
fn raw_values(value: &DeValue<'_>) -> Option<Vec<String>> {
    match value {
        DeValue::Array(items) => items.iter().map(|item| scalar(item.get_ref())).collect(),
        value => scalar(value).map(|text| vec![text]),
    }
}

pub(super) fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.clone().into_owned()),
        // An integer that doesn't fit a `u64` is passed on as written, so that the setting's parser reports the error.
        DeValue::Integer(number) => Some(
            u64::from_str_radix(number.as_str(), number.radix())
                .map_or_else(|_| number.as_str().to_owned(), |number| number.to_string()),
        ),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(on) => Some(on.to_string()),
        DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_value_is_a_string_a_number_a_boolean_or_a_list() {
        let text = "# comment\nlisten = '127.0.0.1:1'\n\nmax-bytes = 0x400\nmax-messages = 1_000\nauto-create = true\ntrace-ratio = 1e-2\njoin = [\n 'a',\n 'b:1'\n]\n";
        let entries = parse(Path::new("repl.toml"), text, &mut Vec::new()).expect("valid");
        let mut lines: Vec<_> =
            entries.iter().map(|(setting, line, raw_values)| (*line, setting.field, raw_values.join(" "))).collect();
        lines.sort();
        let expected = [
            (2, "listen", "127.0.0.1:1"),
            (4, "max_bytes", "1024"),
            (5, "max_messages", "1000"),
            (6, "auto_create", "true"),
            (7, "trace_ratio", "1e-2"),
            (8, "join", "a b:1"),
        ];
        assert_eq!(lines, expected.map(|(line, name, text)| (line, name, text.to_owned())));
    }

    proptest! {
        #[test]
        fn any_text_parses_as_settings_or_fails_with_an_error(text: String) {
            let _ = parse(Path::new("repl.toml"), &text, &mut Vec::new());
        }

        #[test]
        fn any_toml_parses_as_settings_or_fails_with_an_error(
            text in "((listen|max-bytes|join|a\\.b|\\[t\\])( = )?(\"x\"|'|0x1f|99999999999999999999|-1|1e5|true|\\[|\\]|\\{|\\}|,|2026-01-01)?\n?){0,8}"
        ) {
            let _ = parse(Path::new("repl.toml"), &text, &mut Vec::new());
        }
    }
}
