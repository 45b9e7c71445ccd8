//! JSON text that is validated once and then only copied.

use std::fmt;

use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

/// A JSON text without insignificant whitespace, and thus without line breaks: it fits in one `data:` line. Otherwise it is
/// exactly as sent, with the same numbers, escapes, key order and duplicate keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct JsonText(Box<str>);

/// Why a text is not a [`JsonText`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum JsonError {
    #[error("not JSON: {0}")]
    Syntax(String),
    #[error("nested deeper than {} levels", JsonText::DEPTH_MAX)]
    TooDeep,
}

impl JsonText {
    /// The maximum nesting depth of arrays and objects. It is half the limit of common parsers, so that messages can be
    /// embedded in other documents.
    pub(crate) const DEPTH_MAX: usize = 64;

    /// Validates a text and removes insignificant whitespace.
    ///
    /// # Errors
    /// Not JSON, or nested too deep.
    pub(crate) fn parse(text: &str) -> Result<Self, JsonError> {
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| JsonError::Syntax(error.to_string()))?;
        Self::from_valid(text)
    }

    /// Converts a value that a JSON parser has validated.
    ///
    /// # Errors
    /// Nested too deep.
    pub(crate) fn from_raw(value: &serde_json::value::RawValue) -> Result<Self, JsonError> {
        Self::from_valid(value.get())
    }

    fn from_valid(text: &str) -> Result<Self, JsonError> {
        let mut compact = String::with_capacity(text.len());
        let mut depth = 0_usize;
        let mut in_string = false;
        let mut escaped = false;
        // The start of the text that has not been copied to `compact` yet.
        let mut uncopied_from = 0;

        for (at, byte) in text.bytes().enumerate() {
            if in_string {
                match byte {
                    _ if escaped => escaped = false,
                    b'\\' => escaped = true,
                    b'"' => in_string = false,
                    _ => {}
                }
                continue;
            }

            match byte {
                b'"' => in_string = true,
                b'{' | b'[' => {
                    depth += 1;
                    if depth > Self::DEPTH_MAX {
                        return Err(JsonError::TooDeep);
                    }
                }
                b'}' | b']' => depth -= 1,
                b' ' | b'\t' | b'\n' | b'\r' => {
                    compact.push_str(text.get(uncopied_from..at).expect("ASCII whitespace ends a character"));
                    uncopied_from = at + 1;
                }
                _ => {}
            }
        }

        compact.push_str(text.get(uncopied_from..).expect("ASCII whitespace ends a character"));
        Ok(Self(compact.into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keeps payloads out of logs.
        write!(f, "JsonText({} bytes)", self.0.len())
    }
}

/// Deserializes like `T`, but an error names the wrong field, such as `retention.maxBytes`.
#[derive(Debug)]
pub(crate) struct NamingFields<T>(pub(crate) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NamingFields<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde_path_to_error::deserialize(deserializer).map(Self).map_err(|error| {
            let text = error.inner().to_string();
            match error.path().iter().next_back() {
                Some(field) if !text.contains(&format!("`{field}`")) => {
                    D::Error::custom(format!("`{}`: {text}", error.path()))
                }
                Some(_) | None => error.into_inner(),
            }
        })
    }
}

/// The text of a parser's error. Leaves out "line 1", which would be misleading for a line of a larger document.
pub(crate) fn json_error(error: &serde_json::Error) -> String {
    let line = error.line();
    let column = error.column();
    let location = if line > 1 { format!(" (line {line}, column {column})") } else { format!(" (column {column})") };
    error.to_string().replace(&format!(" at line {line} column {column}"), &location)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(text: &str, expected: &str) {
        assert_eq!(JsonText::parse(text).as_ref().map(JsonText::as_str), Ok(expected), "{text}");
    }

    #[test]
    fn only_insignificant_whitespace_is_removed() {
        check(" [ 1.00 , -0e+1 ,\r\n 123456789012345678901234567890 ] ", "[1.00,-0e+1,123456789012345678901234567890]");
        check("{ \"b\" : \" x \\\" y \\\\\" , \"a\":1, \"a\" :2 }", "{\"b\":\" x \\\" y \\\\\",\"a\":1,\"a\":2}");
        check(r#""\u00e4\/\ud83d ä☕""#, r#""\u00e4\/\ud83d ä☕""#);
        check("null", "null");
    }

    #[test]
    fn depth_is_limited_and_ignores_brackets_in_strings() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(JsonText::parse(&nested(64)).is_ok());
        assert_eq!(JsonText::parse(&nested(65)), Err(JsonError::TooDeep));
        assert!(JsonText::parse(&format!("{:?}", nested(65))).is_ok());
    }

    proptest! {
        #[test]
        fn minified_json_is_one_line_and_parses_to_the_same_value(text in "[\\[\\]{}:,\"\\\\ \n\r\t0-9a-zäe.+-]{0,40}") {
            let parsed: Result<serde_json::Value, _> = serde_json::from_str(&text);
            match JsonText::parse(&text) {
                Ok(json) => {
                    prop_assert!(!json.as_str().contains(['\n', '\r']));
                    let meaning: serde_json::Value = serde_json::from_str(json.as_str()).expect("still JSON");
                    if let Ok(parsed) = parsed {
                        prop_assert_eq!(meaning, parsed);
                    }
                }
                Err(_) => prop_assert!(parsed.is_err()),
            }
        }
    }
}
