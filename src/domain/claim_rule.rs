//! Rules that select tokens by a claim.

use std::fmt;

use serde_json::{Number, Value};
use thiserror::Error;

const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

/// A claim's name, such as `client_id`, or a name with a value, such as `sts=pending`. A value that ends
/// with `*` is a prefix.
///
/// A rule that matches nothing would let every token pass unnoticed. So text that looks like another syntax, such as
/// `sts!=active` or `sts="pending"`, is an error instead of a literal name or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClaimRule {
    claim: String,
    value: Option<String>,
}

/// Why a text is not a [`ClaimRule`].
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum ClaimRuleError {
    #[error("the claim's name is missing")]
    NoName,
    #[error("the value is missing: leave out the `=` to reject any value")]
    NoValue,
    #[error("write the name and the value without quotes, brackets or `$`, as in `sts=pending`")]
    Enclosed,
    #[error("the only operator is `=`, as in `sts=pending`")]
    Operator,
    #[error("separate rules with commas, and add no comment")]
    Separator,
}

impl ClaimRule {
    /// # Errors
    /// See [`ClaimRuleError`].
    pub(crate) fn parse(text: &str) -> Result<Self, ClaimRuleError> {
        let (claim, value) = match text.split_once('=') {
            Some((claim, value)) => (claim.trim(), Some(value.trim())),
            None => (text.trim(), None),
        };

        check_name(claim)?;
        value.map(check_value).transpose()?;
        Ok(Self { claim: claim.to_owned(), value: value.map(str::to_owned) })
    }

    pub(crate) fn claim(&self) -> &str {
        &self.claim
    }

    pub(crate) fn value(&self) -> Option<&str> {
        self.value.as_deref()
    }

    /// Whether the rule selects a token whose claim has this value. A missing claim counts as `null`.
    pub(crate) fn matches(&self, actual: &Value) -> bool {
        let Some(expected) = &self.value else { return !actual.is_null() };
        match actual {
            Value::String(text) => {
                expected.strip_suffix('*').map_or(text == expected, |prefix| text.starts_with(prefix))
            }
            Value::Bool(flag) => expected.eq_ignore_ascii_case(&flag.to_string()),
            Value::Number(number) => expected.parse().is_ok_and(|expected| is_same_number(number, &expected)),
            Value::Array(items) => items.iter().any(|item| self.matches(item)),
            Value::Null | Value::Object(_) => false,
        }
    }
}

impl fmt::Display for ClaimRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.claim)?;
        self.value.iter().try_for_each(|value| write!(f, "={value}"))
    }
}

fn check_name(name: &str) -> Result<(), ClaimRuleError> {
    if name.is_empty() || name.starts_with('.') || name.ends_with('.') {
        return Err(ClaimRuleError::NoName);
    }
    if name.contains(QUOTES) || name.contains(['{', '}', '[', ']']) || name.starts_with('$') {
        return Err(ClaimRuleError::Enclosed);
    }
    if name.contains(['!', '<', '>', '*']) || name.ends_with(['~', '^', ':']) {
        return Err(ClaimRuleError::Operator);
    }
    if name.contains(|letter: char| letter == ';' || letter.is_whitespace() || letter.is_control()) {
        return Err(ClaimRuleError::Separator);
    }
    Ok(())
}

fn check_value(value: &str) -> Result<(), ClaimRuleError> {
    if value.is_empty() {
        return Err(ClaimRuleError::NoValue);
    }
    if value.starts_with(QUOTES) || value.ends_with(QUOTES) || value.starts_with(['{', '[', '$']) {
        return Err(ClaimRuleError::Enclosed);
    }
    if value.starts_with(['=', '!', '<', '>', '~']) {
        return Err(ClaimRuleError::Operator);
    }
    if value.contains(|letter: char| letter == ';' || letter.is_control()) || value.contains(" #") {
        return Err(ClaimRuleError::Separator);
    }
    Ok(())
}

/// Some issuers write 1 as `1.0`. Two integers are compared exactly, since large ids may round to the same float.
fn is_same_number(one: &Number, other: &Number) -> bool {
    if one.is_f64() || other.is_f64() { one.as_f64() == other.as_f64() } else { one == other }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fuzz::Target;

    #[test]
    fn a_name_matches_anything_but_null_and_a_value_matches_in_any_json_type() {
        for (rule, matching, others) in [
            ("a", json!(["", 0, false, [], {}, [null]]), json!([null])),
            ("a = b c", json!(["b c", ["d", "b c"], [["b c"]]]), json!(["B c", "b", "b cd", [], { "b c": 1 }, null])),
            ("a=b@*", json!(["b@", "b@c", "b@*", ["c", "b@d"]]), json!(["b", "cb@", 1, null])),
            ("a=*b", json!(["*b"]), json!(["ab"])),
            ("a=b==", json!(["b=="]), json!(["b"])),
            ("a=true", json!([true, "true", [true]]), json!([false, 1])),
            ("a=False", json!([false, "False"]), json!([true, 0, null])),
            ("a=-1", json!([-1, -1.0, "-1", [0, -1]]), json!([1, -1.5])),
            ("a=1.0", json!([1, 1.0]), json!([10, true])),
            ("a=9007199254740993", json!([9_007_199_254_740_993_u64]), json!([9_007_199_254_740_992_u64])),
            ("a=null", json!(["null"]), json!([null])),
        ] {
            let rule = ClaimRule::parse(rule).expect(rule);
            for (values, expected) in [(matching, true), (others, false)] {
                for value in values.as_array().expect("a list") {
                    assert_eq!(rule.matches(value), expected, "{rule} for {value}");
                }
            }
        }
    }

    #[test]
    fn text_in_another_syntax_is_an_error() {
        for (texts, expected) in [
            (&["", "=a", ".a", "a."][..], ClaimRuleError::NoName),
            (&["a=", "a= "], ClaimRuleError::NoValue),
            (&["{a}=b", "[a", "'a'", "a=\"b\"", "a=“b”", "a=[b]", "a[0]", "$.a", "a=${B}"], ClaimRuleError::Enclosed),
            (&["a!=b", "a==b", "!a", "a=!b", "a<2", "a>=2", "a~=b", "a.*"], ClaimRuleError::Operator),
            (&["a b", "a: b", "a;b", "a=b;c", "a=b\nc", "a=b # c"], ClaimRuleError::Separator),
        ] {
            for text in texts {
                assert_eq!(ClaimRule::parse(text), Err(expected), "{text}");
            }
        }
    }

    #[test]
    fn fuzz_claim_rules() {
        let corpus = ["sts=pending", "cognito:groups", "https://app.example/level = 1.5"];
        Target::new("claim rules", corpus.map(Vec::from).into()).run(|input| {
            if let Ok(rule) = ClaimRule::parse(&String::from_utf8_lossy(input)) {
                assert_eq!(ClaimRule::parse(&rule.to_string()), Ok(rule));
            }
        });
    }
}
