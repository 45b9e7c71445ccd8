//! The regular expressions behind URL patterns.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use regex::bytes::{Regex, RegexBuilder};
use urlpattern::RegexSyntax;

/// Size limit of a compiled expression. Matching time is proportional to it. Enough for dozens of wildcards.
const COMPILED_BYTES_MAX: usize = 32 * 1024;

/// Size limit of the DFA cache, per expression and thread.
const CACHE_BYTES_MAX: usize = 32 * 1024;

/// The compiled expressions in use, keyed by their source text. A URL pattern needs one for each of a URL's eight
/// components, and most of them are the same for all subscribers.
static IN_USE: Mutex<BTreeMap<Box<str>, Weak<Compiled>>> = Mutex::new(BTreeMap::new());

/// A regular expression that is compiled once and shared by all topic selectors that use it. It never backtracks.
/// Classes such as `\d` are ASCII, as in JavaScript.
#[derive(Debug)]
pub(super) struct Regexp(Arc<Compiled>);

#[derive(Debug)]
struct Compiled(Regex);

impl Regexp {
    /// `None` if the source is invalid, or exceeds the compiled size limit.
    pub(super) fn new(source: &str) -> Option<Self> {
        let known = IN_USE.lock().get(source).and_then(Weak::upgrade);
        known.or_else(|| compile(source)).map(Self)
    }

    pub(super) fn is_match(&self, text: &str) -> bool {
        self.0.0.is_match(text.as_bytes())
    }
}

fn compile(source: &str) -> Option<Arc<Compiled>> {
    let mut builder = RegexBuilder::new(source);
    builder.unicode(false).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(CACHE_BYTES_MAX);
    let compiled = Arc::new(Compiled(builder.build().ok()?));
    IN_USE.lock().insert(source.into(), Arc::downgrade(&compiled));
    Some(compiled)
}

impl Drop for Compiled {
    fn drop(&mut self) {
        let mut in_use = IN_USE.lock();
        // Remove the entry only if it is unused: another thread may have compiled the same source again, and replaced
        // it.
        if in_use.get(self.0.as_str()).is_some_and(|known| known.strong_count() == 0) {
            in_use.remove(self.0.as_str());
        }
    }
}

impl urlpattern::regexp::RegExp for Regexp {
    fn syntax() -> RegexSyntax {
        RegexSyntax::Rust
    }

    fn parse(source: &str, _flags: &str, _force_eval: bool) -> Result<Self, ()> {
        Self::new(source).ok_or(())
    }

    /// Returns no capture groups: callers only need to know whether it matches.
    fn matches<'a>(&self, text: &'a str) -> Option<Vec<Option<&'a str>>> {
        self.is_match(text).then(Vec::new)
    }

    fn pattern_string(&self) -> &str {
        self.0.0.as_str()
    }
}
