//! The files of the repository that a node serves: the console and the manual.
//!
//! A release build embeds the files. A debug build reads them from the source tree, so that editing one needs no
//! rebuild.

use std::collections::BTreeSet;
use std::{fs, io};

use parking_lot::Mutex;

use super::Problem;

/// A text file, made by [`asset!`]. It holds the text or, in a debug build, the path.
#[derive(Clone, Copy)]
pub(super) struct Asset(pub(super) &'static str);

/// An image file of the repository, which may be binary. It is created by [`picture!`].
#[derive(Clone, Copy)]
pub(super) struct Picture {
    /// The file's path from the root of the repository.
    pub(super) file: &'static str,
    /// The file's contents, which are empty in a debug build.
    pub(super) embedded: &'static [u8],
}

impl Asset {
    pub(super) fn read(self) -> Result<&'static str, Problem> {
        if !cfg!(debug_assertions) {
            return Ok(self.0);
        }
        str::from_utf8(read_source_file(self.0)?).map_err(|error| Problem::internal(&error))
    }
}

impl Picture {
    pub(super) fn read(self) -> Result<&'static [u8], Problem> {
        if !cfg!(debug_assertions) {
            return Ok(self.embedded);
        }
        read_source_file(&format!("{}/{}", env!("CARGO_MANIFEST_DIR"), self.file))
    }
}

/// Keeps each version of a file forever. Responses thus share it, as in a release build, and an unread one holds no copy.
fn read_source_file(path: &str) -> Result<&'static [u8], Problem> {
    static VERSIONS: Mutex<BTreeSet<&[u8]>> = Mutex::new(BTreeSet::new());

    let unreadable = |error| Problem::internal(&io::Error::other(format!("a debug build needs {path}: {error}")));
    let bytes = fs::read(path).map_err(unreadable)?;
    let mut versions = VERSIONS.lock();
    let version = versions.get(bytes.as_slice()).copied().unwrap_or_else(|| bytes.leak());
    versions.insert(version);
    Ok(version)
}

/// The [`Asset`] at a path from the root of the repository. The path may be given in parts.
macro_rules! asset {
    ($($path:literal),+) => {{
        #[cfg(debug_assertions)]
        let text_or_path = concat!(env!("CARGO_MANIFEST_DIR"), "/", $($path),+);
        #[cfg(not(debug_assertions))]
        let text_or_path = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", $($path),+));
        $crate::http::asset::Asset(text_or_path)
    }};
}
pub(super) use asset;

/// The [`Picture`] at a path from the root of the repository.
macro_rules! picture {
    ($file:literal) => {{
        #[cfg(debug_assertions)]
        let embedded = b"";
        #[cfg(not(debug_assertions))]
        let embedded = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/", $file));
        $crate::http::asset::Picture { file: $file, embedded }
    }};
}
pub(super) use picture;

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn reading_a_missing_asset_returns_an_error_instead_of_panicking() {
        assert_eq!(asset!("console/", "missing.js").read(), Err(Problem::failed()));
    }
}
