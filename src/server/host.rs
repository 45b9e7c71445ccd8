//! Connects a running server to its host, the program that has called [`Server::run`](super::Server::run).
//!
//! The host's callback and stop signal have generic types, so all code that uses them is compiled again for each host.
//! Trait objects would avoid that, but they are either always `Send` or never, whereas the future of `run` must be
//! `Send` exactly when the callback and the signal are. The server therefore reaches the two through channels, and only
//! [`relay`] is generic.

use std::io;
use std::pin::pin;

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{RunError, ServerEvent, StartupReport};

/// The server's handle to its host.
pub(super) struct Host {
    events: mpsc::Sender<(OwnedEvent, oneshot::Sender<io::Result<()>>)>,
    stop: CancellationToken,
}

/// A [`ServerEvent`] that owns its data.
pub(super) enum OwnedEvent {
    Serves(Box<StartupReport>),
    Condition(String),
    Stops,
}

impl Host {
    /// Passes an event to the host's callback, and returns the callback's result.
    pub(super) async fn report(&self, event: OwnedEvent) -> io::Result<()> {
        let (reply, result) = oneshot::channel();
        self.events.send((event, reply)).await.expect("the relay outlives the server");
        result.await.expect("the relay replies to every event")
    }

    /// Completes once the host has asked the server to stop.
    pub(super) async fn stop_requested(&self) {
        self.stop.cancelled().await;
    }
}

/// Runs the future that `serve` returns, and meanwhile connects its [`Host`] to `report` and `stop`.
pub(super) async fn relay(
    serve: impl FnOnce(Host) -> BoxFuture<'static, Result<(), RunError>>,
    mut report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
    stop: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let (sender, mut events) = mpsc::channel(1);
    let stop_token = CancellationToken::new();
    let mut serving = serve(Host { events: sender, stop: stop_token.clone() });
    let mut stop = pin!(stop);

    loop {
        tokio::select! {
            result = &mut serving => return result,
            () = &mut stop, if !stop_token.is_cancelled() => stop_token.cancel(),
            Some((event, reply)) = events.recv() => {
                let result = match event {
                    OwnedEvent::Serves(startup) => report(ServerEvent::Serves(&startup)),
                    OwnedEvent::Condition(status) => report(ServerEvent::Condition(status)),
                    OwnedEvent::Stops => report(ServerEvent::Stops),
                };
                // Sending fails if the server has stopped waiting for the reply, as it does when it restarts its node.
                let _ = reply.send(result);
            }
        }
    }
}
