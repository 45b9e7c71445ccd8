//! Templates for patterns, with placeholders for the claims of a token.

use std::fmt;
use std::iter::repeat;

use thiserror::Error;

use super::{Pattern, PatternError, TopicName};

/// Stands in for every value when a template is checked.
const EXAMPLE_VALUE: &str = "x";

/// A [`Pattern`] with placeholders, such as `org:{o.id}:**`. No values can turn it into a pattern for other topics than
/// those that its author meant:
///
/// - The first level is literal text, so a value can't select another family of topics, such as the inboxes.
/// - A level has at most one placeholder, so two values can't combine into another tenant's name.
/// - Each value is a [`Literal`], so it can't add a level or a wildcard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PatternTemplate {
    /// The text before the first placeholder.
    prefix: String,
    placeholders: Vec<Placeholder>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Placeholder {
    claim: String,
    /// The text up to the next placeholder.
    suffix: String,
}

/// Why a text is not a [`PatternTemplate`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum TemplateError {
    #[error("a `{{` has no `}}`, or the claim's name has a comma, which separates templates")]
    Unclosed,
    #[error("a placeholder is a claim's name in one pair of braces, without a `$`, as in `user:{{sub}}`")]
    Placeholder,
    #[error("it has whitespace outside of a placeholder: separate templates with commas")]
    Whitespace,
    #[error("its first level must be literal text, without a placeholder or a wildcard, as in `user:{{sub}}`")]
    FirstLevel,
    #[error("a level may have only one placeholder: put a `:` between them")]
    SharedLevel,
    #[error(transparent)]
    Pattern(#[from] PatternError),
}

/// A value for a placeholder: text that matches only itself, within one level.
#[derive(Clone, Debug)]
pub(crate) struct Literal(String);

/// Why a text is not a [`Literal`]. The message completes a sentence about the text.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum LiteralError {
    #[error("is empty")]
    Empty,
    #[error("is longer than a topic name may be")]
    TooLong,
    #[error("contains `:` or `*`")]
    Syntax,
}

impl PatternTemplate {
    /// # Errors
    /// See [`TemplateError`].
    pub(crate) fn parse(text: &str) -> Result<Self, TemplateError> {
        if text.contains("${") || text.contains("{{") {
            return Err(TemplateError::Placeholder);
        }

        let mut pieces = text.split('{');
        let prefix = plain_text(pieces.next().unwrap_or_default())?;
        let placeholders: Vec<_> = pieces.map(Placeholder::parse).collect::<Result<_, _>>()?;

        let begins_with_placeholder = !placeholders.is_empty() && !prefix.contains(':');
        if begins_with_placeholder || prefix.starts_with('*') {
            return Err(TemplateError::FirstLevel);
        }
        if placeholders.iter().rev().skip(1).any(|placeholder| !placeholder.suffix.contains(':')) {
            return Err(TemplateError::SharedLevel);
        }

        let template = Self { prefix, placeholders };
        template.join(repeat(EXAMPLE_VALUE))?;
        Ok(template)
    }

    /// The claim that each placeholder names.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &str> {
        self.placeholders.iter().map(|placeholder| placeholder.claim.as_str())
    }

    /// Replaces the placeholders with `values`, which has one value for each of the [claims](Self::claims).
    ///
    /// # Errors
    /// The result is too long, or a value has a control character.
    pub(crate) fn fill(&self, values: &[Literal]) -> Result<Pattern, PatternError> {
        assert_eq!(values.len(), self.placeholders.len(), "each placeholder has a value");
        self.join(values.iter().map(|Literal(value)| value.as_str()))
    }

    /// The pattern in which each value is a single letter.
    pub(crate) fn example(&self) -> Pattern {
        self.join(repeat(EXAMPLE_VALUE)).expect("`parse` has checked this pattern")
    }

    fn join<'a>(&self, values: impl Iterator<Item = &'a str>) -> Result<Pattern, PatternError> {
        let mut text = self.prefix.clone();
        for (placeholder, value) in self.placeholders.iter().zip(values) {
            text.push_str(value);
            text.push_str(&placeholder.suffix);
        }
        Pattern::parse(&text)
    }
}

impl fmt::Display for PatternTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.prefix)?;
        self.placeholders.iter().try_for_each(|Placeholder { claim, suffix }| write!(f, "{{{claim}}}{suffix}"))
    }
}

