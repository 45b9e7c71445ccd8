//! Asks the application again about the session of a stream that is served anonymously.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::auth::Principal;
use crate::forward_auth::{ForwardAuth, RetainedSession, Session};
use crate::node::Node;
use crate::node::stream::{SessionProbe, UnverifiedSession};

/// A probe whose calls share the permits and the cache of all other calls to the application.
#[derive(Debug)]
pub(super) struct ForwardAuthProbe {
    node: Node,
    forward_auth: Arc<ForwardAuth>,
    retained: Option<RetainedSession>,
}

impl ForwardAuthProbe {
    pub(super) fn new(node: &Node, forward_auth: &Arc<ForwardAuth>, session: &Session) -> Self {
        Self { node: node.clone(), forward_auth: Arc::clone(forward_auth), retained: forward_auth.retain(session) }
    }

    /// Returns `None` if the application can't tell yet.
    async fn should_reconnect(&self) -> Option<bool> {
        let Some(retained) = &self.retained else {
            // Only the client still has its session, so it reconnects once the application responds to others.
            let is_responding = self.forward_auth.silence() < UnverifiedSession::BACKOFF_MIN;
            return is_responding.then_some(true);
        };

        let will_retry = true;
        let is_revoked = |user: &Principal| self.node.is_revoked(&user.bearer);
        let identity = self.forward_auth.identify(&retained.session, will_retry, is_revoked).await;
        let user = identity.user.ok()?;
        Some(user.is_some())
    }
}

impl SessionProbe for ForwardAuthProbe {
    fn start(self: Arc<Self>) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            if let Some(should_reconnect) = self.should_reconnect().await {
                // The stream may have ended in the meantime.
                let _ = sender.send(should_reconnect);
            }
        });
        receiver
    }
}
