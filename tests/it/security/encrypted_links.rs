//! What a relay between two nodes can read.

use serde_json::json;

use crate::support::cluster::{Cluster, Proxy, ReservedAddress};
use crate::support::topics::{SMALL_CHECKPOINTS, publish_until_purged};

const TOPIC: &str = "a-private-topic";
const USER: &str = "a-private-user";
const IN_SNAPSHOT: &str = "a value in the snapshot";
const FORWARDED: &str = "a value that is forwarded";
const JOINING_URL: &str = "http://a-joining-node.test";

/// Lets a second node join, fetch a snapshot and forward writes. Returns which of the texts have passed between the nodes.
async fn readable_texts(mut cluster: Cluster) -> Vec<&'static str> {
    let addresses = [ReservedAddress::new(), ReservedAddress::new()];
    let mut relays = Vec::new();
    for address in &addresses {
        let relay = Proxy::to(&address.address).await;
        relay.record();
        relays.push(relay);
    }
    let peer = |node: usize| ["--peer-listen", &addresses[node].address, "--advertise-peer", &relays[node].address];

    let client = cluster.client.clone();
    cluster.add(&[&peer(0)[..], &["--bootstrap"]].concat()).await;
    client.ensure_topic(cluster.url(0), TOPIC).await;
    client.ensure_topic_with_retention(cluster.url(0), "busy", 10).await;
    let mut messages = vec![client.publish(cluster.url(0), TOPIC, json!(IN_SNAPSHOT)).await];
    let last = client.metric(cluster.url(0), "repl_raft_last_log_index").await.expect("a number");
    publish_until_purged(&cluster, 0, "busy", last).await;

    let client_address = ReservedAddress::new();
    cluster
        .add(
            &[
                &peer(1)[..],
                &["--join", &relays[0].address, "--listen", &client_address.address, "--advertise", JOINING_URL],
            ]
            .concat(),
        )
        .await;
    let url = format!("http://{}", client_address.address);
    messages.push(client.publish(&url, TOPIC, json!(FORWARDED)).await);
    client.post(&url, "/revocations", &json!({ "subject": USER })).await.expect(204);
    client.wait_until_stored(&url, TOPIC, &messages).await;

    let texts = [TOPIC, USER, IN_SNAPSHOT, FORWARDED, JOINING_URL];
    texts.into_iter().filter(|text| relays.iter().any(|relay| relay.has_recorded(text))).collect()
}

#[tokio::test]
async fn a_secret_hides_values_topics_and_users_from_a_relay() {
    let without_secret = Cluster::without_nodes(&SMALL_CHECKPOINTS);
    assert_eq!(readable_texts(without_secret).await, [TOPIC, USER, IN_SNAPSHOT, FORWARDED, JOINING_URL]);

    let mut with_secret = Cluster::without_nodes(&SMALL_CHECKPOINTS);
    with_secret.share_secret();
    assert_eq!(readable_texts(with_secret).await, [""; 0]);
}
