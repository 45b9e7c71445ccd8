//! Mercure topic selectors: the names and patterns with which subscribers and tokens refer to topics.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use url::Url;
use urlpattern::{UrlPattern, UrlPatternInit, UrlPatternMatchInput, UrlPatternOptions};

use super::regexp::Regexp;
use super::topic::{self, TEXT_BYTES_MAX};
use super::{HubUrl, Topic, template};

/// How a selector is interpreted. In every syntax, `*` matches all topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Syntax {
    Exact,
    /// A URI template, which also matches its own text. An invalid one matches nothing else.
    Template,
    /// <https://urlpattern.spec.whatwg.org>
    UrlPattern,
}

impl Syntax {
    /// A regular expression in a URL pattern counts as this many wildcards.
    const REGEXP_WILDCARDS: usize = 16;

    /// An upper bound on the number of wildcards in `text`, to estimate the cost of compiling and matching it.
    pub(crate) fn wildcards(self, text: &str) -> usize {
        match self {
            Self::Exact => 0,
            Self::Template => text.split('{').skip(1).map(|variables| variables.split(',').count()).sum(),
            Self::UrlPattern => {
                let groups = text.matches([':', '*', '{']).count() - text.matches("://").count();
                groups + Self::REGEXP_WILDCARDS * text.matches('(').count()
            }
        }
    }

    /// Parses a match type of Mercure 1.x, which has no templates.
    pub(crate) fn from_match_type(name: &str) -> Option<Self> {
        match name {
            "exact" => Some(Self::Exact),
            "urlpattern" => Some(Self::UrlPattern),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum SelectorError {
    #[error("a selector has at most {TEXT_BYTES_MAX} bytes, and no control or format characters")]
    Text,
    #[error("the URI template is too complex")]
    Template,
    #[error("the URL pattern is invalid or too complex, or has lookaround, backreferences or Unicode classes: {0}")]
    UrlPattern(String),
}

/// A set of topics. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Selector {
    syntax: Syntax,
    text: Arc<str>,
    matcher: Arc<Matcher>,
}

#[derive(Debug)]
enum Matcher {
    Any,
    Exact,
    /// Templates that differ only in their prefix, as those of different users do, share the expression for the rest.
    Template {
        prefix: Box<str>,
        rest: Regexp,
    },
    UrlPattern {
        pattern: Box<UrlPattern<Regexp>>,
        base: Box<Url>,
    },
}

/// The literal text that all topics of a selector share. Selectors are indexed by it, to avoid trying every one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Literal<'a> {
    Exact(&'a str),
    Prefix(&'a str),
    PathPrefix(&'a str),
}

impl Selector {
    pub(crate) fn parse(syntax: Syntax, text: &str, hub: &HubUrl) -> Result<Self, SelectorError> {
        if !topic::is_valid(text) {
            return Err(SelectorError::Text);
        }
        let matcher = match syntax {
            _ if text == "*" => Matcher::Any,
            Syntax::Exact => Matcher::Exact,
            Syntax::Template => Matcher::template(text)?,
            Syntax::UrlPattern => {
                Matcher::url_pattern(text, &hub.base).map_err(|error| SelectorError::UrlPattern(error.to_string()))?
            }
        };
        Ok(Self { syntax, text: text.into(), matcher: Arc::new(matcher) })
    }

    pub(crate) fn matches(&self, topic: &Topic<'_>) -> bool {
        let text = topic.as_str();
        match &*self.matcher {
            Matcher::Any => true,
            Matcher::Exact => text == self.as_str(),
            Matcher::Template { prefix, rest } => {
                text == self.as_str() || text.strip_prefix(&**prefix).is_some_and(|text| rest.is_match(text))
            }
            Matcher::UrlPattern { pattern, base } => {
                topic.path().is_some_and(|path| path.starts_with(path_prefix(pattern)))
                    && topic.urls(base).any(|url| pattern.test(UrlPatternMatchInput::Url(url)).unwrap_or(false))
            }
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(super) fn syntax(&self) -> Syntax {
        self.syntax
    }

    pub(super) fn literal(&self) -> Literal<'_> {
        match &*self.matcher {
            Matcher::Any => Literal::Prefix(""),
            Matcher::Exact => Literal::Exact(&self.text),
            Matcher::Template { prefix, .. } => Literal::Prefix(prefix),
            Matcher::UrlPattern { pattern, .. } => Literal::PathPrefix(path_prefix(pattern)),
        }
    }

    /// The comparison key: all inputs that the selector was parsed from.
    pub(super) fn identity(&self) -> (Syntax, &str, Option<&Url>) {
        let base = if let Matcher::UrlPattern { base, .. } = &*self.matcher { Some(&**base) } else { None };
        (self.syntax, &self.text, base)
    }
}

impl Matcher {
    fn template(text: &str) -> Result<Self, SelectorError> {
        let Some((prefix, rest)) = text.find(['{', '}']).map(|at| text.split_at(at)) else { return Ok(Self::Exact) };
        let Some(source) = template::to_regexp(rest) else { return Ok(Self::Exact) };
        Ok(Self::Template { prefix: prefix.into(), rest: Regexp::new(&source).ok_or(SelectorError::Template)? })
    }

    fn url_pattern(text: &str, base: &Url) -> Result<Self, urlpattern::Error> {
        let parts = UrlPatternInit::parse_constructor_string::<Regexp>(text, Some(base.clone()))?;
        let pattern = UrlPattern::parse(parts, UrlPatternOptions::default())?;
        Ok(Self::UrlPattern { pattern: Box::new(pattern), base: Box::new(base.clone()) })
    }
}

/// The path of a pattern up to its first group. A slash before it belongs to the group, which may be optional.
fn path_prefix(pattern: &UrlPattern<Regexp>) -> &str {
    let literal = pattern.pathname().split([':', '*', '(', '{', '\\']).next().unwrap_or_default();
    literal.strip_suffix('/').unwrap_or(literal)
}

impl Ord for Selector {
    fn cmp(&self, other: &Self) -> Ordering {
        self.identity().cmp(&other.identity())
    }
}

impl PartialOrd for Selector {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Selector {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for Selector {}
