//! Tests of the chaos tests: clusters that break a guarantee on purpose, which the checker has to notice.
//!
//! The broker itself has no switch for this. Its responses are changed by a [proxy](crate::cluster::BuggyProxy), and
//! its fsync calls are [intercepted](crate::cluster::FsyncFaults).

use fastrand::Rng;

use super::checker::{Violation, check};
use super::fault::Fault;
use super::history::{Clock, History};
use super::load::{PublishRequest, Publisher, sentinel_key};
use super::round::Run;
use super::testbed::{Testbed, VOTERS};
use crate::cluster::{Bug, BuggyProxy, Cluster, FsyncFaults, Node, wait_until};

/// Few, so that one bug causes few violations.
const MESSAGES: usize = 100;

/// Runs one round (a fault under load) through buggy proxies.
async fn violations_of(bug: Bug) -> Vec<Violation> {
    let mut testbed = Testbed::of(Cluster::of(VOTERS).await);
    let mut proxies = Vec::new();
    for url in &testbed.urls {
        proxies.push(BuggyProxy::to(url, bug, &testbed.cluster.client).await);
    }
    testbed.urls = proxies.iter().map(|proxy| proxy.url.clone()).collect();
    let (_, violations) = Run::new(testbed, Rng::new(), MESSAGES).round(Fault::TransferLeader).await;
    violations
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
async fn violations_after_power_cut(testbed: &mut Testbed, topic: &str) -> Option<Vec<Violation>> {
    let mut publisher = Publisher::new(&testbed.cluster.client, &testbed.urls, Clock::default(), Rng::new());
    let request = |key: String| PublishRequest { topic: topic.to_owned(), key, bytes: 0, no_retry_if_unknown: false };
    for number in 0..MESSAGES {
        publisher.publish(&request(format!("{topic}-{number}"))).await;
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
    publisher.publish(&request(sentinel_key(topic))).await;
    let mut nodes = testbed.stored_states(&[&topic.to_owned()]).await;
    nodes.values_mut().for_each(|state| state.topics.retain(|name, _| name == topic));
    Some(check(&History { attempts: publisher.attempts, nodes, ..History::default() }))
}

#[tokio::test]
async fn a_skipped_fsync_is_noticed_after_a_power_cut() {
    let disks = Testbed::disks();
    if disks.is_empty() {
        return;
    }
    let mut cluster = Cluster::build(VOTERS, &[], None, &disks).await;
    let Some(fsync) = FsyncFaults::new(&cluster.path("")) else { return };
    for node in &mut cluster.nodes {
        node.set_fsync_faults(fsync.clone());
        assert_eq!(node.stop().await, Some(0));
        node.start().await;
    }
    for topic in ["before", "after"] {
        cluster.client.ensure_topic(cluster.url(0), topic).await;
    }
    let mut testbed = Testbed { disks, ..Testbed::of(cluster) };
    assert_eq!(violations_after_power_cut(&mut testbed, "before").await, Some(Vec::new()));
    fsync.skip();
    if let Some(violations) = violations_after_power_cut(&mut testbed, "after").await {
        assert!(violations.iter().any(|violation| matches!(violation, Violation::Lost { .. })), "{violations:#?}");
    }
}
