//! The client that sends a request, and the limits that it counts against.

use std::fmt;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::response::Redirect;

use super::access::Caller;
use super::limits::{Limit, RateLimitKey, Remote};
use super::request_kind::RequestKind;
use super::server::ConnectionAdmission;
use super::{App, ErrorCode, Problem, session, webkit};
use crate::auth::{Credential, Grants, Rights};
use crate::diagnosis::Allowed;
use crate::domain::{TokenIdentity, TopicName, lookup_hash};
use crate::node::stream::{DeferredSessionCheck, Subscriber};
use crate::node::{CpuAccount, HandoverAddress, WriteError};
use crate::state::Refusal;

/// A [`Caller`], the kind of its request, and where it connects from.
#[derive(Debug)]
pub(super) struct Requester {
    pub(super) caller: Caller,
    pub(super) kind: RequestKind,
    pub(super) is_service: bool,
    pub(super) remote: Option<Remote>,
    /// The handle to the connection's admission permits. It is `None` if the request didn't come from the listener, or
    /// doesn't need them.
    pub(super) connection: Option<ConnectionAdmission>,
    /// Whether the response passes on cookies from the application's session check.
    pub(super) sets_cookies: bool,
    /// Where the next poll finds the result of that check.
    pub(super) handover: Option<HandoverAddress>,
    /// The response that sets those cookies in place of a stream.
    pub(super) cookie_redirect: Option<Redirect>,
    deferred_session_check: Option<DeferredSessionCheck>,
    needs_early_heartbeats: bool,
}

impl FromRequestParts<Arc<App>> for Requester {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(parts, app).await?;
        let is_service = matches!(&caller, Caller::Authenticated(credential) if credential.is_service);
        Ok(Self::new(caller, is_service, parts))
    }
}

impl Requester {
    fn new(caller: Caller, is_service: bool, parts: &Parts) -> Self {
        let mut remote = parts.extensions.get::<Remote>().copied();
        // A service is also exempt from the limit on streams per address.
        if is_service && let Some(remote) = &mut remote {
            remote.rate_limit_ip = None;
        }

        let deferred_session_check = session::deferred_session_check(&caller, parts);
        let kind = RequestKind::of(parts);
        Self {
            caller,
            kind,
            is_service,
            remote,
            connection: parts.extensions.get().cloned(),
            sets_cookies: session::sets_cookies(parts),
            handover: session::poll_handover(parts),
            cookie_redirect: session::cookie_redirect(parts),
            deferred_session_check,
            needs_early_heartbeats: kind.is_stream() && webkit::may_be_webkit_fetch(&parts.headers),
        }
    }

    /// Creates the requester for a client of the Mercure hub. It has no access to ordinary topics, and is limited by IP
    /// address unless it is a service.
    pub(super) fn for_mercure_client(parts: &Parts, grants: Option<&Grants>) -> Self {
        let nobody = Arc::new(Credential::anonymous(Rights::default()));
        Self::new(Caller::Anonymous(nobody), grants.is_some_and(|grants| grants.is_service), parts)
    }

    /// The key for per-client limits, or `None` if they don't apply.
    pub(super) fn limit_key(&self) -> Option<RateLimitKey> {
        if self.is_service {
            return None;
        }
        let ip = self.remote.and_then(|remote| remote.rate_limit_ip);
        self.subject().cloned().map(RateLimitKey::Subject).or(ip.map(RateLimitKey::Ip))
    }

    pub(super) fn cpu_account(&self) -> CpuAccount {
        CpuAccount(self.limit_key().map(lookup_hash))
    }

    pub(super) fn subscriber(&self) -> Subscriber {
        let address = self.remote.map(|remote| remote.address);
        let auth = self.caller.stream_auth();
        let key = self.caller.verification_key();
        Subscriber {
            auth,
            key,
            allowed: self.subscribe_permissions(),
            address,
            cpu_account: self.cpu_account(),
            deferred_session_check: self.deferred_session_check.clone(),
            needs_early_heartbeats: self.needs_early_heartbeats,
        }
    }

    fn subscribe_permissions(&self) -> Option<Allowed> {
        let Credential { identity, rights, .. } = self.caller.credential()?;
        (identity.subject.is_some() && identity.ticket.is_none()).then(|| Allowed::new(&rights.subscribe))
    }

    fn subject(&self) -> Option<&String> {
        let Caller::Authenticated(credential) = &self.caller else { return None };
        let TokenIdentity { subject, token: token_id, .. } = &credential.identity;
        subject.as_ref().or(token_id.as_ref())
    }
}

/// Describes the client for operators. A subject is quoted and escaped, since users may choose it.
impl fmt::Display for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.subject(), self.remote) {
            (Some(subject), Some(remote)) => write!(f, "{subject:?} at {remote}"),
            (Some(subject), None) => write!(f, "{subject:?}"),
            (None, Some(remote)) => write!(f, "{remote}"),
            (None, None) => f.write_str("a local client"),
        }
    }
}

impl App {
    pub(super) fn is_inbox(&self, topic: &TopicName) -> bool {
        self.node.topic_defaults().inboxes && topic.is_inbox()
    }

    /// Whether a publish that finds this topic missing counts against the caller's rate limit for creating topics.
    pub(super) fn counts_as_creation(&self, caller: &Caller, topic: &TopicName) -> bool {
        self.is_inbox(topic) && caller.credential().is_some_and(|one| one.relies_on_inboxes(topic))
            || self.node.creates_topic(topic)
    }

    /// Charges one topic to the requester's creation rate limit, unless the topic already exists on this node.
    pub(super) fn check_creation_rate_if_new(&self, requester: &Requester, topic: &TopicName) -> Result<(), Problem> {
        if self.node.knows_topic(topic) { Ok(()) } else { self.check_creation_rate(requester) }
    }

    /// Applies the rate limit on creating topics and stream tickets.
    pub(super) fn check_creation_rate(&self, requester: &Requester) -> Result<(), Problem> {
        if self.options.creation_rates.take(|| requester.limit_key(), 1) {
            return Ok(());
        }
        self.metrics.record_limit_refusal(Limit::CreationRate, requester);
        Err(Problem::new(
            ErrorCode::CreationRate,
            "Nothing was created. Create topics and tickets more slowly: the request exceeds the limit for one user \
             (`--max-creation-rate`). To exempt a backend, give it a token with `repl.service`.",
        )
        .retry_after(self.options.creation_rates.time_until_available(requester.limit_key(), 1)))
    }

    /// Records a write that a limit of the cluster has refused.
    pub(super) fn record_limit_refusal(&self, requester: &Requester, error: &WriteError) {
        match error {
            WriteError::Refused(Refusal::TopicsFull) => self.metrics.record_limit_refusal(Limit::Topics, requester),
            WriteError::Refused(Refusal::SubjectTicketsFull) => {
                self.metrics.record_limit_refusal(Limit::TicketsPerSubject, requester);
            }
            _ => {}
        }
    }
}
