//! What the clients of a world share, and how they run in the background.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::{EncodingKey, Header};
use rustls::RootCertStore;
use serde_json::{Value, json};
use tokio::time::{Instant, interval_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::history::Clock;
use super::honesty::Flows;
use super::journal::Journal;
use super::world::{Feature, World};
use crate::cluster::{DEADLINE, within};

pub(super) const TOKEN_SECRET: &str = "the-secret-of-tokens-that-only-tests-use";

#[derive(Clone, Debug)]
pub(super) struct Scene {
    pub(super) world: Arc<World>,
    /// The URLs of the nodes.
    pub(super) nodes: Vec<String>,
    /// Set if they speak TLS.
    pub(super) roots: Option<Arc<RootCertStore>>,
    pub(super) journal: Journal,
    pub(super) flows: Flows,
    pub(super) clock: Clock,
}

/// A client in the background. Dropping it ends the client at once.
#[derive(Debug)]
pub(super) struct Actor<T> {
    task: AbortOnDropHandle<T>,
    stop: CancellationToken,
}

impl<T: Send + 'static> Actor<T> {
    /// `act` is given the signal to stop.
    pub(super) fn start<F>(act: impl FnOnce(CancellationToken) -> F) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let stop = CancellationToken::new();
        Self { task: AbortOnDropHandle::new(tokio::spawn(act(stop.clone()))), stop }
    }

    /// Lets it finish what it is doing, and begin nothing more.
    pub(super) fn tell_to_stop(&self) {
        self.stop.cancel();
    }

    pub(super) async fn stop(self, what: &str) -> T {
        self.stop_within(DEADLINE, what).await
    }

    pub(super) async fn stop_within(self, time: Duration, what: &str) -> T {
        self.tell_to_stop();
        within(time, what, self.task).await.expect("no panic")
    }
}

/// The token of the application's backend and its operator, if the nodes ask for tokens.
pub(super) fn backend_token(world: &World) -> Option<String> {
    let mut rights =
        json!({ "publish": ["**"], "subscribe": ["**"], "manage": ["**"], "admin": true, "service": true });
    if world.tiny_limits {
        rights["lift"] = true.into();
    }
    world.has(Feature::Revocations).then(|| token("backend", &rights))
}

pub(super) fn user_token(user: &str) -> String {
    token(user, &json!({ "subscribe": ["**"] }))
}

fn token(subject: &str, rights: &Value) -> String {
    let now = jiff::Timestamp::now().as_second();
    let claims = json!({ "sub": subject, "iat": now, "exp": now + 3600, "repl": rights });
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(TOKEN_SECRET.as_bytes()))
        .expect("signed")
}

/// Lets time pass where time is the input: the length of a fault, the pace of a client, a backoff. Results are waited for by
/// their conditions.
pub(super) async fn pass(time: Duration) {
    interval_at(Instant::now() + time, Duration::from_secs(1)).tick().await;
}
