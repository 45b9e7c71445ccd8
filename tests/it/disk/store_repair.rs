//! A start never makes damage worse, and damage that is local while a node runs stays local.

use std::fs;
use std::path::PathBuf;

use reqwest::Method;
use serde_json::json;

use crate::support::backup::save_backup;
use crate::support::cluster::{Cluster, Event, Message, Node, ReservedAddress, Subscriber, wait_until};
use crate::support::files::{Damage, content, files_with};
use crate::support::health::{finding, wait_for_finding};
use crate::support::store::{TOPICS, filled, flip, holds_messages, segment_with, segments};
use crate::support::topics::{delete, publish_numbered};

fn database(node: &Node) -> PathBuf {
    let entries = fs::read_dir(node.data_dir().join("state")).expect("a directory").flatten();
    let mut current = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"state-"));
    current.next().expect("a database").path().join("db")
}

/// Damages the rows of a topic beyond correction, in all files that have them, and leaves its name.
fn destroy_rows_of(node: &Node, topic: &str) {
    let start = [&[u8::try_from(topic.len()).expect("a short name")], topic.as_bytes()].concat();
    let files = files_with(&node.data_dir().join("state/segments"), topic);
    let files: Vec<_> = files.into_iter().filter(|file| !holds_messages(file)).collect();
    assert!(files.len() >= 2, "{files:?}");
    for file in files {
        let mut bytes = fs::read(&file).expect("a file");
        let places: Vec<_> = memchr::memmem::find_iter(&bytes, &start).collect();
        places.into_iter().for_each(|at| bytes[at + start.len()..][..8].iter_mut().for_each(|byte| *byte = !*byte));
        fs::write(file, bytes).expect("written");
    }
}

async fn assert_whole(cluster: &Cluster, node: usize, stored: &[Vec<Message>; 2]) {
    for (topic, messages) in TOPICS.iter().zip(stored) {
        cluster.client.wait_until_stored(cluster.url(node), topic, messages).await;
    }
    wait_for_finding(&cluster.client, cluster.url(node), "store_damaged", false).await;
}

/// The seqs that a stream gets up to `repl.ready`, and 0 for each gap.
async fn replay(cluster: &Cluster, topic: &str) -> Vec<u64> {
    let subscriber = Subscriber::of(&cluster.client, cluster.url(0), &format!("/sse?topic={topic}&after=earliest"));
    subscriber.wait_for_event("repl.ready").await;
    let seq = |event: Event| match event.kind.as_str() {
        "message" => event.json()["seq"].as_u64(),
        "repl.gap" if event.json()["topics"] == json!([topic]) => Some(0),
        _ => None,
    };
    subscriber.events().into_iter().filter_map(seq).collect()
}

async fn seqs(cluster: &Cluster, url: &str, topic: &str) -> Vec<u64> {
    let messages = wait_until("the topic is read", async || cluster.client.messages(url, topic).await).await;
    messages.iter().map(|message| message.seq).collect()
}

#[tokio::test]
async fn a_failed_start_leaves_the_store_unchanged_and_the_next_start_has_all_data() {
    let (mut cluster, stored) = filled(1).await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    let (data_dir, away, db) = (cluster.nodes[0].data_dir(), cluster.path("away"), database(&cluster.nodes[0]));
    let (state, intact) = (data_dir.join("state"), fs::read(&db).expect("a file"));
    let mut refuses = async |what: &str| {
        let before = content(&state);
        assert!(!cluster.nodes[0].try_start().await, "{what}");
        assert!(content(&state) == before && !data_dir.join("state-damaged-1").exists(), "{what}");
    };

    // Either of the two is enough.
    fs::remove_file(db.with_file_name("copy")).expect("removed");
    let used = intact.iter().rposition(|byte| *byte != 0).expect("it has rows");
    fs::write(&db, &intact[..used / 10]).expect("written");
    refuses("sled falls back to an early commit").await;
    fs::write(&db, &intact).expect("written");
    let [log, identity, segments] = ["log", "node.json", "state/segments"].map(|part| data_dir.join(part));
    for part in [&db, db.parent().expect("its directory"), &segments, &state, &log, &identity] {
        fs::rename(part, &away).expect("moved");
        refuses(&part.display().to_string()).await;
        assert!(!part.exists(), "{}", part.display());
        fs::rename(&away, part).expect("put back");
    }
    cluster.nodes[0].start().await;
    assert_whole(&cluster, 0, &stored).await;
}

