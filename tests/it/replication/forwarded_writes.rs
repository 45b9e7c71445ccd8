//! Writes that a follower forwards to the leader. One that is sent twice takes effect once, however late its first copy arrives.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::support::cluster::{Cluster, HeldRequest, Proxy, ReservedAddress, Response, STABLE_LEADER, wait_until};
use crate::support::topics::delete;

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const SUCCESSOR: usize = 2;

/// The writes that a follower retries, and that create their topic.
#[derive(Clone, Copy, Debug)]
enum Write {
    Creation,
    PublishWithKey,
}

impl Write {
    const ALL: [Self; 2] = [Self::Creation, Self::PublishWithKey];

    fn topic(self) -> String {
        format!("{self:?}")
    }
}

/// Three nodes. The followers reach the leader through the proxy.
struct Scenario {
    cluster: Cluster,
    proxy: Proxy,
}

impl Scenario {
    async fn new() -> Self {
        Self::with_publish_timeout("30s").await
    }

    async fn with_publish_timeout(timeout: &str) -> Self {
        let arguments = [&STABLE_LEADER[..], &["--auto-create", "--publish-timeout", timeout]].concat();
        let mut cluster = Cluster::without_nodes(&arguments);
        let listen = ReservedAddress::new();
        let proxy = Proxy::to(&listen.address).await;

        cluster.add(&["--bootstrap", "--peer-listen", &listen.address, "--advertise-peer", &proxy.address]).await;
        cluster.join().await;
        cluster.join().await;
        cluster.wait_for_voters(3).await;
        Self { cluster, proxy }
    }

    /// Sends a write to the follower. Returns the first copy that it forwards, and its eventual response.
    async fn begin(&self, write: Write) -> (HeldRequest, JoinHandle<Response>) {
        let client = self.cluster.client.clone();
        let url = self.cluster.url(FOLLOWER);
        let topic = write.topic();
        let request = match write {
            Write::Creation => client.request(Method::POST, &format!("{url}/topics")).json(&json!({ "name": topic })),
            Write::PublishWithKey => client.publish_request(url, &topic, &json!(1)).header("Idempotency-Key", "one"),
        };

        let held = self.proxy.hold(&topic);
        let response = tokio::spawn(async move { client.send(request).await });
        (held.await, response)
    }

    /// Sends a publish to the follower, which may repeat it only if it is certain that no copy has taken effect.
    fn publish_without_key(&self, topic: &str) -> JoinHandle<Response> {
        let client = self.cluster.client.clone();
        let request = client.publish_request(self.cluster.url(FOLLOWER), topic, &json!(1));
        tokio::spawn(async move { client.send(request).await })
    }

    async fn elect(&self, node: usize) {
        self.cluster.nodes[node].admin(&["transfer-leader", &self.cluster.id(node).to_string()]).await;
    }

    async fn undo(&self, write: Write) {
        delete(&self.cluster.client, self.cluster.url(LEADER), &write.topic()).await;
    }

    /// Whether the write's topic exists, once the leader has committed everything that it has received.
    async fn is_in_effect(&self, write: Write) -> bool {
        let url = self.cluster.url(LEADER);
        self.cluster.client.publish(url, "barrier", json!(0)).await;
        self.cluster.client.get(url, &format!("/topics/{}", write.topic())).await.status != 404
    }
}

#[tokio::test]
async fn a_delayed_copy_of_a_forwarded_write_from_an_earlier_term_has_no_effect() {
    let scenario = Scenario::new().await;
    for write in Write::ALL {
        let (mut first_copy, response) = scenario.begin(write).await;
        scenario.elect(SUCCESSOR).await;
        response.await.unwrap().expect(201);
        scenario.undo(write).await;

        scenario.elect(LEADER).await;
        first_copy.deliver().await;
        first_copy.disconnect_caller().await;
        assert!(!scenario.is_in_effect(write).await, "{write:?}");
    }
}

#[tokio::test]
async fn a_delayed_copy_of_a_forwarded_write_on_an_earlier_connection_has_no_effect() {
    let scenario = Scenario::new().await;
    for write in Write::ALL {
        let (mut first_copy, response) = scenario.begin(write).await;
        first_copy.disconnect_caller().await;
        response.await.unwrap().expect(201);
        scenario.undo(write).await;

        first_copy.deliver().await;
        assert!(!scenario.is_in_effect(write).await, "{write:?}");
    }
}

#[tokio::test]
async fn a_forwarded_write_whose_response_is_lost_is_not_reapplied_after_another_client_reverts_it() {
    let scenario = Scenario::new().await;
    for write in Write::ALL {
        let (mut first_copy, response) = scenario.begin(write).await;
        first_copy.deliver().await;
        wait_until("the write takes effect", async || scenario.is_in_effect(write).await.then_some(())).await;
        scenario.undo(write).await;

        first_copy.disconnect_caller().await;
        response.await.unwrap().expect(504);
        assert!(!scenario.is_in_effect(write).await, "{write:?}");
    }
}

#[tokio::test]
async fn a_publish_that_has_left_the_follower_before_a_leader_change_has_an_unknown_outcome() {
    let scenario = Scenario::new().await;
    let held = scenario.proxy.hold("has-left");
    let sent = scenario.publish_without_key("has-left");
    let _first_copy = held.await;
    scenario.elect(SUCCESSOR).await;
    sent.await.unwrap().expect(504);
}

#[tokio::test]
async fn publishes_that_time_out_before_they_leave_the_follower_get_503() {
    // The timeout is shorter than that of connecting, so the publishes are still queued when it ends.
    let scenario = Scenario::with_publish_timeout("500ms").await;
    scenario.proxy.cut();
    for response in join_all((0..20).map(|_| scenario.publish_without_key("never-left"))).await {
        response.unwrap().expect(503);
    }

    scenario.proxy.restore();
    let is_written = async || (scenario.publish_without_key("later").await.unwrap().status == 201).then_some(());
    wait_until("the follower forwards writes again", is_written).await;
    scenario.cluster.client.get(scenario.cluster.url(LEADER), "/topics/never-left").await.expect(404);
}

#[tokio::test]
async fn a_follower_connects_to_a_distant_leader_before_its_first_write() {
    let mut cluster = Cluster::without_nodes(&["--log-level", "info,repl::rpc::client=debug"]);
    cluster.prepare_next();
    cluster.nodes[LEADER].set_distance(Duration::from_millis(30)).await;
    cluster.nodes[LEADER].start().await;
    cluster.join().await;

    let is_forwarding_connection = |line: &str| line.contains("connected") && line.contains("Forward");
    let is_connected = async || cluster.nodes[FOLLOWER].log().lines().any(is_forwarding_connection).then_some(());
    wait_until("the follower connects", is_connected).await;
}
