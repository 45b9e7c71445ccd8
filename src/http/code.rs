//! Error codes: the `code` field of a problem response (RFC 9457).

use axum::http::StatusCode;

/// Makes [`ErrorCode`] from a list: when the problem occurs, what to do then, its name in Rust, status, code and title.
macro_rules! catalogue {
    ($(
        #[doc = $condition:literal]
        #[doc = $advice:literal]
        $code:ident: $status:ident, $text:literal, $title:literal;
    )*) => {
        /// The stable name of a problem. Clients branch on it, so its text and its meaning never change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum ErrorCode {
            $(#[doc = $condition] $code,)*
        }

        impl ErrorCode {
            pub(crate) const ALL: &[Self] = &[$(Self::$code,)*];

            /// The code as clients see it.
            pub(crate) const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$code => $text,)*
                }
            }

            pub(crate) const fn status(self) -> StatusCode {
                match self {
                    $(Self::$code => StatusCode::$status,)*
                }
            }

            /// A human-readable summary, the same for every occurrence.
            pub(crate) const fn title(self) -> &'static str {
                match self {
                    $(Self::$code => $title,)*
                }
            }

            /// Describes when the error occurs, for the manual's list of error codes.
            #[allow(dead_code, reason = "the test that writes the manual includes this file")]
            pub(crate) const fn condition(self) -> &'static str {
                match self {
                    $(Self::$code => $condition,)*
                }
            }

            /// Describes what to do about the error, for the manual's list of error codes.
            #[allow(dead_code, reason = "the test that writes the manual includes this file")]
            pub(crate) const fn advice(self) -> &'static str {
                match self {
                    $(Self::$code => $advice,)*
                }
            }
        }
    };
}

