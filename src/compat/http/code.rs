//! The released list of error codes, as an adapter to [`ErrorCode`].

use axum::http::StatusCode;

use crate::http::{ErrorCode, Problem};

/// Makes [`Code`] from the released codes, and from the released code that stands in for each newer one.
macro_rules! released_codes {
    ($($code:ident),*; $($newer:ident => $nearest:ident,)*) => {
        /// The stable name of a problem. Clients branch on it, so its text and its meaning never change. The list is
        /// closed: a problem that is newer has the nearest of these here, and its own `code` in the response.
        /// [`Self::condition`] describes each code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $($code,)*
        }

        impl Code {
            pub const ALL: &[Self] = &[$(Self::$code,)*];

            const fn current(self) -> ErrorCode {
                match self {
                    $(Self::$code => ErrorCode::$code,)*
                }
            }

            fn nearest(code: ErrorCode) -> Self {
                match code {
                    $(ErrorCode::$code => Self::$code,)*
                    $(ErrorCode::$newer => Self::$nearest,)*
                }
            }
        }
    };
}

released_codes! {
    MalformedJson, InvalidBody, IncompleteBody, InvalidTopicName, InvalidPattern, InvalidUser, InvalidCursor,
    InvalidKey, InvalidQuery, InvalidRequest, TlsRequired, Unauthenticated, InvalidToken, Forbidden, OriginNotAllowed,
    RouteNotFound, TopicNotFound, PolicyNotFound, NodeNotFound, MethodNotAllowed, BodyTimeout, TopicExists, TopicEnded,
    PresenceOff, NotUpgraded, LastVoter, QuorumAtRisk, VotersFull, NotCaughtUp, NotVoter, ForeignCursor, KeyForgotten,
    TooLarge, UrlTooLong, HeadTooLarge, UnsupportedMediaType, HostNotAllowed, KeyReused, PublishRate, CreationRate,
    TopicsFull, PoliciesFull, SubjectTicketsFull, Internal, NoLeader, NodeUnreachable, Busy, NotReady, TicketsFull,
    RevocationsFull, Stopping, OutcomeUnknown;

    StorageFull => TopicsFull,
    RevocationNotFound => RouteNotFound,
    PolicyDeclared => TopicExists,
    WriterSeqReused => TopicEnded,
    QuotaExceeded => TopicEnded,
}

impl Code {
    /// The code as clients see it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.current().as_str()
    }

    /// The status of the response.
    #[must_use]
    pub const fn status(self) -> StatusCode {
        self.current().status()
    }

    /// A human-readable summary, the same for every occurrence.
    #[must_use]
    pub const fn title(self) -> &'static str {
        self.current().title()
    }

    /// When the problem occurs.
    #[must_use]
    pub const fn condition(self) -> &'static str {
        self.current().condition()
    }

    /// What to do about the problem.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        self.current().advice()
    }

    /// The `WWW-Authenticate` header (RFC 6750, section 3).
    #[must_use]
    pub const fn challenge(self) -> Option<&'static str> {
        self.current().challenge()
    }

    /// After how many seconds a retry may help, at the earliest.
    #[must_use]
    pub fn retry_after_seconds(self) -> Option<u64> {
        self.current().retry_after_seconds()
    }

    #[deprecated(note = "renamed to `condition`")]
    #[must_use]
    pub const fn occasion(self) -> &'static str {
        self.condition()
    }
}

impl Problem {
    /// `detail`: a sentence that says what to do.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self::verbatim(code.current(), detail.into())
    }

    #[must_use]
    pub fn code(&self) -> Code {
        Code::nearest(self.error_code())
    }
}
