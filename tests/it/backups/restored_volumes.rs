//! A platform restores the volumes of all nodes from snapshots, and nobody runs `repl recover`.

use crate::support::backup::{roll_back_all, snapshot_all};
use crate::support::cluster::{Cluster, Event, Message, Subscriber, Subscription, hub};

/// Publishes two orders, and three more that a restore loses. Returns the two, and the last that was lost.
async fn lose_orders(cluster: &mut Cluster) -> (Vec<Message>, Message) {
    let kept = cluster.client.publish_all(cluster.url(0), "orders", 0..2).await;
    let copies = snapshot_all(cluster).await;
    let mut lost = cluster.client.publish_all(cluster.url(0), "orders", 2..5).await;
    roll_back_all(cluster, &copies).await;
    (kept, lost.pop().expect("an order"))
}

fn resume(cluster: &Cluster, path: &str, after: &Message) -> Subscriber {
    Subscriber::start(&cluster.client, Subscription::new([cluster.url(0)], path).after(&after.id))
}

fn gap_reasons(events: &[Event]) -> Vec<String> {
    let gaps = events.iter().filter(|event| event.kind == "repl.gap");
    gaps.map(|gap| gap.json()["reason"].as_str().expect("a reason").to_owned()).collect()
}

async fn check_lost_cursor(size: usize) {
    let mut cluster = Cluster::with(size, &["--auto-create"]).await;
    let (kept, lost) = lose_orders(&mut cluster).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let history = format!("/topics/orders/messages?after={}", lost.id);

    // At first, the cursor is ahead of the cluster.
    assert_eq!(client.get(url, &history).await.code().as_deref(), Some("foreign-cursor"));
    let early = resume(&cluster, "/topics/orders/sse", &lost);
    early.assert_receives(&kept).await;
    let waiting = resume(&cluster, "/topics/orders/sse", &lost);
    waiting.wait_for_streams(1).await;

    let new = client.publish_all(url, "orders", 5..10).await;
    assert!(new.iter().all(|message| message.id != lost.id));
    let all = [&kept[..], &new].concat();
    for stream in [early, waiting, resume(&cluster, "/sse?match=*", &lost)] {
        stream.assert_receives(&all).await;
        assert_eq!(gap_reasons(&stream.events()), ["epoch"]);
    }
    assert_eq!(client.get(url, &history).await.code().as_deref(), Some("foreign-cursor"));

    let poll = client.get(url, &format!("/sse?topic=orders&wait=10s&after={}", lost.id)).await.expect(200).text;
    assert!(poll.contains(r#""reason":"epoch""#) && all.iter().all(|message| poll.contains(&message.id)), "{poll}");

    let latest = resume(&cluster, "/sse?match=*&tail=latest", &lost);
    latest.wait_for_event("repl.reset").await;
    assert_eq!(latest.wait_for_event("message").await.json()["id"], new[4].id);

    // A cursor from before the snapshot has missed nothing that the cluster knows of.
    let intact = resume(&cluster, "/topics/orders/sse", &kept[1]);
    intact.assert_receives(&new).await;
    assert!(gap_reasons(&intact.events()).is_empty());
}

#[tokio::test]
async fn a_cursor_from_the_lost_time_gets_a_gap_and_the_retained_messages_from_a_single_node() {
    check_lost_cursor(1).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_cursor_from_the_lost_time_gets_a_gap_and_the_retained_messages_from_a_cluster() {
    check_lost_cursor(3).await;
}

#[tokio::test]
async fn the_hub_replays_its_history_for_the_id_of_a_lost_update() {
    let key = hub::KeyFile::new();
    let mut cluster = Cluster::with(1, &key.arguments(&[])).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    let publish = async |data| {
        client.send(hub::publish_request(&client, &url, &[("topic", "a"), ("data", data)])).await.expect(200).text
    };

    publish("kept").await;
    let copies = snapshot_all(&cluster).await;
    let lost = publish("lost").await;
    roll_back_all(&mut cluster, &copies).await;
    publish("new").await;
    publish("newer").await;

    let subscription = Subscription::new([url.as_str()], &format!("{}?topic=a", hub::PATH)).after(&lost);
    let updates = hub::read_until(&Subscriber::start(&client, subscription), "newer").await;
    assert_eq!(Vec::from_iter(updates.into_iter().map(|update| update.data)), ["kept", "new", "newer"]);
}
