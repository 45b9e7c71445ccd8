//! Mercure topics: any string, usually a URL, which may be relative to the URL of the Mercure hub.

use std::cell::OnceCell;
use std::sync::LazyLock;

use percent_encoding::percent_decode_str;
use regex::Regex;
use url::Url;

use super::{PATH, words};

/// Maximum length of a topic or a topic selector.
pub(super) const TEXT_BYTES_MAX: usize = 4096;

/// Matches Unicode control and format characters. They are forbidden in topics, since invisible characters let one
/// topic look like another.
static INVISIBLE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"[\p{Cc}\p{Cf}]").expect("a regular expression"));

/// A placeholder base URL for resolving relative topics. All hubs have the same path, so the resolved path doesn't
/// depend on the real host.
static ANY_HUB: LazyLock<HubUrl> = LazyLock::new(|| HubUrl::parse("http://hub.invalid").expect("a URL"));

/// Whether a topic or a selector may have this text.
pub(super) fn is_valid(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !INVISIBLE.is_match(text)
}

/// The URL at which clients reach the hub.
#[derive(Clone, Debug)]
pub(crate) struct HubUrl {
    text: String,
    /// Base URL for relative topics and patterns.
    pub(super) base: Url,
}

impl HubUrl {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let base = Url::parse(text).ok()?.join(PATH).ok()?;
        matches!(base.scheme(), "http" | "https").then(|| Self { text: text.to_owned(), base })
    }

    /// The URL without normalization: a token's audience must match it exactly.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether a request's `Host` header matches this URL's host and port.
    pub(crate) fn is_at(&self, host: &str) -> bool {
        self.origin().split_once("://").is_some_and(|(_, own)| own.eq_ignore_ascii_case(host))
    }

    pub(crate) fn origin(&self) -> String {
        self.base.origin().ascii_serialization()
    }
}

/// A topic that is being matched.
#[derive(Debug)]
pub(crate) struct Topic<'a> {
    text: &'a str,
    resolved: OnceCell<Option<Url>>,
}

impl<'a> Topic<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self { text, resolved: OnceCell::new() }
    }

    pub(crate) fn as_str(&self) -> &'a str {
        self.text
    }

    /// Returns the words of the topic's text, and the words of its resolved URL if that differs from the text.
    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        let url = self.resolved().map(Url::as_str).filter(|url| *url != self.text);
        words::of(self.text).chain(url.into_iter().flat_map(words::of))
    }

    /// Whether the topic's path has a `.` or `..` segment, even percent-encoded. Such a topic may resolve to a URL
    /// outside of the prefix that its text begins with.
    pub(super) fn has_dot_segment(&self) -> bool {
        let path = self.text.split(['?', '#']).next().unwrap_or_default();
        let is_dots =
            |segment| [&b"."[..], b".."].into_iter().any(|dots| percent_decode_str(segment).eq(dots.iter().copied()));
        path.split(['/', '\\']).any(is_dots)
    }

    /// The path of the topic's URL, or `None` if the topic is not a valid URL.
    pub(super) fn path(&self) -> Option<&str> {
        self.resolved().map(Url::path)
    }

    /// Returns the URLs to try a URL pattern against. An absolute topic has one. A relative topic is resolved against
    /// the hub's URL `base`, and also against the portless `ANY_HUB`, so that a pattern with a wildcard host and no
    /// port matches even if the hub has a port.
    pub(super) fn urls(&self, base: &Url) -> impl Iterator<Item = Url> {
        let is_relative = self.resolved().is_some_and(|url| url.host() == ANY_HUB.base.host());
        let url_at_hub = if is_relative { base.join(self.text).ok() } else { None };
        url_at_hub.into_iter().chain(self.resolved().cloned())
    }

    fn resolved(&self) -> Option<&Url> {
        self.resolved.get_or_init(|| ANY_HUB.base.join(self.text).ok()).as_ref()
    }

    /// Whether only the hub may publish to this topic, because it is at or below the hub's path, on any host.
    pub(super) fn is_reserved(&self) -> bool {
        let path = percent_decode_str(self.path().unwrap_or_default()).decode_utf8_lossy();
        path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}
