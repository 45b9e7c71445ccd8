//! Mercure topic selectors: the names and patterns with which subscribers and tokens refer to topics.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use url::Url;
use urlpattern::{UrlPattern, UrlPatternInit, UrlPatternMatchInput, UrlPatternOptions};

use super::regexp::Regexp;
use super::template::Template;
use super::topic::{self, TEXT_BYTES_MAX};
use super::{HubUrl, Topic, words};

/// How a selector is interpreted. In every syntax, `*` matches all topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Syntax {
    Exact,
    /// A URI template, which also matches its own text. An invalid template matches only its own text.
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

    /// An upper estimate of the memory that a selector takes, with its entries in the indexes.
    pub(crate) fn memory_bytes(self, text: &str) -> usize {
        let compiled = match self {
            Self::Template if text.contains('{') => 384 + 64 * self.wildcards(text),
            Self::Exact | Self::Template => 0,
            Self::UrlPattern => 12 * 1024 + 256 * text.len() + 4 * 1024 * self.wildcards(text),
        };
        512 + 2 * text.len() + compiled
    }

    /// Parses the name that Mercure 1.x gives to a syntax (its "match type"). That version has no URI templates.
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
    #[error("the URL pattern is invalid or too complex, or has lookaround, backreferences or Unicode classes: {0}")]
    UrlPattern(String),
}

/// A set of topics. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Selector {
    syntax: Syntax,
    text: Arc<str>,
    compiled: Arc<Compiled>,
}

#[derive(Debug)]
struct Compiled {
    matcher: Matcher,
    /// Words that occur in every topic that the selector matches.
    words: Box<[Box<str>]>,
    /// See [`Selector::weight`].
    weight: usize,
}

/// The maximum number of words by which a selector is indexed. The last words are kept, since distinctive ids tend to
/// come last.
const WORDS_MAX: usize = 8;

#[derive(Debug)]
enum Matcher {
    Any,
    Exact,
    Template(Template),
    UrlPattern { pattern: Box<UrlPattern<Regexp>>, base: Box<Url> },
}

/// Literal text that all topics of a selector share. Selectors are indexed by it, to avoid trying every one.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Literal<'a> {
    Exact(&'a str),
    Prefix(&'a str),
    PathPrefix(&'a str),
    Word(&'a str),
}

impl Selector {
    pub(crate) fn parse(syntax: Syntax, text: &str, hub: &HubUrl) -> Result<Self, SelectorError> {
        if !topic::is_valid(text) {
            return Err(SelectorError::Text);
        }

        let matcher = match syntax {
            _ if text == "*" => Matcher::Any,
            Syntax::Exact => Matcher::Exact,
            Syntax::Template => Template::parse(text).map_or(Matcher::Exact, Matcher::Template),
            Syntax::UrlPattern => {
                Matcher::url_pattern(text, &hub.base).map_err(|error| SelectorError::UrlPattern(error.to_string()))?
            }
        };

        let mut words = matcher.words();
        let words = words.drain(words.len().saturating_sub(WORDS_MAX)..).collect();
        Ok(Self {
            syntax,
            text: text.into(),
            compiled: Arc::new(Compiled { matcher, words, weight: syntax.wildcards(text) }),
        })
    }

    pub(crate) fn matches(&self, topic: &Topic<'_>) -> bool {
        let text = topic.as_str();
        match &self.compiled.matcher {
            Matcher::Any => true,
            Matcher::Exact => text == self.as_str(),
            // A template doesn't resolve `..`, but URL patterns do. Without this check, a token for `/a/{+rest}` could
            // publish `/a/../b` to the subscribers of `/b`.
            Matcher::Template(template) => {
                text == self.as_str() || (template.matches(text) && !topic.has_dot_segment())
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

    /// The cost of a match, as the approximate number of passes over the topic's text. Comparing literal text is not
    /// counted.
    pub(super) fn weight(&self) -> usize {
        self.compiled.weight
    }

    pub(super) fn syntax(&self) -> Syntax {
        self.syntax
    }

    /// Whether the selector can match a topic that starts with `path`.
    pub(super) fn may_match_below(&self, path: &str) -> bool {
        self.literals().all(|literal| match literal {
            Literal::Exact(text) => text.starts_with(path),
            Literal::Prefix(text) | Literal::PathPrefix(text) => text.starts_with(path) || path.starts_with(text),
            Literal::Word(_) => true,
        })
    }

    /// Returns the literals that every matching topic contains. There is always at least one.
    pub(super) fn literals(&self) -> impl Iterator<Item = Literal<'_>> {
        let start = match &self.compiled.matcher {
            Matcher::Any => Literal::Prefix(""),
            Matcher::Exact => Literal::Exact(&self.text),
            Matcher::Template(template) => Literal::Prefix(&template.prefix),
            Matcher::UrlPattern { pattern, .. } => Literal::PathPrefix(path_prefix(pattern)),
        };
        self.compiled.words.iter().rev().map(|word| Literal::Word(word)).chain([start])
    }

    /// The comparison key: all inputs that the selector was parsed from.
    pub(super) fn identity(&self) -> (Syntax, &str, Option<&Url>) {
        let base = if let Matcher::UrlPattern { base, .. } = &self.compiled.matcher { Some(&**base) } else { None };
        (self.syntax, &self.text, base)
    }
}

impl Matcher {
    /// Returns words that occur in every matching topic.
    fn words(&self) -> Vec<Box<str>> {
        match self {
            Self::Any | Self::Exact => Vec::new(),
            Self::Template(template) => words::required(&template.outline()),
            Self::UrlPattern { pattern, base } => {
                let components = [pattern.hostname(), pattern.pathname(), pattern.search(), pattern.hash()];
                let mut required = words::required(&components.map(words::outline_of_url_pattern).join("/"));
                // A relative topic matches as if it had the hub's host, so it needn't contain the words of that host.
                required.retain(|word| !words::of(base.host_str().unwrap_or_default()).any(|host| host == &**word));
                required
            }
        }
    }

    fn url_pattern(text: &str, base: &Url) -> Result<Self, urlpattern::Error> {
        let parts = UrlPatternInit::parse_constructor_string::<Regexp>(text, Some(base.clone()))?;
        let pattern = UrlPattern::parse(parts, UrlPatternOptions::default())?;
        Ok(Self::UrlPattern { pattern: Box::new(pattern), base: Box::new(base.clone()) })
    }
}

/// Returns the pattern's path up to its first variable part. A trailing slash is removed, because it may be optional
/// together with that part: `/a/:id?` matches `/a`.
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
