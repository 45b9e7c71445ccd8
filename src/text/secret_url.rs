//! URLs that may hold a secret.

use std::fmt;

use url::Url;

use super::HIDDEN;

/// A URL, or a text that was meant to be one. `Debug` and `Display` leave out its user, password, query and fragment.
#[derive(Clone, PartialEq, Eq, PartialOrd)]
pub(crate) struct SecretUrl<T = Url>(T);

impl<T> SecretUrl<T> {
    pub(crate) fn new(url: T) -> Self {
        Self(url)
    }

    /// Returns the complete URL, for making requests. Never print it.
    pub(crate) fn expose(&self) -> &T {
        &self.0
    }
}

impl<T: AsRef<str>> SecretUrl<T> {
    /// Hides everything but the scheme, for URLs whose host or path may also be secret.
    pub(crate) fn only_scheme(&self) -> String {
        match self.0.as_ref().split_once("://") {
            Some((scheme, _)) if scheme.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
                format!("{scheme}://{HIDDEN}")
            }
            _ => HIDDEN.to_owned(),
        }
    }
}

impl<T: AsRef<str>> fmt::Display for SecretUrl<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.as_ref();
        let (base, rest) = text.split_at(text.find(['?', '#']).unwrap_or(text.len()));

        // Show only the scheme if the URL may contain a password, which can have any character and so can't be cut out
        // reliably. The signs of a password are an `@`, or an invalid port: `user:password` without the `@` parses as
        // `host:port`.
        let has_bad_port = Url::parse(text) == Err(url::ParseError::InvalidPort);
        match rest.chars().next() {
            _ if text.contains('@') || has_bad_port => f.write_str(&self.only_scheme()),
            Some(separator) => write!(f, "{base}{separator}{HIDDEN}"),
            None => f.write_str(text),
        }
    }
}

impl<T: AsRef<str>> fmt::Debug for SecretUrl<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.to_string(), f)
    }
}
