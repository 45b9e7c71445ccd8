//! Names of tables in PostgreSQL.

use super::value::ParseValue;

/// The name of a table, with or without its schema. It has no characters that need escaping, so it is safe to
/// interpolate into SQL.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub(crate) struct TableName(String);

impl TableName {
    /// PostgreSQL truncates identifiers to 63 bytes. This limit leaves room for a suffix such as `_cluster`.
    const PART_BYTES_MAX: usize = 55;

    /// The name as SQL, with a suffix: `"app"."outbox_cluster"`.
    pub(crate) fn quoted(&self, suffix: &str) -> String {
        format!("\"{}{suffix}\"", self.0.replace('.', "\".\""))
    }

    pub(crate) fn schema(&self) -> Option<&str> {
        self.0.split_once('.').map(|(schema, _)| schema)
    }
}

impl ParseValue for TableName {
    const NAME: &str = "TABLE";
    const EXPECTED: &str = "a table such as outbox or app.outbox, with up to 55 letters, digits and underscores";

    fn parse(text: &str) -> Option<Self> {
        let is_plain = |part: &str| {
            (1..=Self::PART_BYTES_MAX).contains(&part.len())
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        text.splitn(2, '.').all(is_plain).then(|| Self(text.to_owned()))
    }
}
