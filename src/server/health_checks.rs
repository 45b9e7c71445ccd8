//! Health checks that only the server can do: its certificates and other files, limits, memory, and the services that it uses.

use std::sync::Arc;

use tokio::sync::watch;

use super::rejected_files::RejectedFiles;
use super::tls::Certificates;
use super::{memory, outbox, webhook};
use crate::auth::TokenVerifier;
use crate::domain::Timestamp;
use crate::forward_auth::ForwardAuth;
use crate::health::{AccessSettings, Finding};
use crate::http::{Limit, Limits, Metrics};
use crate::node::{ClusterView, Node};
use crate::outbox::Outbox;
use crate::tls::{Acceptor, MutualTls};

/// The parts of a server that can be unhealthy.
#[derive(Debug)]
pub(super) struct HealthChecks {
    pub(super) metrics: Metrics,
    pub(super) certificates: Certificates,
    pub(super) rejected_files: RejectedFiles,
    pub(super) issuer_errors: Vec<watch::Receiver<Option<String>>>,
    /// The verifier of the API's tokens, or `None` if the node requires no credentials.
    pub(super) verifier: Option<Arc<TokenVerifier>>,
    pub(super) forward_auth: Option<Arc<ForwardAuth>>,
    pub(super) outbox: Outbox,
}

impl HealthChecks {
    /// Runs the node's health monitor with these checks.
    pub(super) fn run(self, node: Node, limits: &Limits) -> impl Future<Output = ()> + use<> {
        let ClusterView { cluster, node: id, .. } = node.cluster();
        node.clone().monitor(limits.stream_connections_max() as u64, move || {
            let mut refusals = self.metrics.recent_refusals();
            let is_at_connection_limit = refusals.remove(&Limit::Connections).is_some();
            let flood = refusals.remove(&Limit::MemoryWithoutPermission).filter(|refusing| refusing.is_lasting());
            let exceeded_limits: Vec<_> = refusals
                .into_iter()
                .filter(|(_, refusing)| refusing.is_lasting())
                .map(|(limit, refusing)| (limit.setting(), refusing.client))
                .collect();

            let certificate = |setting, expires: Option<jiff::Timestamp>| {
                let expires = Timestamp::from_millis(expires?.as_millisecond().try_into().unwrap_or_default());
                Finding::certificate(id, setting, expires, Timestamp::now())
            };
            let issuer_error = self.issuer_errors.iter().find_map(|error| error.borrow().clone());
            let auth_errors = self.forward_auth.as_deref().map(ForwardAuth::errors).unwrap_or_default();

            let findings = [
                certificate("--tls-cert", self.certificates.clients.as_ref().map(Acceptor::expires)),
                certificate("--peer-tls-cert", self.certificates.peers.as_ref().map(MutualTls::expires)),
                self.rejected_files.finding(id),
                is_at_connection_limit.then(|| Finding::connection_limit(id)),
                (!exceeded_limits.is_empty()).then(|| Finding::limit_reached(id, &exceeded_limits)),
                flood.map(|refusing| Finding::request_flood(id, &refusing.client)),
                issuer_error.map(|error| Finding::issuer_unreachable(id, error)),
                memory::near_limit().map(|memory| Finding::memory_low(id, memory.used, memory.limit)),
                auth_errors.outage.map(|error| Finding::auth_unreachable(id, error)),
                auth_errors.invalid.map(|error| Finding::auth_response_invalid(id, error)),
            ];
            let findings = findings
                .into_iter()
                .flatten()
                .chain(webhook::findings(&node))
                .chain(outbox::findings(&self.outbox, id));

            let templates = self.verifier.as_ref().map(|verifier| &verifier.rules().user_templates);
            let rejected_claims = self.verifier.iter().flat_map(|verifier| &verifier.rules().rejected_claims);
            let access = AccessSettings {
                requires_credentials: self.verifier.is_some(),
                key_check_values: self.verifier.as_ref().and_then(|verifier| verifier.key_check_values(cluster)),
                auto_create: node.topic_defaults().auto_create,
                user_subscribe: templates.iter().flat_map(|all| &all.subscribe).map(ToString::to_string).collect(),
                user_publish: templates.iter().flat_map(|all| &all.publish).map(ToString::to_string).collect(),
                token_reject_claim: rejected_claims.map(ToString::to_string).collect(),
            };
            (self.metrics.counters(&node.counts()), access, findings.collect())
        })
    }
}
