//! The client that sends a request, and the limits that it counts against.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use super::access::{Caller, Rejection};
use super::limits::{RateLimitKey, Remote};
use super::server::StreamAdmission;
use super::{App, Code, Problem};
use crate::auth::{Principal, Rights};
use crate::domain::{TokenIdentity, TopicName};

/// A [`Caller`], and where it connects from.
#[derive(Debug)]
pub(super) struct Requester {
    pub(super) caller: Caller,
    remote: Option<Remote>,
    /// Decides whether its connection may carry SSE streams. `None`: the request didn't come from the listener.
    pub(super) streams: Option<StreamAdmission>,
}

impl FromRequestParts<Arc<App>> for Requester {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Rejection> {
        let caller = Caller::from_request_parts(parts, app).await?;
        Ok(Self::new(caller, parts))
    }
}

impl Requester {
    fn new(caller: Caller, parts: &Parts) -> Self {
        Self { caller, remote: parts.extensions.get().copied(), streams: parts.extensions.get().cloned() }
    }

    /// A Mercure client: it is limited by IP address, and has no access to any topic.
    pub(super) fn by_address(parts: &Parts) -> Self {
        Self::new(Caller::Anonymous(Arc::new(Principal::anonymous(Rights::default()))), parts)
    }

    /// The key for per-client limits. `None`: they don't apply.
    pub(super) fn limit_key(&self) -> Option<RateLimitKey> {
        let subject = match &self.caller {
            Caller::Authenticated(principal) => {
                let TokenIdentity { subject, token: token_id, .. } = &principal.bearer;
                subject.as_ref().or(token_id.as_ref())
            }
            Caller::Unrestricted | Caller::Anonymous(_) => None,
        };
        let ip = self.remote.and_then(|remote| remote.rate_limit_ip);
        subject.cloned().map(RateLimitKey::Subject).or(ip.map(RateLimitKey::Ip))
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.remote.map(|remote| remote.address)
    }
}

impl App {
    pub(super) fn check_publish_rate(&self, requester: &Requester, messages: usize) -> Result<(), Problem> {
        if self.options.publish_rates.take(|| requester.limit_key(), messages) {
            return Ok(());
        }
        Err(Problem::new(
            Code::PublishRate,
            "Nothing was written. Publish more slowly: this exceeds the limit that the operator has set.",
        ))
    }

    /// Whether the topic may be created now. One that exists, as far as this node knows, doesn't count.
    pub(super) fn check_topic_rate(&self, requester: &Requester, topic: &TopicName) -> Result<(), Problem> {
        if self.node.topic(topic).is_some() { Ok(()) } else { self.check_creation_rate(requester) }
    }

    /// The limit on creating topics and stream tickets.
    pub(super) fn check_creation_rate(&self, requester: &Requester) -> Result<(), Problem> {
        if self.options.creation_rates.take(|| requester.limit_key(), 1) {
            return Ok(());
        }
        Err(Problem::new(
            Code::CreationRate,
            "Nothing was created. Create topics and tickets more slowly: this exceeds the limit that the operator has set.",
        ))
    }
}
