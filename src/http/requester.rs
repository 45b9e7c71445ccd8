//! The client that sends a request, and the limits that it counts against.

use std::fmt;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use super::access::Caller;
use super::limits::{Limit, RateLimitKey, Remote};
use super::request_kind::RequestKind;
use super::server::ConnectionAdmission;
use super::{App, ErrorCode, Problem, session};
use crate::auth::{Grants, Principal, Rights};
use crate::diagnosis::Allowed;
use crate::domain::{TokenIdentity, TopicName, lookup_hash};
use crate::node::stream::{MissingCheck, Subscriber};
use crate::node::write::WriteError;
use crate::node::{Payer, Stored};
use crate::state::log::Refusal;

/// A [`Caller`], the kind of its request, and where it connects from.
#[derive(Debug)]
pub(super) struct Requester {
    pub(super) caller: Caller,
    pub(super) kind: RequestKind,
    pub(super) is_service: bool,
    pub(super) remote: Option<Remote>,
    /// `None`: the request didn't come from the listener, or needs nothing from its connection.
    pub(super) connection: Option<ConnectionAdmission>,
    missing_check: Option<MissingCheck>,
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
        let remote = parts.extensions.get::<Remote>().copied();
        // A service has no place among the streams of its address either.
        let remote =
            remote.map(|remote| Remote { rate_limit_ip: remote.rate_limit_ip.filter(|_| !is_service), ..remote });
        let missing_check = session::missing_check(&caller, parts);
        Self {
            caller,
            kind: RequestKind::of(parts),
            is_service,
            remote,
            connection: parts.extensions.get().cloned(),
            missing_check,
        }
    }

    /// A Mercure client: it is limited by IP address, and has no access to any topic.
    pub(super) fn of_hub(parts: &Parts, grants: Option<&Grants>) -> Self {
        let nobody = Arc::new(Principal::anonymous(Rights::default()));
        Self::new(Caller::Anonymous(Arc::new(nobody.into())), grants.is_some_and(|grants| grants.is_service), parts)
    }

    /// The key for per-client limits. `None`: they don't apply.
    pub(super) fn limit_key(&self) -> Option<RateLimitKey> {
        let ip = self.remote.and_then(|remote| remote.rate_limit_ip);
        self.subject().cloned().map(RateLimitKey::Subject).or(ip.map(RateLimitKey::Ip)).filter(|_| !self.is_service)
    }

    pub(super) fn payer(&self) -> Payer {
        Payer(self.limit_key().map(lookup_hash))
    }

    pub(super) fn subscriber(&self) -> Subscriber {
        let address = self.remote.map(|remote| remote.address);
        let (auth, key) = (self.caller.stream_auth(), self.caller.key());
        Subscriber {
            auth,
            key,
            allowed: self.allowed(),
            address,
            payer: self.payer(),
            missing_check: self.missing_check,
        }
    }

    fn allowed(&self) -> Option<Allowed> {
        let Principal { bearer, rights, .. } = &*self.caller.credential()?.principal;
        (bearer.subject.is_some() && bearer.ticket.is_none()).then(|| Allowed::new(&rights.subscribe))
    }

    fn subject(&self) -> Option<&String> {
        let Caller::Authenticated(credential) = &self.caller else { return None };
        let TokenIdentity { subject, token: token_id, .. } = &credential.principal.bearer;
        subject.as_ref().or(token_id.as_ref())
    }
}

/// For operators. A subject is quoted and escaped, since users may choose it.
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
    pub(super) fn check_publish_rate(&self, requester: &Requester, messages: usize) -> Result<(), Problem> {
        if self.options.publish_rates.take(|| requester.limit_key(), messages) {
            return Ok(());
        }
        self.metrics.refused(Limit::PublishRate, requester);
        Err(Problem::of(
            ErrorCode::PublishRate,
            "This attempt has stored nothing, but an earlier one may have: send it again with the same keys. Publish more slowly: \
             this exceeds the limit for one user (`--max-publish-rate`), which counts each message of earlier batches, too. A \
             backend needs a token with `repl.service`.",
        )
        .retry_after(self.options.publish_rates.wait(requester.limit_key(), messages)))
    }

    /// Call it with the outcome of a batch that has passed [`Self::check_publish_rate`]. Messages that it certainly hasn't stored
    /// leave no debt, which their retry would have to wait for.
    pub(super) fn settle_publish_rate(
        &self,
        requester: &Requester,
        messages: usize,
        outcome: Result<&[Stored], &Problem>,
    ) {
        let unused = match outcome {
            Ok(stored) => stored.iter().filter(|stored| stored.repeated).count(),
            Err(problem) if matches!(problem.error_code(), ErrorCode::OutcomeUnknown | ErrorCode::Internal) => 0,
            Err(_) => messages,
        };
        if unused > 0 {
            self.options.publish_rates.forgive(requester.limit_key(), messages, unused);
        }
    }

    /// Whether the topic may be created now. One that exists, as far as this node knows, doesn't count.
    pub(super) fn check_topic_rate(&self, requester: &Requester, topic: &TopicName) -> Result<(), Problem> {
        if self.node.knows_topic(topic) { Ok(()) } else { self.check_creation_rate(requester) }
    }

    /// The limit on creating topics and stream tickets.
    pub(super) fn check_creation_rate(&self, requester: &Requester) -> Result<(), Problem> {
        if self.options.creation_rates.take(|| requester.limit_key(), 1) {
            return Ok(());
        }
        self.metrics.refused(Limit::CreationRate, requester);
        Err(Problem::of(
            ErrorCode::CreationRate,
            "Nothing was created. Create topics and tickets more slowly: the request exceeds the limit for one user \
             (`--max-creation-rate`). To exempt a backend, give it a token with `repl.service`.",
        )
        .retry_after(self.options.creation_rates.wait(requester.limit_key(), 1)))
    }

    /// Records a write that a limit of the cluster has refused.
    pub(super) fn record_quota(&self, requester: &Requester, error: &WriteError) {
        match error {
            WriteError::Refused(Refusal::TopicsFull) => self.metrics.refused(Limit::Topics, requester),
            WriteError::Refused(Refusal::SubjectTicketsFull) => {
                self.metrics.refused(Limit::TicketsPerSubject, requester);
            }
            _ => {}
        }
    }
}