catalogue! {
    /// The body is not JSON, or not UTF-8.
    /// Send JSON in UTF-8. `detail` says where the error is.
    MalformedJson: BAD_REQUEST, "malformed-json", "The body is not JSON";
    /// The body is JSON, but not of the form that the route expects.
    /// Compare the body with the route in `/openapi.json`. Unknown fields are rejected, too.
    InvalidBody: BAD_REQUEST, "invalid-body", "The body is not what the route expects";
    /// The request ended before its whole body had arrived.
    /// Send the whole body again. Nothing was done.
    IncompleteBody: BAD_REQUEST, "incomplete-body", "The body ended early";
    /// A topic name is invalid.
    /// Use a name of 1 to 255 bytes without control characters. It must not be `.`, `..` or `*`, and must not begin with `repl.` or `$`.
    InvalidTopicName: BAD_REQUEST, "invalid-topic-name", "Invalid topic name";
    /// A pattern is invalid.
    /// Colons divide a topic name into levels. Use `*` for one whole level (`orders:*`), and `**` only at the end, for all remaining levels (`orders:**`).
    InvalidPattern: BAD_REQUEST, "invalid-pattern", "Invalid pattern";
    /// A user id is invalid.
    /// A user id has 1 to 255 bytes and no control characters. In a path it is percent-encoded once.
    InvalidUser: BAD_REQUEST, "invalid-user", "Invalid user id";
    /// The cursor or start position of a stream or a history request is invalid.
    /// Send a message's `id` exactly as it was received. A stream also accepts `earliest`, `now`, a duration (`10m` means ten minutes ago) or an RFC 3339 time.
    InvalidCursor: BAD_REQUEST, "invalid-cursor", "Invalid cursor";
    /// An idempotency key is invalid, or was given twice.
    /// Send one key of 1 to 255 bytes, either in the `Idempotency-Key` header or as the message's `key`. A batch accepts only `key`.
    InvalidKey: BAD_REQUEST, "invalid-key", "Invalid idempotency key";
    /// A query parameter is unknown, missing, repeated or invalid.
    /// `parameter` and `detail` say which parameter it is, and what is wrong.
    InvalidQuery: BAD_REQUEST, "invalid-query", "Invalid query";
    /// The Mercure hub received an authorization scheme other than `Bearer`, or received its token cookie from a page of another origin.
    /// Send `Authorization: Bearer …`, or allow the page's origin with `--cors-origin`.
    InvalidRequest: BAD_REQUEST, "invalid-request", "The hub does not accept a token sent this way";
    /// A client without TLS connected to a port that requires it.
    /// Use `https` in the URL.
    TlsRequired: BAD_REQUEST, "tls-required", "The port requires TLS";
    /// The request needs a token, and has none.
    /// Send `Authorization: Bearer …`. The TypeScript client gets the token from its `token` option.
    Unauthenticated: UNAUTHORIZED, "unauthenticated", "A token is required";
    /// The token is forged, expired, not valid yet, for another audience, or revoked.
    /// Get a new token and try once more. `reason` names the cause for programs: `expired`, `revoked`, or another word such as `signature` or `audience`. To learn more, read `detail` or run `repl token verify`.
    InvalidToken: UNAUTHORIZED, "invalid-token", "Invalid token";
    /// The token is valid, but lacks the permission for this request.
    /// Get a token with this permission from your token issuer.
    Forbidden: FORBIDDEN, "forbidden", "The token does not allow this";
    /// The request was authenticated with a cookie, but came from a page whose origin isn't allowed.
    /// Allow the page's origin with `--cors-origin`, or send the token in `Authorization`.
    OriginNotAllowed: FORBIDDEN, "origin-not-allowed", "Pages of this origin may not use the cookie";
    /// The node has no authentication, so it serves only its own machine, and a proxy has forwarded the request from elsewhere, or it comes from a web page that isn't on localhost.
    /// Give the node a key for tokens. Or start it with `--insecure`, which lets everyone who reaches the proxy read, publish and delete.
    LocalOnly: FORBIDDEN, "local-only", "The node serves only its own machine";
    /// The API has no such path.
    /// Compare the path with `/openapi.json`. Names in a path are percent-encoded.
    RouteNotFound: NOT_FOUND, "route-not-found", "No such route";
    /// The topic doesn't exist, or the token grants no access to it.
    /// Create the topic with `POST /topics`. To create topics on the first publish, use a policy with `autoCreate`, or `--auto-create`.
    TopicNotFound: NOT_FOUND, "topic-not-found", "No such topic";
    /// There is no topic policy (defaults for new topics) for this pattern.
    /// Check the pattern against `/policies`, which lists all policies.
    PolicyNotFound: NOT_FOUND, "policy-not-found", "No such policy";
    /// No node of the cluster has this id.
    /// `/cluster` lists the nodes with their ids.
    NodeNotFound: NOT_FOUND, "node-not-found", "No such node";
    /// The path exists, but not with this method.
    /// Use one of the methods in the `Allow` header.
    MethodNotAllowed: METHOD_NOT_ALLOWED, "method-not-allowed", "The route does not have this method";
    /// The body didn't arrive in time.
    /// Retry the request. If it fails again, the network is too slow for a body of this size, so send smaller requests.
    BodyTimeout: REQUEST_TIMEOUT, "body-timeout", "The body took too long";
    /// A topic of this name already exists, and its settings differ from those in the request.
    /// The response's `existing` field shows the current settings. Use the topic as it is, or change its settings with `PATCH /topics/{topic}`.
    TopicExists: CONFLICT, "topic-exists", "The topic exists with other settings";
    /// The topic was closed by a final message (`"end": true`).
    /// Publish to another topic. To start over, delete the ended topic first.
    TopicEnded: CONFLICT, "topic-ended", "The topic has ended";
    /// Presence is turned off for the topic.
    /// Turn it on: `PATCH /topics/{topic}` with `{"presence": true}`.
    PresenceOff: CONFLICT, "presence-off", "The topic has no presence";
    /// The request uses a feature whose data format hasn't begun in the cluster.
    /// Upgrade, start or remove the nodes that `nodes` lists. The cluster then moves to the newest data format by itself.
    NotUpgraded: CONFLICT, "not-upgraded", "Not all nodes run this version";
    /// You tried to remove the cluster's only voter (a node that takes part in leader elections).
    /// Add another node first, then remove this one.
    LastVoter: CONFLICT, "last-voter", "The node is the only voter";
    /// You tried to remove a node, but too few of the remaining voters are reachable to form a majority, so writes would stop.
    /// Restart the unreachable voters. If they are permanently lost, remove them first.
    QuorumAtRisk: CONFLICT, "quorum-at-risk", "The cluster would lose its majority";
    /// You tried to promote a node to voter, but the cluster already has the maximum number of voters.
    /// Keep the node as a learner (a non-voting node), or remove a voter first.
    VotersFull: CONFLICT, "voters-full", "There are too many voters";
    /// You tried to promote a node or transfer leadership to it, but the node is unreachable or lags behind the leader.
    /// Wait until that node's `lag` in `/cluster` is 0, and try again.
    NotCaughtUp: CONFLICT, "not-caught-up", "The node has not caught up";
    /// You tried to transfer leadership to a learner (a non-voting node), or to promote an `--ephemeral` node.
    /// Promote the learner first (`repl cluster promote`), or choose a voter. An ephemeral node can't be promoted.
    NotVoter: CONFLICT, "not-voter", "The node is not a voter";
    /// The cursor is from another cluster, from before a restore or `repl recover`, or from messages that a restored volume has lost.
    /// Discard the cursor, and read the history without it.
    ForeignCursor: GONE, "foreign-cursor", "The cursor is from another cluster, or from before a recovery";
    /// The message was first sent so long ago (`ageMs`) that its idempotency key may have expired.
    /// Check whether the topic has the message before you resend it with a new key. `--key-max-age`, `--key-max-count` and `--key-max-total` determine how long keys are remembered.
    KeyForgotten: GONE, "key-forgotten", "The idempotency key may have expired";
    /// The body, or a message in it, is too large.
    /// Stay within the limit in the response's `maxBytes` or `maxLines` field. A message is limited by `--message-bytes-max` and by its topic's retention limit in bytes.
    TooLarge: PAYLOAD_TOO_LARGE, "too-large", "Too large";
    /// The URL is too long: URL and headers together are limited to 64 KiB.
    /// To subscribe to many topics, use a pattern (`match=room:*`), or split the topics over several streams.
    UrlTooLong: URI_TOO_LONG, "url-too-long", "The URL is too long";
    /// The headers are too large: a request may have at most 100 headers, and its URL and headers together are limited to 64 KiB.
    /// Send fewer or smaller headers. The cause is often cookies of other applications on the same host.
    HeadTooLarge: REQUEST_HEADER_FIELDS_TOO_LARGE, "head-too-large", "The headers are too large";
    /// The route doesn't accept this media type or encoding.
    /// Send the `Content-Type` that `detail` names, and no `Content-Encoding`.
    UnsupportedMediaType: UNSUPPORTED_MEDIA_TYPE, "unsupported-media-type", "Unsupported media type";
    /// The node listens only on loopback, and the `Host` header doesn't name this machine. The Mercure hub also returns this error for an invalid `Host`.
    /// Connect to `localhost`, `127.0.0.1`, `[::1]` or the host in `--advertise`. A proxy in front of the node must also send one of these names in the `Host` header.
    HostNotAllowed: MISDIRECTED_REQUEST, "host-not-allowed", "The host is not served here";
    /// The idempotency key was used for another message.
    /// Use a new key for a new message. A retry has to send exactly the same message.
    KeyReused: UNPROCESSABLE_ENTITY, "key-reused", "The idempotency key was used for another message";
    /// The client publishes faster than `--max-publish-rate` allows.
    /// Slow down, and send the message again with the same idempotency key after `Retry-After`.
    PublishRate: TOO_MANY_REQUESTS, "publish-rate", "Publishing too fast";
    /// The client creates topics or stream tickets (short-lived URL credentials) faster than `--max-creation-rate` allows.
    /// Slow down, and try again after `Retry-After`.
    CreationRate: TOO_MANY_REQUESTS, "creation-rate", "Creating too fast";
    /// The cluster has reached its limit of topics. For users and guests, that is nine tenths of `--max-topics`.
    /// Delete topics that are no longer needed, or raise `--max-topics`.
    TopicsFull: TOO_MANY_REQUESTS, "topics-full", "There are too many topics";
    /// The cluster has reached its limit of policies.
    /// Use patterns that match more topics, and delete policies that are no longer needed.
    PoliciesFull: TOO_MANY_REQUESTS, "policies-full", "There are too many policies";
    /// The user (the token's `sub`) has reached the limit of stream tickets, `--max-tickets-per-subject`.
    /// Reuse existing tickets: each can open any number of streams until it expires.
    SubjectTicketsFull: TOO_MANY_REQUESTS, "subject-tickets-full", "The subject has too many tickets";
    /// An internal server error.
    /// Check the node's log, and please report the error. Retry a write only with an `Idempotency-Key`.
    Internal: INTERNAL_SERVER_ERROR, "internal", "Internal error";
    /// The cluster has no leader at the moment.
    /// Nothing was written. Retry: a leader is elected within seconds if a majority of the voters is up.
    NoLeader: SERVICE_UNAVAILABLE, "no-leader", "The cluster has no leader";
    /// The node that has to perform the operation is unreachable.
    /// Check that the node is running, and try again. If it is gone for good, remove it.
    NodeUnreachable: SERVICE_UNAVAILABLE, "node-unreachable", "The node is unreachable";
    /// Another change to the cluster's membership, such as adding, promoting or removing a node, is in progress.
    /// Wait until `/cluster` shows that the change is complete, and try again.
    Busy: SERVICE_UNAVAILABLE, "busy", "The cluster is being changed";
    /// The node can't serve requests at the moment, for example because it is starting, has no contact with a leader, or is still fetching the key to verify the token.
    /// Retry later, or use another node. `detail` gives the reason. If too few voters respond, `missing` lists the voters that you need to restart, and `voters` is the total number of voters.
    NotReady: SERVICE_UNAVAILABLE, "not-ready", "The node is not ready";
    /// The cluster has reached its limit of stream tickets (short-lived URL credentials).
    /// Retry after some tickets have expired, or raise `--max-tickets`.
    TicketsFull: SERVICE_UNAVAILABLE, "tickets-full", "There are too many tickets";
    /// The cluster has reached its limit of revocations.
    /// Each revocation is kept for `--token-life-max` plus one minute, so lower that setting, or raise `--max-revocations`. If you must revoke a token now, lift (delete) a revocation whose tokens have expired, or replace the key that the tokens are signed with.
    RevocationsFull: SERVICE_UNAVAILABLE, "revocations-full", "There are too many revocations";
    /// The node is stopping.
    /// Nothing was written. Use another node.
    Stopping: SERVICE_UNAVAILABLE, "stopping", "The node is stopping";
    /// The write may or may not have been stored: a node failed while the write was in progress, or `--publish-timeout` has passed.
    /// Retry with the same `Idempotency-Key`. If the request had no key, first check whether the write was applied.
    OutcomeUnknown: GATEWAY_TIMEOUT, "outcome-unknown", "The outcome of the write is unknown";
    /// The disks of most voters are nearly full (the response lists these voters in `nodes`), or the total size of all topics has reached `--max-total-bytes` (the response gives the limit in `maxBytes`). Users and guests get this error somewhat earlier, without those fields.
    /// Nothing was written. Delete topics, lower their retention, or add storage capacity. Publishes then work again.
    StorageFull: INSUFFICIENT_STORAGE, "storage-full", "There is no room for more messages";
    /// The subject or token was never revoked, or its revocation has expired or was lifted.
    /// `GET /revocations` lists the active revocations.
    RevocationNotFound: NOT_FOUND, "revocation-not-found", "There is no such revocation";
    /// The policy is defined in the node's configuration (`--policies`), so the API can't change or delete it.
    /// Change `policies` in the settings of all nodes, and restart them.
    PolicyDeclared: CONFLICT, "policy-declared", "The policy is declared";
    /// The topic has already accepted this `writerSeq` or a higher one, usually from a competing publisher. A retry doesn't get this error as long as the topic remembers its idempotency key.
    /// Stop publishing, so that the messages of two publishers don't get mixed. If you do want to append to the topic's existing messages, publish without `writerSeq`.
    WriterSeqReused: CONFLICT, "writer-seq-reused", "Another writer has come this far";
    // `QuotaExceeded` uses the status 409. Released clients would wait for hours after a 429, and would fetch a new
    // token after a 403.
    /// The user has stored as many bytes, or created as many topics, as the node allows per day.
    /// Tell the user, and try again at the time in the response's `retryAt` field. The `setting` field names the quota. To exempt a backend, give it a token with the `repl.service` claim.
    QuotaExceeded: CONFLICT, "quota-exceeded", "The user's quota is used up";
}

impl ErrorCode {
    /// The `WWW-Authenticate` header (RFC 6750, section 3).
    pub(crate) const fn challenge(self) -> Option<&'static str> {
        match self {
            Self::Unauthenticated => Some("Bearer realm=\"repl\""),
            Self::InvalidToken => Some("Bearer realm=\"repl\", error=\"invalid_token\""),
            Self::InvalidRequest => Some("Bearer realm=\"repl\", error=\"invalid_request\""),
            Self::Forbidden => Some("Bearer realm=\"repl\", error=\"insufficient_scope\""),
            _ => None,
        }
    }

    /// The minimum value of the `Retry-After` header, if a retry may help. An election takes a second or two, while a
    /// full cluster has room again only after something is deleted or expires.
    pub(crate) fn retry_after_seconds(self) -> Option<u64> {
        if matches!(self, Self::TopicsFull | Self::PoliciesFull | Self::SubjectTicketsFull | Self::StorageFull) {
            return Some(60);
        }
        match self.status() {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => Some(1),
            _ => None,
        }
    }
}
