//! The parameters for opening a stream.

use std::net::SocketAddr;
use std::time::Duration;

use super::{DeferredSessionCheck, KnownVersions, LatestRequest, PollRequest, StreamAuth};
use crate::broker::Encoding;
use crate::diagnosis::Allowed;
use crate::domain::{Cursor, Selection, Timestamp, TokenKey};
use crate::node::{CpuAccount, PresenceTargets, PresenceUser};

const GAP_TOPICS_MAX: u16 = 100;

/// The limit for detailed gaps. It exceeds the number of topics that a request can select by name.
const DETAILED_GAP_TOPICS_MAX: u16 = 500;

#[derive(Clone, Debug)]
pub(crate) struct StreamRequest {
    /// Topic names and patterns.
    pub(crate) selection: Selection,
    pub(crate) format: Encoding,
    pub(crate) start: Start,
    /// With [`Start::Now`]: the number of recent messages of each topic to send first.
    pub(crate) tail: Option<u64>,
    /// Set if the client wants only the latest value of each topic. Of the starts, only a cursor counts then.
    pub(crate) latest: Option<LatestRequest>,
    /// The user to mark as present in the topics that are selected by name.
    pub(crate) presence_user: Option<PresenceUser>,
    /// The topics and users whose presence the stream reports.
    pub(crate) presence_targets: PresenceTargets,
    /// The versions of the member lists that the client already has, so that it only needs the changes. The version in
    /// a poll's token takes precedence.
    pub(crate) known_versions: KnownVersions,
    /// How long the stream of a member lasts at most, so that their client has to show that it is still there.
    pub(crate) recheck_interval: Option<Duration>,
    /// The poll's parameters, if the stream is a long poll.
    pub(crate) poll: Option<PollRequest>,
    /// The stream ends after this many bytes of history in a row, plus up to a page. The client then resumes.
    pub(crate) history_bytes_max: u64,
    /// The most topics that one `repl.gap` names.
    pub(crate) gap_topics_max: u16,
    /// Whether a `repl.gap` also has the cursor of each topic's last missed message.
    pub(crate) has_detailed_gaps: bool,
    pub(crate) subscriber: Subscriber,
}

impl StreamRequest {
    /// A request for messages only, without presence, a history limit or a credential.
    pub(crate) fn new(selection: Selection, format: Encoding, start: Start) -> Self {
        Self {
            selection,
            format,
            start,
            tail: None,
            latest: None,
            presence_user: None,
            presence_targets: PresenceTargets::default(),
            known_versions: KnownVersions::Nothing,
            recheck_interval: None,
            poll: None,
            history_bytes_max: u64::MAX,
            gap_topics_max: GAP_TOPICS_MAX,
            has_detailed_gaps: false,
            subscriber: Subscriber::default(),
        }
    }

    /// Requests gaps from which a client can tell which of its subscriptions are affected.
    pub(crate) fn with_detailed_gaps(self) -> Self {
        Self { gap_topics_max: DETAILED_GAP_TOPICS_MAX, has_detailed_gaps: true, ..self }
    }
}

/// The client that reads a stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscriber {
    /// The credential that authorizes the stream, and its expiry. `None` if it may be read forever.
    pub(crate) auth: Option<StreamAuth>,
    /// The key that has signed the credential. The stream ends when it is removed.
    pub(crate) key: Option<TokenKey>,
    /// What the user's token allows them to read. `None` for a ticket, which doesn't reveal all permissions of its
    /// token.
    pub(crate) allowed: Option<Allowed>,
    pub(crate) address: Option<SocketAddr>,
    /// The client whose CPU budget is charged for searching the stream's history.
    pub(crate) cpu_account: CpuAccount,
    /// Set if the subscriber is served anonymously because the check of their session got no answer.
    pub(crate) deferred_session_check: Option<DeferredSessionCheck>,
    /// Whether the client may hold back the last bytes that it has received until more arrive.
    pub(crate) needs_early_heartbeats: bool,
}

/// Where a stream starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// Start with the next message.
    Now,
    /// Start with the oldest stored message.
    Earliest,
    /// Start after this cursor.
    Cursor(Cursor),
    /// Start with the first message published at this time or later.
    Since(Timestamp),
}
