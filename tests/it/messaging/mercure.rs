//! The Mercure hub across nodes, restarts and failures.

use std::cell::Cell;

use futures_util::future::join_all;
use serde_json::Value;

use crate::chaos::history::Update;
use crate::support::backup::save_backup;
use crate::support::cluster::hub::{self, KeyFile, PATH};
use crate::support::cluster::{Cluster, Observation, STABLE_LEADER, Subscriber, Subscription, wait_until};
use crate::support::store::flip;

const TOPIC: &str = "https://example.com/books/1";

/// Publishes an update whose data is also its id.
async fn publish(cluster: &Cluster, id: &str) {
    let request = hub::publish_request(&cluster.client, cluster.url(0), &[("topic", TOPIC), ("id", id), ("data", id)]);
    let response = cluster.client.send_with_retries(request.header("Idempotency-Key", id)).await;
    assert_eq!(response.expect(200).text, id);
}

/// The ids that a node replays after one id, up to another.
async fn replay(cluster: &Cluster, node: usize, after: &str, last: &str) -> Vec<String> {
    let subscription = Subscription::new([cluster.url(node)], &format!("{PATH}?topic={TOPIC}")).after(after);
    let subscriber = Subscriber::start(&cluster.client, subscription);
    hub::read_until(&subscriber, last).await.into_iter().map(|update| update.id).collect()
}

/// Waits until a node lists subscriptions of exactly these topics. Returns them, ordered by topic.
async fn wait_for_list(cluster: &Cluster, node: usize, topics: &[&str]) -> Vec<Value> {
    let path = format!("{PATH}/subscriptions?authorization={}", hub::token());
    wait_until(&format!("subscriptions of {topics:?}"), async || {
        let response = cluster.client.get(cluster.url(node), &path).await;
        let document = (!matches!(response.status, 503 | 504)).then(|| response.expect(200).json())?;
        let mut listed = document["subscriptions"].as_array().expect("a list").clone();
        listed.sort_by_key(|one| one["topic"].to_string());
        listed.iter().map(|one| &one["topic"]).eq(topics).then_some(listed)
    })
    .await
}

#[tokio::test]
async fn subscriptions_are_listed_by_topic_and_by_id() {
    let key = KeyFile::new();
    let cluster = Cluster::with(1, &key.arguments(&["--mercure-subscriptions"])).await;
    let _subscriber = Subscriber::of(&cluster.client, cluster.url(0), &format!("{PATH}?topic=a&topic=b"));
    let listed = wait_for_list(&cluster, 0, &["a", "b"]).await;
    let get = async |path: &str| {
        cluster.client.get(cluster.url(0), &format!("{path}?authorization={}", hub::token())).await.expect(200).json()
    };
    assert_eq!(get(&format!("{PATH}/subscriptions/a")).await["subscriptions"], Value::from(&listed[..1]));
    assert_eq!(get(listed[1]["id"].as_str().expect("a path")).await["topic"], "b");
}

#[tokio::test]
async fn a_stream_resumes_from_a_publisher_assigned_id_on_another_node_and_after_a_restart() {
    let key = KeyFile::new();
    let mut cluster = Cluster::with(3, &key.arguments(&[])).await;
    for id in ["one", "two", "three"] {
        publish(&cluster, id).await;
    }
    assert_eq!(replay(&cluster, 2, "one", "three").await, ["two", "three"]);

    // A clean shutdown writes a checkpoint.
    assert_eq!(cluster.nodes[2].stop().await, Some(0));
    publish(&cluster, "four").await;
    publish(&cluster, "five").await;
    cluster.nodes[2].start().await;
    assert_eq!(replay(&cluster, 2, "four", "five").await, ["five"]);
    assert_eq!(replay(&cluster, 2, "two", "five").await, ["three", "four", "five"]);
}

#[tokio::test]
async fn a_single_node_skips_a_damaged_update_in_a_replay_and_signals_the_gap_in_last_event_id() {
    let key = KeyFile::new();
    let mut cluster = Cluster::with(1, &key.arguments(&["--erase-within", "1s"])).await;
    // Each gets a row of its own.
    for id in ["one", "two", "hurt", "four", "five"] {
        publish(&cluster, id).await;
        save_backup(&cluster, 0).await;
    }
    cluster.nodes[0].wait_for_log("purging the log").await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    flip(&cluster.nodes[0], "\"hurt\"");
    cluster.nodes[0].start().await;
    assert_eq!(replay(&cluster, 0, "one", "five").await, ["two", "four", "five"]);
    for (after, resumed_after) in [("one", "earliest"), ("four", "four")] {
        let request = cluster.client.request(reqwest::Method::GET, &format!("{}{PATH}?topic={TOPIC}", cluster.url(0)));
        let response = request.header("Last-Event-ID", after).send().await.expect("a stream");
        assert_eq!(response.headers()["Last-Event-ID"], resumed_after);
    }
}

