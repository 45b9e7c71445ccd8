//! The files of the repository that a node serves: the console and the manual.
//!
//! A release build embeds them. A debug build reads them where it was compiled, so that editing one compiles nothing.

use std::borrow::Cow;
use std::{fs, io};

use super::Problem;

/// A text file, made by [`asset!`]. It holds the text or, in a debug build, the path.
#[derive(Clone, Copy)]
pub(super) struct Asset(pub(super) &'static str);

impl Asset {
    pub(super) fn read(self) -> Result<Cow<'static, str>, Problem> {
        if !cfg!(debug_assertions) {
            return Ok(Cow::Borrowed(self.0));
        }
        let unreadable = |error| io::Error::other(format!("a debug build needs {}: {error}", self.0));
        fs::read_to_string(self.0).map(Cow::Owned).map_err(|error| Problem::internal(&unreadable(error)))
    }
}

/// The [`Asset`] at a path from the root of the repository. The path may be given in parts.
macro_rules! asset {
    ($($path:literal),+) => {{
        #[cfg(debug_assertions)]
        let held = concat!(env!("CARGO_MANIFEST_DIR"), "/", $($path),+);
        #[cfg(not(debug_assertions))]
        let held = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", $($path),+));
        $crate::http::asset::Asset(held)
    }};
}
pub(super) use asset;

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_fails_only_its_request() {
        assert_eq!(asset!("console/", "missing.js").read(), Err(Problem::failed()));
    }
}
