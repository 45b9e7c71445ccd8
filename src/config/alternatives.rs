//! Settings that take several texts and never split one, since an audience or an issuer may contain commas.

use super::value::{InvalidText, Value};
use super::{Kind, Setting};
use crate::text;

/// The texts of which a token must have one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Alternatives(pub(crate) Vec<String>);

impl Value for Alternatives {
    /// Each flag holds one value, whereas [`Kind::Many`] is split at commas.
    const KIND: Kind = String::KIND;

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        raw_values.chunks(1).map(|text| String::read(setting, text)).collect::<Result<_, _>>().map(Self)
    }
}

impl Setting {
    /// Whether the setting's type is [`Alternatives`].
    pub(crate) fn has_alternatives(&self) -> bool {
        matches!(self.field, "token_audience" | "token_issuer")
    }
}

/// The alternatives in an environment variable: the strings of a JSON array, or else the whole text. An empty array
/// counts as text, so that it can't turn a check off.
pub(crate) fn alternatives(variable: &str) -> Vec<String> {
    match serde_json::from_str::<Vec<String>>(text::without_outer_quotes(variable)) {
        Ok(items) if !items.is_empty() => items,
        Ok(_) | Err(_) => vec![variable.to_owned()],
    }
}
