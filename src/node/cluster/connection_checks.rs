//! Runs the [checks of new connections](crate::control::connection_checks) to the voters, and reports the
//! members whose host names don't resolve.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::consensus::Peers;
use crate::control::connection_checks::{CHECK_INTERVAL, CHECK_TIMEOUT, ConnectionChecks, check_targets};
use crate::control::{ClusterState, Member};
use crate::dns;
use crate::health::{DownReason, Finding};
use crate::node::{HealthHistory, Observer, ticker};
use crate::text::with_causes;

/// How long a name must be unresolved before that is reported. A slow lookup or a restarting name server takes less.
const UNRESOLVED_WARNING_AFTER: Duration = Duration::from_secs(30);

/// Regularly opens new connections to the voters, and adds persistent failures to this node's health report. Never
/// completes.
pub(in crate::node) async fn check_connections(peers: Peers, observer: Arc<Observer>, health: Arc<HealthHistory>) {
    let mut checks = ConnectionChecks::default();
    let mut ticks = ticker(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        let cluster = observer.next_state().await;
        health.set_unresolved_names(check_names(&cluster));

        let probes: Vec<_> = check_targets(&cluster).map(|voter| probe_new_connection(&peers, voter)).collect();
        let failures = join_all(probes).await.into_iter().flatten().collect();
        health.set_connection_failures(checks.step(failures));
    }
}

/// Returns the voter's id and the cause if a new connection to it fails.
async fn probe_new_connection(peers: &Peers, voter: &Member) -> Option<(u64, String)> {
    let address = &voter.addresses.peer;
    let error = peers.check_new_connection(address, voter.id, CHECK_TIMEOUT).await.err()?;
    Some((voter.id.get(), format!("{address}: {}", with_causes(&error))))
}

/// Returns the warning about running members whose host names have long been unresolved. Members that are down are left
/// out, since Docker and Kubernetes remove the names of stopped containers.
fn check_names(cluster: &ClusterState) -> Option<Finding> {
    let is_running = |member: &&Member| member.responds() || matches!(member.down_reason, Some(DownReason::OneWay(_)));
    let mut unresolved = Vec::new();
    for member in cluster.others().filter(is_running) {
        let address = &member.addresses.peer;
        let Some((duration, error)) = dns::unresolved_for(address) else { continue };

        // Look the name up again. For a learner, nothing else would notice that DNS has recovered.
        dns::look_up(address);
        if duration >= UNRESOLVED_WARNING_AFTER {
            unresolved.push((member.id, format!("{address}: {error}")));
        }
    }

    let (_, cause) = unresolved.first()?;
    Some(Finding::names_unresolved(cluster.node, unresolved.iter().map(|(peer, _)| *peer), cause.clone()))
}
