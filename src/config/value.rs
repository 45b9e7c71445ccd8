//! Parsing the text of a setting into a value.

use super::{Kind, Setting};
use crate::domain::{ClaimRule, PatternTemplate};
use crate::text::{self, Input, Lookalike};

/// A single value that can be parsed from text.
pub(super) trait ParseValue: Sized + PartialOrd {
    /// The placeholder for the value in `--help`, such as `URL`.
    const NAME: &str;

    /// Completes the sentence "… is not …" in error messages.
    const EXPECTED: &str;

    fn parse(text: &str) -> Option<Self>;

    /// If [`Self::parse`] refuses `text` because it could mean several values, explains which.
    fn ambiguity(_text: &str) -> Option<&'static str> {
        None
    }

    /// Like [`Self::parse`], but returns the end of a sentence that says what is wrong with `text`.
    fn parse_or_explain(text: &str) -> Result<Self, String> {
        Self::parse(text).ok_or_else(|| match Self::ambiguity(text) {
            Some(ambiguity) => format!("is ambiguous: {ambiguity}"),
            None => format!("is not {}", Self::EXPECTED),
        })
    }
}

/// The type of a setting: one value, an optional one, several, or a switch.
pub(super) trait Value: Sized {
    const KIND: Kind;

    /// Parses the texts that were configured for `setting`.
    ///
    /// # Errors
    /// Returns the first text that is not a valid value.
    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText>;

    /// Builds the value from a variable that holds the content of the setting's file. Returns `None` if the setting
    /// doesn't name a file.
    fn from_content(_: &Input) -> Option<Self> {
        None
    }
}

/// An invalid text, and what is wrong with it.
pub(super) struct InvalidText {
    pub(super) text: String,
    pub(super) reason: String,
}

impl InvalidText {
    pub(super) fn new(text: &str, reason: impl Into<String>) -> Self {
        Self { text: text.to_owned(), reason: reason.into() }
    }
}

/// Parses one text, and checks it against the bounds of its setting.
fn parse<T: ParseValue>(setting: &Setting, text: &str) -> Result<T, InvalidText> {
    let value = T::parse_or_explain(text).map_err(|reason| InvalidText::new(text, reason))?;

    let bound = |bound: Option<&str>| bound.map(|text| T::parse(text).expect("the bounds in the table are valid"));
    if let (Some(min_text), Some(min)) = (setting.min, bound(setting.min))
        && value < min
    {
        return Err(InvalidText::new(text, format!("is too small: the minimum is {min_text}")));
    }
    if let (Some(max_text), Some(max)) = (setting.max, bound(setting.max))
        && value > max
    {
        return Err(InvalidText::new(text, format!("is too large: the maximum is {max_text}")));
    }
    Ok(value)
}

/// Returns the only text in `raw_values`, if any. Fails if there are several.
pub(super) fn at_most_one(raw_values: &[String]) -> Result<Option<&str>, InvalidText> {
    match raw_values {
        [] => Ok(None),
        [text] => Ok(Some(text)),
        [.., last] => Err(InvalidText::new(last, "is one value too many: only one is allowed")),
    }
}

impl<T: ParseValue> Value for T {
    const KIND: Kind = Kind::One(T::NAME);

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        parse(setting, at_most_one(raw_values)?.unwrap_or_default())
    }
}

impl<T: ParseValue> Value for Option<T> {
    const KIND: Kind = Kind::One(T::NAME);

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        at_most_one(raw_values)?.map(|text| parse(setting, text)).transpose()
    }
}

impl<T: ParseValue> Value for Vec<T> {
    const KIND: Kind = Kind::Many(T::NAME);

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        items(raw_values).map(|text| parse(setting, text)).collect()
    }
}

/// Not a [`ParseValue`], because the error must say which of a template's rules is violated.
impl Value for Vec<PatternTemplate> {
    const KIND: Kind = Kind::Many("TEMPLATE");

    fn read(_: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        let parse = |text| {
            PatternTemplate::parse(text)
                .map_err(|error| InvalidText::new(text, format!("is not a template: {}", text::with_causes(&error))))
        };
        items(raw_values).filter(|text| !text.is_empty()).map(parse).collect()
    }
}

/// Not a [`ParseValue`], for the same reason.
impl Value for Vec<ClaimRule> {
    const KIND: Kind = Kind::Many("RULE");

    fn read(_: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        let parse = |text| match ClaimRule::parse(text) {
            Ok(rule) if Lookalike::find(rule.claim()).is_some() => Err(InvalidText::new(text, "names no claim")),
            Ok(rule) => Ok(rule),
            Err(error) => Err(InvalidText::new(text, format!("is not a rule for a claim: {error}"))),
        };

        // A trailing comma is harmless, but a value without any rule is probably an unset shell variable.
        let has_rule = items(raw_values).any(|text| !text.is_empty());
        items(raw_values).filter(|text| !has_rule || !text.is_empty()).map(parse).collect()
    }
}

/// The items of a list, which commas may separate.
pub(super) fn items(raw_values: &[String]) -> impl Iterator<Item = &str> {
    raw_values.iter().flat_map(|text| text.split(',')).map(str::trim)
}

impl Value for bool {
    const KIND: Kind = Kind::Switch;

    fn read(_: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        let Some(text) = at_most_one(raw_values)? else { return Ok(false) };
        switch(text).ok_or_else(|| InvalidText::new(text, "is neither true nor false"))
    }
}

/// Parses a boolean, ignoring case, since Python and Ansible write `True`.
pub(crate) fn switch(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}
