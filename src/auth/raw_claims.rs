//! Reads claims in the shapes that issuers and web frameworks give them.

use std::collections::HashMap;
use std::time::Duration;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use thiserror::Error;

use crate::domain::{NamingFields, Timestamp};

/// How much of a claim an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// The claims of a token or a session, by name.
#[derive(Debug, Default, Deserialize)]
pub(super) struct RawClaims(HashMap<String, Box<RawValue>>);

/// An invalid claim, with an excerpt of its value and the reason.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("`{name}` is {quoted}: {why}")]
pub(crate) struct BadClaim {
    name: String,
    quoted: String,
    why: String,
}

impl RawClaims {
    /// Parses the claim `name`. Returns `None` if it is missing or `null`.
    pub(super) fn get<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, BadClaim> {
        self.parse(name, self.0.get(name).map_or("null", |raw| raw.get()))
    }

    /// Parses a claim that must be an object. Also accepts an object inside a string, which is all that some issuers
    /// can produce, and `[]`, which is how PHP writes an empty object.
    pub(super) fn object<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, BadClaim> {
        let Some(raw) = self.0.get(name) else { return Ok(None) };
        let unquoted = serde_json::from_str::<String>(raw.get());
        match unquoted.as_deref().unwrap_or(raw.get()).trim() {
            text if text.is_empty() || is_null_or_empty_array(text.as_bytes()) => Ok(None),
            text if text.starts_with('{') => self.parse(name, text),
            _ => Err(self.bad_claim(name, &"expected an object")),
        }
    }

    /// Whether the claim is present, even as `null`.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The claim with exactly this name, or else the value at this path of names, which dots separate. Returns `null` if
    /// there is neither, and `None` if the claim can't be parsed, for example because it is nested too deeply.
    pub(super) fn find(&self, name: &str) -> Option<Value> {
        let value_of = |name| self.get::<Value>(name).ok().map(Option::unwrap_or_default);
        if self.contains(name) {
            return value_of(name);
        }

        let mut path = name.split('.');
        let root = value_of(path.next()?)?;
        Some(path.fold(root, |mut parent, name| parent.get_mut(name).map(Value::take).unwrap_or_default()))
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    pub(super) fn bad_claim(&self, name: &str, why: &dyn ToString) -> BadClaim {
        BadClaim { name: name.to_owned(), quoted: self.quote(name), why: why.to_string() }
    }

    /// An excerpt of a claim's value, for an error message.
    pub(super) fn quote(&self, name: &str) -> String {
        let text = self.0.get(name).map_or("missing", |raw| raw.get());
        let mut quoted: String = text.chars().filter(|one| !one.is_control()).take(QUOTED_CHARS_MAX).collect();
        if text.chars().count() > QUOTED_CHARS_MAX {
            quoted.push('…');
        }
        quoted
    }

    fn parse<T: DeserializeOwned>(&self, name: &str, json: &str) -> Result<Option<T>, BadClaim> {
        serde_json::from_str(json).map(|NamingFields(claim)| claim).map_err(|error| {
            let location = format!(" at line {} column {}", error.line(), error.column());
            self.bad_claim(name, &error.to_string().replace(&location, ""))
        })
    }
}

/// Whether a JSON text is `null` or `[]`.
pub(super) fn is_null_or_empty_array(json: &[u8]) -> bool {
    serde_json::from_slice::<Option<[(); 0]>>(json).is_ok()
}

/// A string, or a whole number such as the id of a database row.
#[derive(Debug)]
pub(super) struct Name(pub(super) String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(Self(text)),
            Value::Number(number) if !number.is_f64() => Ok(Self(number.to_string())),
            _ => Err(D::Error::custom("expected a string or a whole number")),
        }
    }
}

/// A list of strings, or `null`. Also accepts an object with numeric keys, which is how PHP writes an array after items
/// were removed.
#[derive(Debug, Default)]
pub(super) struct List(pub(super) Vec<String>);

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let list = match Value::deserialize(deserializer)? {
            Value::Null => return Ok(Self::default()),
            Value::Object(items) if items.keys().all(|key| key.parse::<u64>().is_ok()) => items.into_values().collect(),
            list => list,
        };
        Vec::deserialize(list).map(Self).map_err(D::Error::custom)
    }
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
pub(super) enum Audience {
    One(String),
    Several(Vec<String>),
}

impl Audience {
    /// Whether the claim names no audience. Some issuers write `[]` or `""` for that.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::One(one) => one.is_empty(),
            Self::Several(several) => several.is_empty(),
        }
    }

    pub(super) fn includes(&self, required: &str) -> bool {
        match self {
            Self::One(one) => one == required,
            Self::Several(several) => several.iter().any(|one| one == required),
        }
    }
}

/// Seconds since 1970, possibly with a fraction (RFC 7519, section 2).
#[derive(Clone, Copy, Debug)]
pub(super) struct NumericDate(pub(super) Timestamp);

impl<'de> Deserialize<'de> for NumericDate {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let since = Duration::try_from_secs_f64(f64::deserialize(deserializer)?).map_err(D::Error::custom)?;
        Ok(Self(Timestamp::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))))
    }
}

/// A time in any form that frameworks write to JSON: a [`NumericDate`], the same number in a string, or RFC 3339.
#[derive(Clone, Copy, Debug)]
pub(super) struct AnyDate(pub(super) Timestamp);

impl<'de> Deserialize<'de> for AnyDate {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let seconds = |NumericDate(time)| time;
        let time = match Value::deserialize(deserializer)? {
            Value::String(text) => {
                Timestamp::parse_rfc3339(&text).or_else(|_| serde_json::from_str(&text).map(seconds))
            }
            other => NumericDate::deserialize(other).map(seconds),
        };
        time.map(Self).map_err(|_| D::Error::custom("expected seconds since 1970, or a time with its offset"))
    }
}
