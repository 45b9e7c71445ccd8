//! Tests of the chaos tests: clusters that break a guarantee on purpose, which the checker has to notice.
//!
//! The broker itself has no switch for this. Its responses are changed by a [proxy](crate::cluster::BuggyProxy), and
//! its fsync calls are [intercepted](crate::cluster::FsyncFaults).

use fastrand::Rng;

use super::breach::Breach;
use super::caller::Caller;
use super::checker::{Violation, check};
use super::fault::{Disturbance, Fault};
use super::history::History;
use super::publisher::{Publish, Publisher};
use super::run::Run;
use super::testbed::Testbed;
use super::this_build;
use super::topics::Topics;
use super::world::{MIB, World};
use crate::cluster::{Bug, BuggyProxy, FsyncFaults, Node, wait_until, with_timeout};

const VOTERS: usize = 3;

/// Before each power cut.
const MESSAGES: usize = 100;

/// Runs a plain world through buggy proxies.
async fn violations_of(bug: Bug) -> Vec<Violation> {
    let mut testbed = Testbed::new(World::plain(1), &this_build()).await;
    testbed.start_nodes().await;
    let (mut scene, mut proxies) = (testbed.scene(), Vec::new());
    for url in &scene.nodes {
        proxies.push(BuggyProxy::to(url, bug, &testbed.cluster.client).await);
    }
    scene.nodes = proxies.iter().map(|proxy| proxy.url.clone()).collect();
    let mut run = Run::start(&testbed, &scene).await;
    run.disturb(&mut testbed, &Disturbance::brief(Fault::TransferLeader)).await;
    Box::pin(run.judge(&testbed)).await;
    let violation = |breach| if let Breach::Guarantee(violation) = breach { Some(violation) } else { None };
    testbed.journal.entries().breaches.into_iter().filter_map(violation).collect()
}

#[tokio::test]
async fn a_message_that_is_not_delivered_is_noticed() {
    let violations = violations_of(Bug::DropsDelivery).await;
    // At most one for each proxy.
    assert!((1..=VOTERS).contains(&violations.len()), "{violations:#?}");
    assert!(
        violations
            .iter()
            .all(|violation| matches!(violation, Violation::SilentGap { missing, .. } if missing.len() == 1)),
        "{violations:#?}"
    );
}

#[tokio::test]
async fn a_stream_that_resumes_too_early_is_noticed() {
    let violations = violations_of(Bug::ResumesTooEarly).await;
    assert!(
        !violations.is_empty()
            && violations.iter().all(|violation| matches!(violation, Violation::DuplicateDelivery { .. })),
        "{violations:#?}"
    );
}

#[tokio::test]
async fn an_ignored_idempotency_key_is_noticed() {
    let violations = violations_of(Bug::IgnoresIdempotencyKeys).await;
    assert!(
        violations.iter().any(|violation| matches!(violation, Violation::ConflictingAcks { .. })),
        "{violations:#?}"
    );
    assert!(violations.iter().any(|violation| matches!(violation, Violation::Duplicated { .. })), "{violations:#?}");
}

/// Publishes, cuts the power, and returns all violations. `None` if a node notices the loss itself and refuses to start.
async fn violations_after_power_cut(testbed: &mut Testbed, topics: &Topics) -> Option<Vec<Violation>> {
    let (mut publisher, topic) = (Publisher::new(Caller::new(&testbed.scene(), &mut Rng::new())), &topics.unbounded[0]);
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
async fn a_skipped_fsync_is_noticed_after_a_power_cut() {
    // The faults only say what the testbed needs.
    let disturbances = [Fault::PowerCut, Fault::HungDisk].map(Disturbance::brief).into();
    let (checkpoint_bytes, checkpoint_interval) = (16 * MIB, std::time::Duration::from_secs(600));
    let world =
        World { disk_bytes: Some(96 * MIB), checkpoint_bytes, checkpoint_interval, disturbances, ..World::plain(1) };
    let mut testbed = Testbed::new(world, &this_build()).await;
    testbed.start_nodes().await;
    if !testbed.can_inject(Fault::PowerCut) || !testbed.can_inject(Fault::HungDisk) {
        return;
    }
    let [before, after] = ["before", "after"].map(|name| Topics { unbounded: vec![name.to_owned()], bounded: vec![] });
    for topic in ["before", "after"] {
        testbed.cluster.client.ensure_topic(testbed.cluster.url(0), topic).await;
    }
    assert_eq!(violations_after_power_cut(&mut testbed, &before).await, Some(Vec::new()));
    testbed.fsyncs.iter().for_each(FsyncFaults::skip);
    if let Some(violations) = violations_after_power_cut(&mut testbed, &after).await {
        assert!(violations.iter().any(|violation| matches!(violation, Violation::Lost { .. })), "{violations:#?}");
    }
}
