//! Workload: topics that are created and deleted just after the leader was cut off.
//!
//! A follower forwards the creation to the old leader, and then again to the new one. TCP delivers the first copy after the
//! partition, when the [nemesis](super::nemesis) has made the old leader lead again. The topic must stay deleted.

use fastrand::Rng;
use futures_util::future::join_all;
use serde_json::json;

use super::client::{Request, WorkloadClient};
use super::context::Context;
use super::coverage::CoveragePoint;
use super::fault::{Fault, FaultPhase};

pub(super) const PATTERN: &str = "short-lived:*";

pub(super) fn applies_to(phase: &FaultPhase, nodes: usize) -> bool {
    let cuts_off_leader = |fault: &Fault| matches!(fault, Fault::IsolateLeader | Fault::DropLeaderInbound);
    phase.faults.iter().any(cuts_off_leader) && phase.leaves_majority(nodes)
}

/// Creates and deletes a topic through each follower. Returns the topics for which both requests were acknowledged.
pub(super) async fn create_and_delete_topics(context: &Context, leader: usize) -> Vec<String> {
    let followers = (0..context.scenario.nodes).filter(|node| *node != leader);
    let attempts = followers.map(|node| create_and_delete(context, &context.nodes[node]));
    join_all(attempts).await.into_iter().flatten().collect()
}

/// Sends each request only once, because an attempt with an unknown outcome would be allowed to take effect later.
async fn create_and_delete(context: &Context, node: &str) -> Option<String> {
    let mut client = WorkloadClient::new(context, &mut Rng::with_seed(context.scenario.seed));
    let topic = PATTERN.replace('*', &context.clock.now().to_string());

    let creation = Request::post("/topics", &json!({ "name": topic }));
    let deletion = Request::delete(&format!("/topics/{topic}"));
    for request in [creation, deletion] {
        let response = client.send(node, &request).await.ok()?;
        if !matches!(response.status, 200 | 201 | 204) {
            return None;
        }
    }

    context.recorder.cover(CoveragePoint::DeletedDuringFailover);
    Some(topic)
}
