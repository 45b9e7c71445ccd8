//! What the workloads of a scenario share, and the tokens that they use.

use std::sync::Arc;

use rustls::RootCertStore;
use serde_json::json;

use super::history::Clock;
use super::recorder::Recorder;
use super::scenario::{Feature, Scenario};
use super::stalls::ProgressTracker;
use crate::support::tokens;

#[derive(Clone, Debug)]
pub(super) struct Context {
    pub(super) scenario: Arc<Scenario>,
    /// The URLs of the nodes.
    pub(super) nodes: Vec<String>,
    /// The trusted certificates, if the nodes use TLS.
    pub(super) roots: Option<Arc<RootCertStore>>,
    pub(super) recorder: Recorder,
    pub(super) progress: ProgressTracker,
    pub(super) clock: Clock,
}

/// The token of the application's backend and its operator, if the nodes require tokens.
pub(super) fn backend_token(scenario: &Scenario) -> Option<String> {
    let mut permissions =
        json!({ "publish": ["**"], "subscribe": ["**"], "manage": ["**"], "admin": true, "service": true });
    if scenario.tiny_limits {
        permissions["lift"] = true.into();
    }

    scenario.has(Feature::Revocations).then(|| tokens::sign("backend", &permissions))
}

pub(super) fn user_token(user: &str) -> String {
    tokens::sign(user, &json!({ "subscribe": ["**"] }))
}
