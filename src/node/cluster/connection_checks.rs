//! Runs the [checks of new connections](crate::control::connection_checks) to the voters.

use std::sync::Arc;

use futures_util::future::join_all;

use crate::consensus::Peers;
use crate::control::Member;
use crate::control::connection_checks::{CHECK_INTERVAL, CHECK_TIMEOUT, ConnectionChecks, check_targets};
use crate::node::{HealthHistory, Observer, ticker};
use crate::text::with_causes;

/// Regularly opens new connections to the voters, and adds persistent failures to this node's health report. Never
/// completes.
pub(in crate::node) async fn check_connections(peers: Peers, observer: Arc<Observer>, health: Arc<HealthHistory>) {
    let mut checks = ConnectionChecks::default();
    let mut ticks = ticker(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        let cluster = observer.next_state().await;
        let round: Vec<_> = check_targets(&cluster).map(|voter| probe_new_connection(&peers, voter)).collect();
        let failures = join_all(round).await.into_iter().flatten().collect();
        health.set_connection_failures(checks.step(failures));
    }
}

/// Returns the voter's id and the cause if a new connection to it fails.
async fn probe_new_connection(peers: &Peers, voter: &Member) -> Option<(u64, String)> {
    let address = &voter.addresses.peer;
    let error = peers.check_new_connection(address, voter.id, CHECK_TIMEOUT).await.err()?;
    Some((voter.id.get(), format!("{address}: {}", with_causes(&error))))
}
