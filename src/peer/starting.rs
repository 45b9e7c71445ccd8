//! The peer port of a node that is starting.

use std::convert::Infallible;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::refusal_log::RefusalLog;
use super::unauthenticated::UnauthenticatedPeers;
use super::{ACCEPT_RETRY_AFTER, is_authorized};
use crate::consensus::call::{Body, Call};
use crate::consensus::wire::JoinReply;
use crate::node::Bootstrap;
use crate::node::wire::{Discover, Join, JoinEphemeral};
use crate::rpc::{Callers, Connection, Endpoint, HandshakeError, Refusal};

/// Serves the peer port while this node starts. Other nodes can't join through this node yet, but they learn which
/// cluster it belongs to. If it belongs to none, they may form a new cluster with it. Never returns.
pub(crate) async fn serve_bootstrap(listener: &TcpListener, bootstrap: &Bootstrap, endpoint: &Endpoint) -> Infallible {
    bootstrap.wait_until_discoverable().await;
    let unauthenticated = Arc::new(UnauthenticatedPeers::default());
    let refusals = RefusalLog::new(bootstrap.client_url());

    // This future is dropped once the node has started. Close all of its connections then, so that the callers
    // reconnect and reach the running node.
    let started = endpoint.stop.child_token();
    let _disconnect_on_drop = started.clone().drop_guard();

    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(error = &error as &dyn std::error::Error, "can't accept peers");
                sleep(ACCEPT_RETRY_AFTER).await;
                continue;
            }
        };

        // If this node has no data, it refuses calls from a cluster's members, which tells them that its data is lost.
        // If it is a member itself, it leaves their handshakes unanswered while it starts.
        let callers = if bootstrap.is_member() { Callers::Joining } else { Callers::All };
        let pending = unauthenticated.add();
        let bootstrap = bootstrap.clone();
        let local = endpoint.clone();
        let refusals = refusals.clone();
        endpoint.tasks.spawn(started.clone().run_until_cancelled_owned(async move {
            match pending.authenticate(Connection::accept_from(callers, &local, stream, |_| None)).await {
                Some(Ok(connection)) => serve_peer(connection, &bootstrap).await,
                // These errors are normal: members call before this node runs, and probes close their connection.
                Some(Err(
                    error @ (HandshakeError::Refused(Refusal::ForeignCluster { .. })
                    | HandshakeError::Io(_)
                    | HandshakeError::Timeout),
                )) => {
                    debug!(peer = %address, error = &error as &dyn std::error::Error, "refused a peer connection");
                }
                Some(Err(error)) => refusals.warn(address, &error),
                None => {}
            }
        }));
    }
}

/// Serves a caller until the connection ends.
async fn serve_peer(mut connection: Connection, bootstrap: &Bootstrap) {
    while let Some(request) = connection.next_request().await {
        let response = match request.kind {
            Join::KIND => Some(Join::respond(&JoinReply::NotLeader { leader: None })),
            JoinEphemeral::KIND => Some(JoinEphemeral::respond(&Ok(JoinReply::NotLeader { leader: None }))),
            Discover::KIND if is_authorized(&connection, &request) => Discover::decode(&request.payload)
                .ok()
                .and_then(|discover| bootstrap.respond(&discover))
                .map(|found| Discover::respond(&found)),
            _ => None,
        };
        if let Some(response) = response {
            let _ = request.replier.respond(response);
        }
    }
}
