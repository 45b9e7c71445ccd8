//! Where a secret, a key or a certificate comes from: a file, or an environment variable.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{HIDDEN, TextError};

/// A file, or a variable with what the file would hold. `Debug` and `Display` show only its [name](Self::name).
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Input(Place);

#[derive(Clone, PartialEq, Eq)]
enum Place {
    File { path: PathBuf, is_shown: bool },
    Variable { name: &'static str, content: Arc<str> },
}

impl Input {
    /// Does blocking I/O, to see whether the path may be shown.
    pub(crate) fn file(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self(Place::File { is_shown: is_file_name(&path), path })
    }

    /// Shows no path of a list if one is hidden: they may be the pieces of a secret with commas.
    pub(crate) fn files(paths: Vec<PathBuf>) -> Vec<Self> {
        let is_shown = paths.iter().all(|path| is_file_name(path));
        paths.into_iter().map(|path| Self(Place::File { path, is_shown })).collect()
    }

    pub(crate) fn variable(name: &'static str, content: &str) -> Self {
        Self(Place::Variable { name, content: content.into() })
    }

    /// `None` for a variable. Not for messages: it may be a secret that was given in place of a path.
    pub(crate) fn path(&self) -> Option<&Path> {
        match &self.0 {
            Place::File { path, .. } => Some(path),
            Place::Variable { .. } => None,
        }
    }

    /// What messages call it.
    pub(crate) fn name(&self) -> PathBuf {
        match &self.0 {
            Place::File { path, is_shown: true } => path.clone(),
            Place::File { is_shown: false, .. } => HIDDEN.into(),
            Place::Variable { name, .. } => name.into(),
        }
    }

    /// As [`super::read`].
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        match &self.0 {
            Place::File { path, is_shown: true } => super::read(path),
            Place::File { path, is_shown: false } => {
                super::read(path).map_err(|error| io::Error::new(error.kind(), TextError::NoFileName))
            }
            Place::Variable { content, .. } => Ok(content.as_bytes().to_vec()),
        }
    }

    /// As [`Self::read`], but nothing except whitespace is an error.
    pub(crate) fn read_non_empty(&self) -> io::Result<Vec<u8>> {
        let text = self.read()?;
        if text.trim_ascii().is_empty() { Err(TextError::Empty.into()) } else { Ok(text) }
    }

    /// As [`Self::read`], for UTF-8.
    pub(crate) fn read_to_string(&self) -> io::Result<String> {
        String::from_utf8(self.read()?).map_err(|_| TextError::Encoding.into())
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.name().display(), f)
    }
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Input").field(&self.name()).finish()
    }
}

/// Whether a path is clearly one, and not a secret in its place: it or one of its folders exists, or no secret looks like it.
pub(crate) fn is_file_name(path: &Path) -> bool {
    const EXTENSIONS: [&str; 7] = [".pem", ".key", ".crt", ".pub", ".json", ".jwks", ".txt"];
    // No setting takes a shorter secret.
    const SECRET_BYTES_MIN: usize = 16;

    let text = path.to_string_lossy();
    let has_only = |others: &str| text.chars().all(|letter| letter.is_ascii_lowercase() || others.contains(letter));
    // Base64 may begin with a slash, but has capitals.
    let is_anchored = text.starts_with(['/', '~']) || EXTENSIONS.iter().any(|extension| text.ends_with(extension));
    is_anchored && has_only("0123456789~/._-")
        || text.len() < SECRET_BYTES_MIN && has_only("/._-")
        || path.ancestors().any(|part| part.parent().is_some() && part.symlink_metadata().is_ok())
}
