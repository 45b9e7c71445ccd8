//! The secret that the nodes of a cluster share.

use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use rustix::process::{getegid, geteuid};
use thiserror::Error;
use tracing::warn;

use crate::text::{Input, Placeholders, PublicText};

/// The secret that nodes authenticate each other with. Never printed and never sent.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ClusterSecret(Vec<u8>);

/// Why a file can't be used as the cluster secret.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SecretError {
    #[error("can't read the cluster secret file {}", path.display())]
    Unreadable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Shorter than [`ClusterSecret::LEN_BYTES_MIN`]: it could be guessed.
    #[error(
        "the cluster secret in {} has {len_bytes} bytes, but at least {} are needed: create one with `openssl rand -hex 32`",
        path.display(),
        ClusterSecret::LEN_BYTES_MIN
    )]
    Short {
        path: PathBuf,
        /// The length of the secret without surrounding whitespace.
        len_bytes: usize,
    },
    /// Longer than [`ClusterSecret::LEN_BYTES_MAX`]: it must be the wrong file.
    #[error("{} is too long for a cluster secret: at most {} bytes", path.display(), ClusterSecret::LEN_BYTES_MAX)]
    Long { path: PathBuf },
}

impl ClusterSecret {
    /// The minimum length. Sixteen random bytes (128 bits) can't be guessed.
    pub(crate) const LEN_BYTES_MIN: usize = 16;

    /// The maximum length. A larger file is almost certainly the wrong file.
    pub(crate) const LEN_BYTES_MAX: usize = 4096;

    /// Reads a secret without surrounding whitespace, since editors add a line feed. If every user of the machine can read
    /// the file, logs a warning but uses it: it may be on a mount whose permissions can't be changed.
    ///
    /// # Errors
    /// The file can't be read, or its content is too short, too long, a public key or an unresolved reference to a
    /// vault.
    pub(super) fn read(input: &Input, placeholders: Placeholders) -> Result<Self, SecretError> {
        let unreadable = |source| SecretError::Unreadable { path: input.name(), source };
        let bytes = input.read().map_err(unreadable)?;
        let metadata = input.path().map(fs::metadata).transpose().map_err(unreadable)?;
        if bytes.len() > Self::LEN_BYTES_MAX {
            return Err(SecretError::Long { path: input.name() });
        }

        let secret = Self(bytes.trim_ascii().to_vec());
        if secret.0.len() < Self::LEN_BYTES_MIN {
            return Err(SecretError::Short { path: input.name(), len_bytes: secret.0.len() });
        }
        if let Some(public) = PublicText::refused(&secret.0, placeholders) {
            return Err(unreadable(public.into()));
        }

        if let Some(metadata) = metadata
            && is_exposed(metadata.mode())
        {
            let advice = permission_advice(metadata.uid(), metadata.gid());
            warn!(file = %input, "the cluster secret is readable by every user of this machine: {advice}");
        }
        Ok(secret)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret")
    }
}

/// Whether users other than the owner and the group may read or write a file of this mode.
fn is_exposed(mode: u32) -> bool {
    mode & 0o006 != 0
}

/// What to do about an exposed file with this owner and group. The advice must not lock this process out. In a
/// container, a mounted file usually belongs to a user of the host.
fn permission_advice(owner: u32, group: u32) -> String {
    let user = geteuid().as_raw();
    if owner == user || group == getegid().as_raw() {
        "run chmod o-rwx on the file".to_owned()
    } else {
        format!(
            "it belongs to user {owner} and this node runs as user {user}, so keep its mode until the node's user or group \
             owns it"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn read_file(path: &Path) -> Result<ClusterSecret, SecretError> {
        ClusterSecret::read(&Input::file(path), Placeholders::Allowed)
    }

    fn read(content: &[u8]) -> Result<ClusterSecret, SecretError> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("secret");
        fs::write(&path, content).expect("written");
        read_file(&path)
    }

    #[test]
    fn whitespace_around_a_secret_is_not_part_of_it() {
        assert_eq!(read(b" 0123456789abcdef\r\n").expect("a secret").as_bytes(), b"0123456789abcdef");
    }

    #[test]
    fn a_secret_that_could_be_guessed_is_refused() {
        assert!(matches!(read(b"0123456789abcde\n"), Err(SecretError::Short { len_bytes: 15, .. })));
        assert!(matches!(read(&[b' '; 100]), Err(SecretError::Short { len_bytes: 0, .. })));
    }

    #[test]
    fn an_oversized_or_unreadable_secret_file_is_refused() {
        assert!(matches!(read(&[b'a'; ClusterSecret::LEN_BYTES_MAX + 1]), Err(SecretError::Long { .. })));
        assert!(matches!(read_file(Path::new("/nowhere/secret")), Err(SecretError::Unreadable { .. })));
        assert!(matches!(read_file(Path::new("/")), Err(SecretError::Unreadable { .. })));
    }

    #[test]
    fn chmod_is_advised_only_if_this_process_can_still_read_the_file_afterwards() {
        let user = geteuid().as_raw();
        let group = getegid().as_raw();
        assert!(permission_advice(user, group + 1).contains("chmod"));
        assert!(permission_advice(user + 1, group).contains("chmod"));
        assert!(!permission_advice(user + 1, group + 1).contains("chmod"));
    }

    #[test]
    fn a_world_readable_or_world_writable_secret_file_counts_as_exposed() {
        assert!(is_exposed(0o644) && is_exposed(0o602));
        assert!(!is_exposed(0o600) && !is_exposed(0o640));
    }

    #[test]
    fn the_cluster_secret_is_redacted_in_debug_output() {
        assert_eq!(format!("{:?}", read(b"0123456789abcdef").expect("a secret")), "ClusterSecret");
    }
}
