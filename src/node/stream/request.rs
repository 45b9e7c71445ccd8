//! What a stream is opened with.

use std::net::SocketAddr;
use std::time::Duration;

use super::{KnownVersions, MissingCheck, PollRequest, StreamAuth};
use crate::broker::Encoding;
use crate::diagnosis::Allowed;
use crate::domain::{Cursor, Selection, Timestamp, TokenKey};
use crate::node::{Payer, PresenceTargets, PresenceUser};

const GAP_TOPICS_MAX: u8 = 100;

#[derive(Clone, Debug)]
pub(crate) struct StreamRequest {
    /// Topic names and patterns.
    pub(crate) selection: Selection,
    pub(crate) format: Encoding,
    pub(crate) start: Start,
    /// With [`Start::Now`]: the number of recent messages of each topic to send first.
    pub(crate) tail: Option<u64>,
    /// The user to mark as present in the topics that are selected by name.
    pub(crate) presence_user: Option<PresenceUser>,
    /// The topics and users whose presence the stream reports.
    pub(crate) presence_targets: PresenceTargets,
    /// The presence that the client already has. A poll's token takes precedence.
    pub(crate) known_versions: KnownVersions,
    /// What a proxy asks for in place of a longer `--presence-recheck`, or of none.
    pub(crate) recheck_interval: Option<Duration>,
    /// Set for long polling.
    pub(crate) poll: Option<PollRequest>,
    /// The stream ends after this many bytes of history in a row, plus up to a page. The client then resumes.
    pub(crate) history_bytes_max: u64,
    /// The most topics that one `repl.gap` names.
    pub(crate) gap_topics_max: u8,
    pub(crate) subscriber: Subscriber,
}

impl StreamRequest {
    /// For the messages alone, however many there are, and for the node's own use.
    pub(crate) fn new(selection: Selection, format: Encoding, start: Start) -> Self {
        Self {
            selection,
            format,
            start,
            tail: None,
            presence_user: None,
            presence_targets: PresenceTargets::default(),
            known_versions: KnownVersions::Nothing,
            recheck_interval: None,
            poll: None,
            history_bytes_max: u64::MAX,
            gap_topics_max: GAP_TOPICS_MAX,
            subscriber: Subscriber::default(),
        }
    }
}

/// Whose stream it is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscriber {
    /// The credential that authorizes the stream, and its expiry. `None` if it may be read forever.
    pub(crate) auth: Option<StreamAuth>,
    /// The key that has signed the credential. The stream ends when it is removed.
    pub(crate) key: Option<TokenKey>,
    /// What the user's token allows them to read. `None` for a ticket, which doesn't show that.
    pub(crate) allowed: Option<Allowed>,
    pub(crate) address: Option<SocketAddr>,
    /// Is charged for the stream's searches.
    pub(crate) payer: Payer,
    /// Set for a guest who may be signed in.
    pub(crate) missing_check: Option<MissingCheck>,
}

/// Where a stream starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the next message.
    Now,
    /// With the oldest message that is stored.
    Earliest,
    /// After this cursor.
    Cursor(Cursor),
    /// With the first message at this time or later.
    Since(Timestamp),
}