#[tokio::test]
async fn a_single_node_with_a_damaged_message_still_serves_and_backs_up_the_other_messages() {
    let (mut cluster, [_, billing]) = filled(1).await;
    let (client, (earlier, _)) = (cluster.client.clone(), save_backup(&cluster, 0).await);
    cluster.nodes[0].kill();
    // A row has eight of them.
    flip(&cluster.nodes[0], "orders/30/");
    let url = cluster.nodes[0].start().await.url;

    client.wait_until_stored(&url, "billing", &billing).await;
    client.get(&url, "/topics/orders/messages?limit=100").await.expect(500);
    assert_eq!(replay(&cluster, "orders").await, Vec::from_iter((1..=28).chain([0]).chain(37..=60)));
    let cause = finding(&client, &url, "store_damaged").await["cause"].to_string();
    assert!(cause.contains("orders") && cause.contains("newest 24 ") && !cause.contains("billing"), "{cause}");

    let (code, text) = cluster.nodes[0].run(&["backup", "save", "--force", earlier.to_str().expect("UTF-8")]).await;
    assert!(code == Some(1) && text.contains("not replaced"), "{text}");
    let (backup, text) = save_backup(&cluster, 0).await;
    assert!(text.contains("lacks 36 messages"), "{text}");
    let other = cluster.path("other");
    let (_, text) = cluster.nodes[0].run(&["backup", "save", "--output", "json", other.to_str().expect("UTF-8")]).await;
    assert!(text.contains(r#""missingMessages":36"#), "{text}");
    let patch = client.request(Method::PATCH, &format!("{url}/topics/orders"));
    client.send(patch.json(&json!({ "retention": { "maxMessages": 24 } }))).await.expect(200);
    wait_for_finding(&client, &url, "store_damaged", false).await;
    assert_eq!(seqs(&cluster, &url, "orders").await, Vec::from_iter(37..=60));

    let mut restored = Node::new(&cluster.path("restored"), &[]);
    assert_eq!(restored.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await.0, Some(0));
    let restored_url = restored.start().await.url;
    assert_eq!(seqs(&cluster, &restored_url, "orders").await, Vec::from_iter(37..=60));
    assert_eq!(seqs(&cluster, &restored_url, "billing").await, Vec::from_iter(1..=60));
    assert!(!cluster.nodes[0].log().contains("refused a peer"), "the restored node leaves the original alone");
}

#[tokio::test]
async fn a_single_node_starts_without_a_missing_segment_and_uses_it_again_once_it_is_restored() {
    let (mut cluster, [orders, billing]) = filled(1).await;
    let (client, away) = (cluster.client.clone(), cluster.path("away"));
    cluster.nodes[0].kill();
    let segment = segment_with(&cluster.nodes[0], "orders/30/");
    fs::rename(&segment, &away).expect("moved");
    let url = cluster.nodes[0].start().await.url;
    client.wait_until_stored(&url, "billing", &billing).await;
    assert_eq!(replay(&cluster, "orders").await, Vec::from_iter((1..=20).chain([0]).chain(41..=60)));
    let after_lost = format!("/topics/orders/messages?after={}", orders[38].id);
    client.get(&url, &after_lost).await.expect(500);
    client.get(&url, &format!("/topics/orders/messages?limit=100&before={}", orders[21].id)).await.expect(500);
    assert!(finding(&client, &url, "store_damaged").await["cause"].to_string().contains("newest 20 "));

    // Meanwhile it evicts some of the lost ones, and stores that.
    let patch = client.request(Method::PATCH, &format!("{url}/topics/orders"));
    client.send(patch.json(&json!({ "retention": { "maxMessages": 35 } }))).await.expect(200);
    assert!(save_backup(&cluster, 0).await.1.contains("lacks 15 messages"));
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    fs::rename(&away, &segment).expect("put back");
    let stored = [orders[25..].to_vec(), billing];
    for _ in 0..2 {
        cluster.nodes[0].start().await;
        assert_whole(&cluster, 0, &stored).await;
        publish_numbered(&client, cluster.url(0), "orders", 30..31).await.expect(200);
        cluster.nodes[0].kill();
    }

    fs::remove_file(&segment).expect("removed");
    let url = cluster.nodes[0].start().await.url;
    let joined = cluster.prepare_next();
    cluster.nodes[joined].spawn();
    cluster.nodes[joined].wait_for_log("can't join yet").await;
    delete(&client, &url, "orders").await;
    wait_for_finding(&client, &url, "store_damaged", false).await;
    cluster.nodes[joined].wait_until_serving().await;
    client.wait_until_stored(cluster.url(joined), "billing", &stored[1]).await;
    cluster.nodes[0].admin(&["verify"]).await;
}

#[tokio::test]
async fn a_single_node_loses_no_messages_if_idempotency_keys_or_a_segment_table_are_damaged() {
    let (mut cluster, stored) = filled(1).await;
    let client = cluster.client.clone();
    cluster.nodes[0].kill();
    Damage::BitAtEnd.apply(&segment_with(&cluster.nodes[0], "billing/10/"));
    cluster.nodes[0].start().await;
    assert_whole(&cluster, 0, &stored).await;

    cluster.nodes[0].kill();
    flip(&cluster.nodes[0], "key of orders 30.");
    let url = cluster.nodes[0].start().await.url;
    client.wait_until_stored(&url, "orders", &stored[0]).await;
    assert!(finding(&client, &url, "store_damaged").await["cause"].to_string().contains("only idempotency keys"));
    assert!(!save_backup(&cluster, 0).await.1.contains("lacks"));
    for remembered in [10, 50] {
        publish_numbered(&client, &url, "orders", remembered..remembered + 1).await.expect(200);
    }
    let retry = json!({ "value": 1, "key": "key of orders 30." });
    assert_eq!(client.post(&url, "/topics/orders?ageMs=300000", &retry).await.code().as_deref(), Some("key-forgotten"));
}

#[tokio::test]
async fn damage_to_the_database_of_a_running_node_loses_nothing() {
    let (mut cluster, stored) = filled(1).await;
    Damage::ZerosInSecondHalf.apply(&database(&cluster.nodes[0]));
    cluster.nodes[0].kill();
    cluster.nodes[0].start().await;
    assert!(cluster.nodes[0].log().contains("database is damaged"));
    assert_whole(&cluster, 0, &stored).await;
}

#[tokio::test]
async fn damaged_topic_rows_are_rewritten_by_any_operation_that_finds_them() {
    let (mut cluster, mut stored) = filled(1).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    let repairs = |cluster: &Cluster| cluster.nodes[0].log().matches("repaired the store").count();
    // A checkpoint needs no old row.
    destroy_rows_of(&cluster.nodes[0], "orders");
    stored[0].push(client.publish(&url, "orders", json!("one more")).await);
    assert!(!save_backup(&cluster, 0).await.1.contains("lacks"));

    let before = repairs(&cluster);
    destroy_rows_of(&cluster.nodes[0], "billing");
    assert!(!save_backup(&cluster, 0).await.1.contains("lacks"));
    wait_until("the repair is logged", async || (repairs(&cluster) > before).then_some(())).await;

    let before = repairs(&cluster);
    destroy_rows_of(&cluster.nodes[0], "orders");
    assert!(cluster.nodes[0].stop().await == Some(0) && repairs(&cluster) > before);
    cluster.nodes[0].start().await;
    assert_whole(&cluster, 0, &stored).await;
}

#[tokio::test]
async fn a_single_node_loses_only_the_topic_whose_row_is_lost_and_names_it() {
    let (mut cluster, [orders, billing]) = filled(1).await;
    let client = cluster.client.clone();
    cluster.nodes[0].kill();
    destroy_rows_of(&cluster.nodes[0], "orders");
    let url = cluster.nodes[0].start().await.url;
    client.wait_until_stored(&url, "billing", &billing).await;
    client.get(&url, "/topics/orders").await.expect(404);
    let cause = finding(&client, &url, "store_damaged").await["cause"].to_string();
    assert!(cause.contains("orders") && !cause.contains("billing"), "{cause}");
    let resumed = Subscriber::of(&client, &url, &format!("/sse?topic=orders&after={}", orders[9].id));
    resumed.wait_for_event("repl.gap").await;
    drop(resumed);

    let again = [client.publish(&url, "orders", json!("again")).await];
    assert!(!save_backup(&cluster, 0).await.1.contains("lacks"));
    cluster.nodes[0].kill();
    cluster.nodes[0].start().await;
    assert_whole(&cluster, 0, &[again.to_vec(), billing]).await;
}

#[tokio::test]
async fn one_of_three_nodes_gets_a_topic_back_whose_row_is_lost() {
    let (mut cluster, stored) = filled(3).await;
    cluster.nodes[2].kill();
    destroy_rows_of(&cluster.nodes[2], "orders");
    cluster.nodes[2].start().await;
    assert_whole(&cluster, 2, &stored).await;
    cluster.nodes[0].admin(&["verify"]).await;
}

#[tokio::test]
async fn a_database_with_a_damaged_header_is_rewritten_so_that_later_commits_survive_a_restart() {
    let (mut cluster, mut stored) = filled(1).await;
    // Then sled may find its rows without the header of its file.
    cluster.nodes[0].kill();
    cluster.nodes[0].set_arguments(&["--checkpoint-bytes", "1GiB"]);
    cluster.nodes[0].start().await;
    cluster.nodes[0].kill();
    Damage::BitAtStart.apply(&database(&cluster.nodes[0]));
    cluster.nodes[0].set_arguments(&["--erase-within", "1s"]);
    let url = cluster.nodes[0].start().await.url;
    stored[0].push(cluster.client.publish(&url, "orders", json!("the last one")).await);
    let log = cluster.nodes[0].data_dir().join("log");
    wait_until("only the store has it", async || files_with(&log, "the last one").is_empty().then_some(())).await;
    cluster.nodes[0].kill();
    fs::remove_file(database(&cluster.nodes[0]).with_file_name("copy")).expect("removed");
    cluster.nodes[0].start().await;
    assert_whole(&cluster, 0, &stored).await;
}

#[tokio::test]
async fn one_failed_read_repairs_all_lost_segments_and_a_damaged_store_moved_aside_is_reported() {
    let (mut cluster, stored) = filled(3).await;
    let (client, url) = (cluster.client.clone(), cluster.url(2).to_owned());
    segments(&cluster, 2).iter().for_each(|file| fs::remove_file(file).expect("removed"));
    client.get(&url, "/topics/orders/messages?limit=1").await.expect(500);
    let dir = cluster.nodes[2].data_dir().join("state");
    for text in ["orders/59/", "billing/0/", "billing/30/", "billing/59/"] {
        wait_until("what nobody has read is repaired", async || files_with(&dir, text).pop()).await;
    }
    assert_whole(&cluster, 2, &stored).await;

    cluster.nodes[2].kill();
    fs::remove_file(segment_with(&cluster.nodes[2], "orders/30/")).expect("removed");
    cluster.nodes[2].start().await;
    assert_whole(&cluster, 2, &stored).await;
    wait_for_finding(&client, cluster.url(0), "store_set_aside", true).await;
    assert!(client.metric(&url, "repl_store_set_aside_bytes").await > Some(0));
    fs::remove_dir_all(cluster.nodes[2].data_dir().join("state-damaged-1")).expect("it is there");
    wait_for_finding(&client, cluster.url(0), "store_set_aside", false).await;
}

#[tokio::test]
async fn a_restore_accepts_the_directory_of_a_node_that_never_joined_a_cluster() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let messages = cluster.client.publish_all(cluster.url(0), "orders", 0..3).await;
    let (backup, _) = save_backup(&cluster, 0).await;
    // It has waited for a cluster in vain.
    let nowhere = ReservedAddress::new();
    let mut node = Node::new(&cluster.path("restored"), &["--join", &nowhere.address]);
    fs::create_dir_all(node.data_dir().join("lost+found")).expect("a directory");
    node.spawn();
    wait_until("it has a log", async || node.data_dir().join("log/0000000000000001.seg").exists().then_some(())).await;
    node.stop().await;

    let (code, text) = node.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await;
    assert_eq!(code, Some(0), "{text}");
    node.set_arguments(&[]);
    let url = node.start().await.url;
    assert_eq!(seqs(&cluster, &url, "orders").await.len(), messages.len());
}
