//! The file of contexts (named connection settings). Written atomically, and private since it may contain tokens.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::cli::escape::shell_word;
use crate::cli::exit::UsageError;
use crate::text;

/// All contexts, and the one in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::cli) struct Contexts {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<String>,
    #[serde(default)]
    pub(super) contexts: BTreeMap<String, Context>,
}

/// The servers of a cluster, and the token to send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(in crate::cli) struct Context {
    pub(in crate::cli) servers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::cli) token: Option<String>,
    /// A file with the token. It is read each time the context is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::cli) token_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::cli) ca_file: Option<PathBuf>,
}

/// Environment variables.
pub(in crate::cli) type Environment = BTreeMap<OsString, OsString>;

/// The path of the file: `repl/contexts.toml` in `XDG_CONFIG_HOME`, or in `~/.config`. `None` without a home directory.
pub(in crate::cli) fn path(environment: &Environment) -> Option<PathBuf> {
    // The XDG base directory specification says to ignore relative paths.
    let directory = |name: &str| environment.get(OsStr::new(name)).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(base.join("repl/contexts.toml"))
}

impl Contexts {
    /// Reads the file. If it doesn't exist, there are no contexts.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub(in crate::cli) fn read(path: &Path) -> anyhow::Result<Self> {
        let text = match text::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            text => text.with_context(|| format!("can't read the contexts in {}", path.display()))?,
        };

        // The parser's full error is not shown, because it quotes the line, which may contain a token.
        let damaged = |error: &toml::de::Error| {
            let at = error.span().map_or(0, |span| span.start);
            let line = text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
            let what = error.message().trim().replace('\n', ", ");
            UsageError::new(format!(
                "{}, line {line}: invalid context: {what}. Repair the file, or delete it and add the contexts again \
                 (repl context add)",
                path.display()
            ))
        };
        let contexts: Self = toml::from_str(&text).map_err(|error| damaged(&error))?;

        let holds_tokens = contexts.contexts.values().any(|context| context.token.is_some());
        if holds_tokens && fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 != 0) {
            // This program creates the file with mode 0600, but a file that was written by hand may be less private.
            let _ = writeln!(
                io::stderr(),
                "repl: other users can read the tokens in {0}: run chmod 600 {0}",
                path.display()
            );
        }
        Ok(contexts)
    }

    /// Changes the file atomically.
    ///
    /// # Errors
    /// The file can't be read or written, or `change` fails. The file then stays as it was.
    pub(super) fn change<T>(path: &Path, change: impl FnOnce(&mut Self) -> anyhow::Result<T>) -> anyhow::Result<T> {
        // Resolve a symbolic link, as into a dotfiles repository, so that its target is replaced and the link stays.
        let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let write_failed = || format!("can't write {}", path.display());
        let _locked = lock(path).with_context(write_failed)?;
        let mut contexts = Self::read(path)?;
        let changed = change(&mut contexts)?;
        contexts.replace(path).with_context(write_failed)?;
        Ok(changed)
    }

    fn replace(&self, path: &Path) -> anyhow::Result<()> {
        let directory = directory(path)?;
        // `NamedTempFile` creates the file with mode 0600, so other users can never read the tokens.
        let mut file = NamedTempFile::new_in(directory)?;
        file.write_all(toml::to_string(self)?.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(directory)?.sync_all()?;
        Ok(())
    }

    pub(in crate::cli) fn get(&self, name: &str) -> Result<&Context, UsageError> {
        self.contexts.get(name).ok_or_else(|| {
            let word = shell_word(name);
            UsageError::new(if self.contexts.is_empty() {
                format!("there are no contexts yet: create {name:?} with `repl context add {word} --server URL`")
            } else {
                let known = self.contexts.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
                format!(
                    "there is no context {name:?}, only {known}: create it with `repl context add {word} --server URL`"
                )
            })
        })
    }

    /// The context in use.
    ///
    /// # Errors
    /// It was removed from the file by hand.
    pub(in crate::cli) fn current(&self) -> Result<Option<&Context>, UsageError> {
        self.current.as_deref().map(|name| self.get(name)).transpose()
    }
}

/// Locks the contexts until the result is dropped. The lock is on a separate file, because each change replaces the
/// contexts file, and a lock on the old file wouldn't cover the new one.
fn lock(path: &Path) -> anyhow::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory(path)?)?;
    let lock = File::create(path.with_extension("lock"))?;
    lock.lock()?;
    Ok(lock)
}

fn directory(path: &Path) -> anyhow::Result<&Path> {
    path.parent().context("the path has no directory")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contexts() -> Contexts {
        let context = Context {
            servers: vec!["http://a:1".to_owned(), "http://b:1".to_owned()],
            token: Some("secret".to_owned()),
            token_file: None,
            ca_file: Some("/etc/ca.pem".into()),
        };
        Contexts { current: Some("prod".to_owned()), contexts: BTreeMap::from([("prod".to_owned(), context)]) }
    }

    fn write(path: &Path) {
        Contexts::change(path, |stored| Ok(std::mem::replace(stored, contexts()))).expect("written");
    }

    #[test]
    fn the_contexts_file_round_trips_and_has_owner_only_permissions() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("repl/contexts.toml");
        assert_eq!(Contexts::read(&path).expect("none yet"), Contexts::default());
        write(&path);
        write(&path);
        assert_eq!(Contexts::read(&path).expect("read"), contexts());
        let mode = |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().expect("a directory"))), (0o600, 0o700));
        let left = fs::read_dir(path.parent().expect("a directory")).expect("read");
        assert_eq!(left.count(), 2, "with the lock");
    }

    #[test]
    fn writing_the_contexts_file_through_a_symlink_keeps_the_symlink() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (file, link) = (directory.path().join("kept.toml"), directory.path().join("contexts.toml"));
        fs::write(&file, "").expect("written");
        std::os::unix::fs::symlink(&file, &link).expect("linked");
        write(&link);
        assert_eq!(Contexts::read(&file).expect("read"), contexts());
        assert!(fs::symlink_metadata(&link).expect("it is there").is_symlink());
    }

    #[test]
    fn a_damaged_file_is_reported_with_its_line_but_not_its_tokens() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("contexts.toml");
        for (line, text) in [
            (2, "\n[contexts.a\nservers = []\ntoken = 'secret'"),
            (3, "[contexts.a]\nservers = []\ntocken = 'secret'"),
            (1, "[contexts.a]\ntoken = 'secret'"),
        ] {
            fs::write(&path, text).expect("written");
            let error = Contexts::read(&path).expect_err(text).to_string();
            assert!(error.contains(&format!("contexts.toml, line {line}: invalid context: ")), "{error}");
            assert!(!error.contains("secret") && error.contains("Repair the file"), "{error}");
        }
    }

    #[test]
    fn the_path_follows_the_xdg_specification() {
        let path = |variables: &[(&str, &str)]| {
            let environment = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
            path(&environment).map(|path| path.display().to_string())
        };
        assert_eq!(path(&[("XDG_CONFIG_HOME", "/x"), ("HOME", "/h")]).as_deref(), Some("/x/repl/contexts.toml"));
        assert_eq!(path(&[("XDG_CONFIG_HOME", ""), ("HOME", "/h")]).as_deref(), Some("/h/.config/repl/contexts.toml"));
        assert_eq!(path(&[("XDG_CONFIG_HOME", "x")]), None);
    }
}