#[tokio::test]
async fn publishes_without_an_idempotency_key_survive_a_failover_and_arrive_once() {
    const PUBLISHERS: usize = 8;
    const UPDATES_EACH: usize = 20;
    let key = KeyFile::new();
    // On a busy machine an election may take longer than the default.
    let mut cluster = Cluster::with(3, &key.arguments(&["--publish-timeout", "25s"])).await;
    let leader = cluster.leader().await;
    let [follower, other] = [1, 2].map(|step| cluster.url((leader + step) % 3).to_owned());
    let client = &cluster.client;
    let subscriber = Subscriber::of(client, &other, &hub::history_of(TOPIC));
    let send_once = async |data: String| {
        let request = hub::publish_request(client, &follower, &[("topic", TOPIC), ("data", &data)]);
        Update { id: client.send(request).await.expect(200).text, data }
    };
    let leader = Cell::new(Some(&mut cluster.nodes[leader]));
    let publisher = async |publisher| {
        let mut updates = Vec::new();
        for number in 0..UPDATES_EACH {
            // The first to get this far kills the leader, while the others wait for responses.
            if number == UPDATES_EACH / 2
                && let Some(leader) = leader.take()
            {
                leader.kill();
            }
            updates.push(send_once(format!("{publisher}-{number}")).await);
        }
        updates
    };
    let mut acknowledged = join_all((0..PUBLISHERS).map(&publisher)).await.concat();
    acknowledged.sort();
    acknowledged.push(send_once("last".to_owned()).await);
    assert_eq!(hub::read_until(&subscriber, "last").await, acknowledged);
}

#[tokio::test]
#[ignore = "slow"]
async fn subscriptions_are_listed_on_every_node_and_removed_when_their_node_is_killed() {
    let key = KeyFile::new();
    let arguments = [&["--mercure-subscriptions", "--presence-grace", "2s"], &STABLE_LEADER[..]].concat();
    let mut cluster = Cluster::with(3, &key.arguments(&arguments)).await;
    let survivor = cluster.leader().await;
    let killed = (survivor + 1) % 3;
    let path = format!("{}&authorization={}", hub::history_of("*"), hub::token());
    let watcher = Subscriber::of(&cluster.client, cluster.url(survivor), &path);
    let subscriber = Subscriber::of(&cluster.client, cluster.url(killed), &format!("{PATH}?topic=a&topic=b"));
    let listed = wait_for_list(&cluster, survivor, &["*", "a", "b"]).await;
    for node in 0..3 {
        wait_for_list(&cluster, node, &["*", "a", "b"]).await;
    }

    cluster.nodes[killed].kill();
    drop(subscriber);
    for subscription in &listed[1..] {
        let has_ended = |seen: &[Observation]| {
            let documents = seen.iter().filter_map(|seen| Some(seen.as_event()?.json()));
            let own = documents.filter(|document| document["id"] == subscription["id"]);
            let states: Vec<_> = own.map(|document| document["active"].as_bool()).collect();
            states.ends_with(&[Some(true), Some(false)]).then_some(())
        };
        watcher.wait_until("the beginning and the end of a subscription", has_ended).await;
    }
    cluster.nodes[killed].start().await;
    for node in 0..3 {
        wait_for_list(&cluster, node, &["*"]).await;
    }
    cluster.nodes[survivor].admin(&["verify"]).await;
}

#[tokio::test]
async fn a_changed_history_limit_applies_after_a_restart() {
    let key = KeyFile::new();
    let mut cluster = Cluster::with(1, &key.arguments(&["--mercure-history", "4"])).await;
    for id in ["a", "b", "c", "d", "e"] {
        publish(&cluster, id).await;
    }
    assert_eq!(replay(&cluster, 0, "earliest", "e").await, ["b", "c", "d", "e"]);

    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    cluster.nodes[0].set_arguments(&key.arguments(&["--bootstrap", "--mercure-history", "2"]));
    cluster.nodes[0].start().await;
    wait_until("two updates are kept", async || {
        (replay(&cluster, 0, "earliest", "e").await == ["d", "e"]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn subscription_events_do_not_evict_published_updates_from_the_history() {
    let key = KeyFile::new();
    let cluster = Cluster::with(1, &key.arguments(&["--mercure-subscriptions", "--mercure-history", "5"])).await;
    publish(&cluster, "one").await;
    publish(&cluster, "two").await;
    let topics = ["0", "1", "2", "3", "4", "5"];
    let reader = Subscriber::of(&cluster.client, cluster.url(0), &format!("{PATH}?topic={}", topics.join("&topic=")));
    wait_for_list(&cluster, 0, &topics).await;
    drop(reader);
    wait_for_list(&cluster, 0, &[]).await;
    assert_eq!(replay(&cluster, 0, "one", "two").await, ["two"]);
}
