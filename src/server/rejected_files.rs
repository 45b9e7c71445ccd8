//! The files that a running node has read again, and couldn't use. The node keeps serving, but couldn't start with them.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::domain::NodeId;
use crate::health::Finding;
use crate::text::with_causes;

/// How long files must stay unusable before they are reported. A renewal may write a certificate and its key up to 20 s
/// apart, and they don't match in between.
const RENEWAL_ALLOWANCE: Duration = Duration::from_secs(22);

/// Files that are loaded together, or not at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileGroup {
    ClientCertificate,
    PeerCertificate,
    /// The keys of one token verifier. The API has one, and the Mercure hub has two.
    TokenKeys(usize),
    Outbox,
    Webhook,
}

/// The groups whose last read has failed. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct RejectedFiles(Arc<Mutex<BTreeMap<FileGroup, Rejection>>>);

#[derive(Debug)]
struct Rejection {
    first_read: Instant,
    last_read: Instant,
    cause: String,
}

impl RejectedFiles {
    /// Records the outcome of reading a group. The error must name the file.
    pub(super) fn record(&self, group: FileGroup, error: Option<impl Error>) {
        let mut rejections = self.0.lock();
        let earlier = rejections.remove(&group);
        let Some(error) = error else { return };

        let last_read = Instant::now();
        let first_read = earlier.map_or(last_read, |earlier| earlier.first_read);
        rejections.insert(group, Rejection { first_read, last_read, cause: with_causes(&error) });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Returns one finding for all groups that have stayed unusable for longer than a renewal takes.
    pub(super) fn finding(&self, node: NodeId) -> Option<Finding> {
        let rejections = self.0.lock();
        let is_lasting = |rejection: &Rejection| rejection.last_read - rejection.first_read >= RENEWAL_ALLOWANCE;
        let lasting: Vec<_> = rejections.iter().filter(|(_, rejection)| is_lasting(rejection)).collect();

        let (first_group, _) = lasting.first()?;
        let causes: Vec<_> = lasting.iter().map(|(_, rejection)| rejection.cause.as_str()).collect();
        Some(Finding::file_rejected(node, first_group.consequence(), causes.join("; ")))
    }
}

impl FileGroup {
    /// What the node does while it can't use these files.
    fn consequence(self) -> &'static str {
        match self {
            Self::ClientCertificate | Self::PeerCertificate | Self::TokenKeys(_) => "The old contents still apply",
            Self::Outbox | Self::Webhook => "The node needs it whenever it leads",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use tokio::time::advance;

    use super::*;

    const NODE: NodeId = NodeId::new(1);

    /// Records an error now, and after each of these seconds.
    async fn reject_for(files: &RejectedFiles, group: FileGroup, seconds: u64, cause: &str) {
        files.record(group, Some(io::Error::other(cause)));
        for _ in 0..seconds {
            advance(Duration::from_secs(1)).await;
            files.record(group, Some(io::Error::other(cause)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn files_that_are_invalid_for_twenty_seconds_are_not_reported_even_if_the_next_read_is_late() {
        let files = RejectedFiles::default();
        for _ in 0..2 {
            reject_for(&files, FileGroup::ClientCertificate, 20, "the key doesn't match").await;
            advance(Duration::from_secs(60)).await;
            assert_eq!(files.finding(NODE), None);
            files.record(FileGroup::ClientCertificate, None::<io::Error>);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_finding_lists_all_files_that_stay_invalid_until_they_are_fixed() {
        let files = RejectedFiles::default();
        let cause = || files.finding(NODE).and_then(|finding| finding.cause);
        reject_for(&files, FileGroup::TokenKeys(0), 30, "a.json is invalid").await;
        reject_for(&files, FileGroup::TokenKeys(1), 30, "b.json is empty").await;
        reject_for(&files, FileGroup::Webhook, 1, "secret is missing").await;
        assert_eq!(cause().as_deref(), Some("a.json is invalid; b.json is empty"));

        files.record(FileGroup::TokenKeys(0), None::<io::Error>);
        assert_eq!(cause().as_deref(), Some("b.json is empty"));
        files.record(FileGroup::TokenKeys(1), None::<io::Error>);
        assert_eq!(cause(), None);
    }
}
