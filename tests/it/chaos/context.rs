//! What the workloads of a scenario share, and the tokens that they use.

use std::sync::Arc;

use jsonwebtoken::{EncodingKey, Header};
use rustls::RootCertStore;
use serde_json::{Value, json};

use super::history::Clock;
use super::recorder::Recorder;
use super::scenario::{Feature, Scenario};
use super::stalls::ProgressTracker;

pub(super) const TOKEN_SECRET: &str = "the-secret-of-tokens-that-only-tests-use";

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

    scenario.has(Feature::Revocations).then(|| token("backend", &permissions))
}

pub(super) fn user_token(user: &str) -> String {
    token(user, &json!({ "subscribe": ["**"] }))
}

fn token(subject: &str, permissions: &Value) -> String {
    let now = jiff::Timestamp::now().as_second();
    let claims = json!({ "sub": subject, "iat": now, "exp": now + 3600, "repl": permissions });
    jsonwebtoken::encode(
        &Header::default(),
        &claims,
        &EncodingKey::from_secret(TOKEN_SECRET.as_bytes()).expect("a key"),
    )
    .expect("signed")
}
