//! Where a secret, a key or a certificate comes from: a file, or an environment variable.

use std::fmt;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{HIDDEN, TextError};

/// A file, or an environment variable that holds a file's content. `Debug` and `Display` show only its
/// [name](Self::name).
#[derive(Clone, PartialEq, Eq)]
pub struct Input(Source);

#[derive(Clone, PartialEq, Eq)]
enum Source {
    File { path: PathBuf, is_shown: bool },
    Variable { name: &'static str, content: Arc<str> },
}

impl Input {
    /// Creates an input for a file. Does blocking I/O to decide whether the path is safe to show in messages.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self(Source::File { is_shown: is_file_name(&path), path })
    }

    /// Creates an input for each path. If one path looks like a secret, all are hidden in messages: the list may be a
    /// single secret that was split at its commas.
    pub(crate) fn files(paths: Vec<PathBuf>) -> Vec<Self> {
        let is_shown = paths.iter().all(|path| is_file_name(path));
        paths.into_iter().map(|path| Self(Source::File { path, is_shown })).collect()
    }

    pub(crate) fn variable(name: &'static str, content: &str) -> Self {
        Self(Source::Variable { name, content: content.into() })
    }

    /// Returns the file's path, or `None` for a variable. Never print it: the user may have passed a secret instead of
    /// a path.
    pub(crate) fn path(&self) -> Option<&Path> {
        match &self.0 {
            Source::File { path, .. } => Some(path),
            Source::Variable { .. } => None,
        }
    }

    /// Whether this is a pipe, such as a shell's `<(…)`, whose content can be read only once. Does blocking I/O.
    pub(crate) fn is_pipe(&self) -> bool {
        self.path().and_then(|path| path.metadata().ok()).is_some_and(|metadata| metadata.file_type().is_fifo())
    }

    /// Returns a name that is safe to print: the path, the variable's name, or `***`.
    pub(crate) fn name(&self) -> PathBuf {
        match &self.0 {
            Source::File { path, is_shown: true } => path.clone(),
            Source::File { is_shown: false, .. } => HIDDEN.into(),
            Source::Variable { name, .. } => name.into(),
        }
    }

    /// Returns the variable's content, or reads the file with [`super::read`].
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        match &self.0 {
            Source::File { path, is_shown: true } => super::read(path),
            Source::File { path, is_shown: false } => {
                super::read(path).map_err(|error| io::Error::new(error.kind(), TextError::NoFileName))
            }
            Source::Variable { content, .. } => Ok(content.as_bytes().to_vec()),
        }
    }

    /// Like [`Self::read`], but fails if the content is empty or only whitespace.
    pub(crate) fn read_non_empty(&self) -> io::Result<Vec<u8>> {
        let text = self.read()?;
        if text.trim_ascii().is_empty() { Err(TextError::Empty.into()) } else { Ok(text) }
    }

    /// Like [`Self::read`], but fails if the content is not UTF-8.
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

/// Whether `path` is clearly a path, and not a secret that was passed by mistake: either it doesn't look like a secret,
/// or it or one of its parent directories exists.
pub(crate) fn is_file_name(path: &Path) -> bool {
    const EXTENSIONS: [&str; 7] = [".pem", ".key", ".crt", ".pub", ".json", ".jwks", ".txt"];
    // The minimum length of a secret in any setting. Shorter text can't be a valid secret.
    const SECRET_BYTES_MIN: usize = 16;

    let text = path.to_string_lossy();
    let has_only = |others: &str| text.chars().all(|letter| letter.is_ascii_lowercase() || others.contains(letter));
    let has_path_syntax = text.starts_with(['/', '~']) || EXTENSIONS.iter().any(|extension| text.ends_with(extension));
    // Base64 may begin with a slash too, but contains capital letters.
    let looks_like_path = has_path_syntax && has_only("0123456789~/._-");
    let is_short_name = text.len() < SECRET_BYTES_MIN && has_only("/._-");
    if looks_like_path || is_short_name {
        return true;
    }

    // The root directory always exists, so it doesn't count.
    path.ancestors().any(|part| part.parent().is_some() && part.symlink_metadata().is_ok())
}