impl Placeholder {
    /// Parses the text between a `{` and the next one.
    fn parse(text: &str) -> Result<Self, TemplateError> {
        let (claim, suffix) = text.split_once('}').ok_or(TemplateError::Unclosed)?;
        let claim = claim.trim();
        if claim.is_empty() {
            return Err(TemplateError::Placeholder);
        }
        Ok(Self { claim: claim.to_owned(), suffix: plain_text(suffix)? })
    }
}

impl Literal {
    /// # Errors
    /// See [`LiteralError`].
    pub(crate) fn parse(text: &str) -> Result<Self, LiteralError> {
        if text.is_empty() {
            return Err(LiteralError::Empty);
        }
        if text.len() > TopicName::LEN_BYTES_MAX {
            return Err(LiteralError::TooLong);
        }
        if text.contains([':', '*']) {
            return Err(LiteralError::Syntax);
        }
        Ok(Self(text.to_owned()))
    }
}

/// Checks the text outside of placeholders.
fn plain_text(text: &str) -> Result<String, TemplateError> {
    if text.contains('}') {
        return Err(TemplateError::Placeholder);
    }
    // `user:{sub} org:{id}` would otherwise be one valid template that matches nothing.
    if text.contains(char::is_whitespace) {
        return Err(TemplateError::Whitespace);
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::TopicNameError;
    use crate::fuzz::Target;

    #[test]
    fn a_claim_name_in_a_placeholder_may_contain_punctuation() {
        for (text, claims, example) in [
            ("news", &[][..], "news"),
            ("org:{o.id}:**", &["o.id"], "org:x:**"),
            ("group:{cognito:groups}", &["cognito:groups"], "group:x"),
            ("a:*:b-{https://app.example/org}.c:{ sub }", &["https://app.example/org", "sub"], "a:*:b-x.c:x"),
        ] {
            let template = PatternTemplate::parse(text).expect(text);
            assert_eq!(template.claims().collect::<Vec<_>>(), claims);
            assert_eq!(template.example().as_str(), example);
        }
    }

    #[test]
    fn malformed_templates_are_refused_with_a_reason() {
        for (texts, expected) in [
            (&["a:{b", "a:{b:{c}"][..], TemplateError::Unclosed),
            (&["a:b}", "a:{b}}", "a:{}", "a:{ }", "a:{{b}}", "a:${b}"], TemplateError::Placeholder),
            (&["a:{b} c:{d}", "a b:{c}", "a:{b}\nc"], TemplateError::Whitespace),
            (&["{a}", "{a}:**", "a-{b}:c", "a{b:c}", "*:{a}", "**"], TemplateError::FirstLevel),
            (&["a:{b}{c}", "a:{b}-{c}", "a:{b}-{c:d}:{e}"], TemplateError::SharedLevel),
            (&["a:{b}*", "a:*{b}", "a*:{b}"], PatternError::PartOfLevel.into()),
            (&["a:**:{b}"], PatternError::RestNotLast.into()),
            (&["$a:{b}"], PatternError::Name(TopicNameError::Reserved).into()),
        ] {
            for text in texts {
                assert_eq!(PatternTemplate::parse(text), Err(expected.clone()), "{text}");
            }
        }
    }

    #[test]
    fn fuzz_templates() {
        let corpus = ["user:{sub}", "org:{o.id}:*:a-{cognito:groups}.b:**", "a:{https://app.example/org}:{b}"];
        Target::new("templates", corpus.map(Vec::from).into()).run(|input| {
            let Ok(template) = PatternTemplate::parse(&String::from_utf8_lossy(input)) else { return };
            assert_eq!(PatternTemplate::parse(&template.to_string()).as_ref(), Ok(&template));

            // Each value changes one level, which is not the first and is not changed by another value.
            let values = vec![Literal::parse("y").expect("a literal"); template.claims().count()];
            let one = template.example();
            let other = template.fill(&values).expect("a pattern");
            let levels = one.literal_levels().zip(other.literal_levels());
            assert_eq!(levels.filter(|(one, other)| one.0 > 0 && one != other).count(), values.len());
            assert!(!one.literal_prefix().is_empty());
        });
    }
}
