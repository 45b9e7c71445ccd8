//! User ids, and the data that users show in presence lists.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use thiserror::Error;

use super::JsonText;

/// The `sub` of a user's tokens: 1 to 255 bytes without control characters. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct UserId(Arc<str>);

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("a user id must be 1 to {} bytes long, without control characters", UserId::LEN_BYTES_MAX)]
pub(crate) struct UserIdError;

impl UserId {
    /// The maximum length. It equals that of topic names, which may contain a user id, as in `inbox:USER`.
    pub(crate) const LEN_BYTES_MAX: usize = 255;

    /// # Errors
    /// Empty, too long, or a control character.
    pub(crate) fn parse(text: &str) -> Result<Self, UserIdError> {
        let is_user = !text.is_empty() && text.len() <= Self::LEN_BYTES_MAX && !text.chars().any(char::is_control);
        if is_user { Ok(Self(text.into())) } else { Err(UserIdError) }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id as a shared string, without copying it.
    pub(crate) fn to_shared(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }
}

text_conversions!(UserId, UserIdError);

/// Presence data, shown to other users next to a topic member's user id. Any JSON, such as a display name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct MemberData(JsonText);

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("presence data must not exceed {} bytes", MemberData::LEN_BYTES_MAX)]
pub(crate) struct MemberDataError;

impl MemberData {
    /// The limit is small, because every presence subscriber of a topic receives the data of each member.
    pub(crate) const LEN_BYTES_MAX: usize = 1_024;

    /// # Errors
    /// Too large.
    pub(crate) fn new(data: JsonText) -> Result<Self, MemberDataError> {
        if data.as_str().len() <= Self::LEN_BYTES_MAX { Ok(Self(data)) } else { Err(MemberDataError) }
    }

    /// Shrinks a JSON object to `bytes_max`, keeping as many of its smallest fields as fit. Returns `None` if `data` is
    /// not an object.
    pub(crate) fn trimmed(data: Value, bytes_max: usize) -> Option<Value> {
        let Value::Object(members) = data else { return None };

        // Each field takes two more bytes for its colon and comma.
        let bytes = |(name, value): &(String, Value)| {
            Value::from(name.as_str()).to_string().len() + value.to_string().len() + 2
        };
        let mut members: Vec<_> = members.into_iter().map(|member| (bytes(&member), member)).collect();
        members.sort_by_key(|(bytes, _)| *bytes);

        let mut room = bytes_max.checked_sub("{}".len())?;
        let fitting = members.into_iter().map_while(|(bytes, member)| {
            room = room.checked_sub(bytes)?;
            Some(member)
        });
        Some(fitting.collect())
    }

    pub(crate) fn into_json(self) -> JsonText {
        self.0
    }

    /// The data, for use in another JSON document.
    pub(crate) fn as_raw(&self) -> &RawValue {
        serde_json::from_str(self.0.as_str()).expect("it was checked to be JSON")
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_id_is_any_short_line_of_text() {
        for text in ["ada", "auth0|5f7c8ec7", "a b:c/*", &"x".repeat(255)] {
            assert_eq!(UserId::parse(text).map(|user| user.as_str().to_owned()).as_deref(), Ok(text));
        }
        for text in ["", "a\nb", "\0", &"x".repeat(256)] {
            assert_eq!(UserId::parse(text), Err(UserIdError), "{text:?}");
        }
    }

    #[test]
    fn presence_member_data_is_limited_to_1024_bytes() {
        let data =
            |bytes: usize| MemberData::new(JsonText::parse(&format!("\"{}\"", "x".repeat(bytes - 2))).expect("JSON"));
        assert!(data(1_024).is_ok());
        assert_eq!(data(1_025), Err(MemberDataError));
    }
}
