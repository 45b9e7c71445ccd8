//! Mutation tests of the chaos test: clusters that break a guarantee on purpose, which the checker has to detect.
//!
//! The broker itself has no switch for this. Its responses are changed by a [proxy](crate::support::cluster::BuggyProxy), and
//! its fsync calls are [intercepted](crate::support::cluster::FsyncFaults).

use fastrand::Rng;

use super::checker::{Anomaly, check};
use super::client::WorkloadClient;
use super::fault::{Fault, FaultPhase};
use super::history::History;
use super::publisher::{Publish, Publisher};
use super::run::Run;
use super::scenario::{MIB, Scenario};
use super::testbed::Testbed;
use super::this_build;
use super::topics::Topics;
use super::violation::Violation;
use crate::support::cluster::{Bug, BuggyProxy, FsyncFaults, Node, wait_until, with_timeout};

const VOTERS: usize = 3;

/// How many messages are published before each power cut.
const MESSAGES: usize = 100;

/// Runs a minimal scenario through buggy proxies, and returns the anomalies.
async fn anomalies_of(bug: Bug) -> Vec<Anomaly> {
    let mut testbed = Testbed::new(Scenario::minimal(1), &this_build()).await;
    testbed.start_nodes().await;

    let mut context = testbed.context();
    let mut proxies = Vec::new();
    for url in &context.nodes {
        proxies.push(BuggyProxy::to(url, bug, &testbed.cluster.client).await);
    }
    context.nodes = proxies.iter().map(|proxy| proxy.url.clone()).collect();

    let mut run = Run::start(&testbed, &context).await;
    run.run_phase(&mut testbed, &FaultPhase::instant(Fault::TransferLeader)).await;
    Box::pin(run.finish(&testbed)).await;

    let anomaly = |violation| if let Violation::Anomaly(anomaly) = violation { Some(anomaly) } else { None };
    testbed.recorder.recording().violations.into_iter().filter_map(anomaly).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_is_not_delivered_is_noticed() {
    let anomalies = anomalies_of(Bug::DropsDelivery).await;
    // Each proxy drops at most one message.
    assert!((1..=VOTERS).contains(&anomalies.len()), "{anomalies:#?}");
    assert!(
        anomalies.iter().all(|anomaly| matches!(anomaly, Anomaly::SilentGap { missing, .. } if missing.len() == 1)),
        "{anomalies:#?}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_stream_that_resumes_before_its_cursor_is_detected_as_duplicate_delivery() {
    let anomalies = anomalies_of(Bug::ResumesTooEarly).await;
    assert!(
        !anomalies.is_empty() && anomalies.iter().all(|anomaly| matches!(anomaly, Anomaly::DuplicateDelivery { .. })),
        "{anomalies:#?}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_ignored_idempotency_key_is_noticed() {
    let anomalies = anomalies_of(Bug::IgnoresIdempotencyKeys).await;
    assert!(anomalies.iter().any(|anomaly| matches!(anomaly, Anomaly::ConflictingAcks { .. })), "{anomalies:#?}");
    assert!(anomalies.iter().any(|anomaly| matches!(anomaly, Anomaly::Duplicated { .. })), "{anomalies:#?}");
}

/// Publishes, cuts the power, and returns all anomalies. Returns `None` if a node detects the loss itself and refuses
/// to start.
async fn anomalies_after_power_cut(testbed: &mut Testbed, topics: &Topics) -> Option<Vec<Anomaly>> {
    let mut publisher = Publisher::new(WorkloadClient::new(&testbed.context(), &mut Rng::new()));
    let topic = &topics.unbounded[0];
    for number in 0..MESSAGES {
        with_timeout("a publish", publisher.publish(&mut Publish::single(topic, &number.to_string()))).await;
    }

    testbed.cut_power().await;
    let nodes = &mut testbed.cluster.nodes;
    nodes.iter_mut().for_each(Node::spawn);
    let all_serve = wait_until("all nodes serve, or one refuses to start", async || {
        let one_ended = nodes.iter_mut().any(|node| !node.is_running());
        (one_ended || nodes.iter().all(Node::is_ready)).then_some(!one_ended)
    });
    if !all_serve.await {
        return None;
    }

    with_timeout("a publish", publisher.publish(&mut Publish::single(topic, "last"))).await;
    let mut history = History { nodes: testbed.stored_states(topics).await, ..History::default() };
    publisher.report(&mut history);
    Some(check(&history))
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_skipped_fsync_is_noticed_after_a_power_cut() {
    // These faults are listed only so that the testbed provides disks and fsync interception.
    let phases = [Fault::PowerCut, Fault::HungDisk].map(FaultPhase::instant).into();
    let checkpoint_bytes = 16 * MIB;
    let checkpoint_interval = std::time::Duration::from_secs(600);
    let scenario =
        Scenario { disk_bytes: Some(96 * MIB), checkpoint_bytes, checkpoint_interval, phases, ..Scenario::minimal(1) };
    let mut testbed = Testbed::new(scenario, &this_build()).await;
    testbed.start_nodes().await;

    let [before, after] = ["before", "after"].map(|name| Topics { unbounded: vec![name.to_owned()], bounded: vec![] });
    for topic in ["before", "after"] {
        testbed.cluster.client.ensure_topic(testbed.cluster.url(0), topic).await;
    }

    assert_eq!(anomalies_after_power_cut(&mut testbed, &before).await, Some(Vec::new()));

    testbed.fsyncs.iter().for_each(FsyncFaults::skip);
    if let Some(anomalies) = anomalies_after_power_cut(&mut testbed, &after).await {
        assert!(anomalies.iter().any(|anomaly| matches!(anomaly, Anomaly::Lost { .. })), "{anomalies:#?}");
    }
}
