//! Start, shutdown, crash and restart of nodes.

use std::fs;
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::support::cluster::{
    Client, Cluster, Message, Observation, Publisher, ReservedAddress, STABLE_LEADER, StalledSubscriber, Subscriber,
    TRANSFER_LOG, wait_until,
};

/// Publishes until a request fails. Returns all acknowledged messages.
fn publish_until_refused(client: &Client, node: &str, topic: &str) -> JoinHandle<Vec<Message>> {
    let (client, node, topic) = (client.clone(), node.to_owned(), topic.to_owned());
    tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        loop {
            // With an idempotency key, the node itself retries during an election.
            let request = client.publish_request(&node, &topic, &json!(acknowledged.len()));
            let request = request.header("Idempotency-Key", format!("{:032x}", fastrand::u128(..)));
            match client.try_send(request).await {
                Ok(response) if matches!(response.status, 200 | 201) => {
                    acknowledged.push(serde_json::from_value(response.json()).expect("a message"));
                }
                Ok(_) | Err(_) => return acknowledged,
            }
        }
    })
}

#[tokio::test]
async fn a_killed_node_restarts_with_its_data_and_its_identity() {
    for arguments in [&[] as &[&str], &["--bootstrap"]] {
        let mut cluster = Cluster::without_nodes(&[]);
        cluster.add(arguments).await;
        let client = cluster.client.clone();
        client.ensure_topic(cluster.url(0), "orders").await;
        let before = cluster.nodes[0].startup_info().clone();
        let mut messages = Vec::new();
        for round in 0..3 {
            messages.extend(client.publish_all(cluster.url(0), "orders", round * 10..round * 10 + 10).await);
            cluster.nodes[0].kill();
            let now = cluster.nodes[0].start().await;
            assert_eq!((now.node, &now.cluster, &now.url), (before.node, &before.cluster, &before.url));
        }
        cluster.wait_until_replicated("orders", &messages).await;
        let seqs: Vec<u64> = messages.iter().map(|message| message.seq).collect();
        assert_eq!(seqs, (1..=30).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn acknowledged_messages_survive_killing_all_nodes_at_once() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "orders", 1_000_000).await;
    let mut publishers: Vec<_> = (0..12).map(|_| Publisher::start(&client, cluster.urls(), "orders")).collect();
    for publisher in &mut publishers {
        publisher.wait_for_acks(20).await;
    }
    cluster.kill_and_restart_all().await;

    let acknowledged = Publisher::stop_all(publishers).await;
    cluster.wait_until_replicated("orders", &acknowledged).await;
}

#[tokio::test]
async fn a_data_directory_of_an_unknown_version_is_refused_and_left_alone() {
    let mut cluster = Cluster::of(1).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    let node = &mut cluster.nodes[0];
    assert_eq!(node.stop().await, Some(0));
    let identity = node.data_dir().join("node.json");
    let segments = fs::read_dir(node.data_dir().join("log")).expect("a directory");
    let segments = segments.map(|entry| entry.expect("an entry").path());
    let segment =
        segments.filter(|file| file.extension().is_some_and(|suffix| suffix == "seg")).max().expect("a segment");

    for (file, version) in [(identity, 77), (segment, 99)] {
        let before = fs::read(&file).expect("a file");
        let mut bytes = before.clone();
        match file.extension().and_then(|extension| extension.to_str()) {
            Some("json") => {
                let text = String::from_utf8(bytes).expect("UTF-8").replace("\"format\": 2", "\"format\": 77");
                bytes = text.into_bytes();
            }
            // The version follows eight bytes that identify the format.
            _ => bytes[8..12].copy_from_slice(&99_u32.to_le_bytes()),
        }
        fs::write(&file, &bytes).expect("written");
        let (code, text) = node.start_expecting_exit().await;
        assert_eq!(code, Some(1), "{text}");
        let expected = format!("{} has format version {version}", file.display());
        assert!(text.contains(&expected), "{expected}: {text}");
        assert_eq!(fs::read(&file).expect("a file"), bytes);
        fs::write(&file, before).expect("written");
    }
    node.start().await;
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
async fn a_second_process_on_the_same_data_directory_is_refused() {
    let mut cluster = Cluster::of(1).await;
    let data_dir = cluster.nodes[0].data_dir().to_str().expect("a UTF-8 path").to_owned();
    let second = cluster.prepare(&["--data-dir", &data_dir]);
    let (code, text) = cluster.nodes[second].start_expecting_exit().await;

    assert_eq!(code, Some(1));
    assert!(text.contains(&format!("{data_dir} is in use by another process")), "{text}");
    assert!(text.contains("--data-dir") && !text.contains("stopped"), "it exits before it runs: {text}");
    cluster.client.wait_for_readyz(cluster.url(0), 200).await;
}

#[tokio::test]
async fn a_node_that_can_not_write_exits_with_the_cause_and_keeps_all_it_acknowledged() {
    let mut cluster = Cluster::of(1).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    cluster.nodes[0].limit_file_size(true);
    cluster.nodes[0].start().await;
    let url = cluster.url(0).to_owned();
    let mut acknowledged: Vec<Message> = Vec::new();
    loop {
        let request = client.publish_request(&url, "orders", &json!("x".repeat(60_000)));
        match client.try_send(request).await {
            Ok(response) if response.status == 201 => {
                acknowledged.push(serde_json::from_value(response.json()).expect("a message"));
            }
            Ok(_) | Err(_) => break,
        }
    }
    assert!(acknowledged.len() > 10, "{} acknowledged", acknowledged.len());

    let directory = cluster.nodes[0].data_dir().display().to_string();
    let names_cause = |text: &str| {
        let (_, report) = text.rsplit_once("\nerror: ").expect("a report");
        report.contains(&directory) && report.contains("because: File too large")
    };
    let (code, text) = cluster.nodes[0].wait_for_exit().await;
    assert!(code == Some(1) && names_cause(&text), "{text}");

    cluster.nodes[0].limit_file_size(false);
    cluster.nodes[0].start().await;
    let kept = client.messages(&url, "orders").await.expect("a page");
    assert!(kept.starts_with(&acknowledged), "kept {} of {}", kept.len(), acknowledged.len());
}

#[tokio::test]
async fn a_node_without_its_log_refuses_to_start() {
    let mut cluster = Cluster::of(1).await;
    cluster.nodes[0].kill();
    fs::remove_dir_all(cluster.nodes[0].data_dir().join("log")).expect("there was a log");
    let (code, text) = cluster.nodes[0].start_expecting_exit().await;

    assert_eq!(code, Some(1));
    assert!(text.contains("has no log") && text.contains("repl recover"), "{text}");
}

#[tokio::test]
async fn a_node_refuses_to_start_if_its_identity_file_is_missing_or_its_log_directory_is_empty() {
    let mut cluster = Cluster::of(1).await;
    cluster.client.create(cluster.url(0), "orders").await.expect(201);
    // A clean shutdown writes a checkpoint.
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    let dir = cluster.nodes[0].data_dir().to_owned();

    fs::rename(dir.join("node.json"), cluster.path("node.json")).expect("there was an identity");
    let (code, text) = cluster.nodes[0].start_expecting_exit().await;
    assert_eq!(code, Some(1));
    assert!(text.contains("node.json is gone"), "{text}");
    fs::rename(cluster.path("node.json"), dir.join("node.json")).expect("put back");

    // An empty directory, such as that of a volume that isn't mounted, is refused like a missing one.
    let (log, lost) = (dir.join("log"), cluster.path("lost"));
    fs::rename(&log, &lost).expect("there was a log");
    fs::create_dir(&log).expect("created");
    let (code, text) = cluster.nodes[0].start_expecting_exit().await;
    assert_eq!(code, Some(1));
    assert!(text.contains("has no log") && text.contains("repl recover"), "{text}");

    fs::remove_dir(&log).expect("nothing was written there");
    fs::rename(lost, log).expect("put back");
    cluster.nodes[0].start().await;
    cluster.client.get(cluster.url(0), "/topics/orders").await.expect(200);
}

#[tokio::test]
async fn a_signal_stops_a_node_and_ends_its_streams_between_events() {
    for signal in [Signal::INT, Signal::TERM] {
        let mut cluster = Cluster::of(1).await;
        let (client, node) = (cluster.client.clone(), cluster.url(0).to_owned());
        client.ensure_topic(&node, "orders").await;
        let paths = ["/topics/orders/sse", "/sse?topic=orders", "/sse?match=**", "/sse?topic=quiet"];
        let mut subscribers = Vec::new();
        for path in paths {
            subscribers.push(Subscriber::live(&client, &node, path).await);
        }
        let stalled = StalledSubscriber::open(&node, "/topics/orders/sse").await;
        let publishers: Vec<_> = (0..4).map(|_| publish_until_refused(&client, &node, "orders")).collect();
        subscribers[0].wait_until("some messages", |seen| (seen.len() > 100).then_some(())).await;

        cluster.nodes[0].signal(signal);
        let (code, text) = cluster.nodes[0].wait_for_exit().await;
        assert_eq!(code, Some(0), "{text}");
        drop(stalled);
        for subscriber in subscribers {
            let closed =
                |seen: &[Observation]| seen.iter().find(|seen| matches!(seen, Observation::Closed { .. })).cloned();
            let closed = subscriber.wait_until("the end of the stream", closed).await;
            let between_events = matches!(closed, Observation::Closed { graceful: true, mid_event: false, .. });
            assert!(between_events, "{closed:?}");
        }

        cluster.nodes[0].start().await;
        let kept = client.messages(&node, "orders").await.expect("a page");
        for publisher in publishers {
            // Older messages may have been evicted.
            let acknowledged = publisher.await.expect("it ended");
            let retained = acknowledged.iter().filter(|message| message.seq >= kept[0].seq);
            let lost: Vec<_> = retained.filter(|message| !kept.contains(message)).collect();
            assert!(lost.is_empty(), "{lost:?}");
        }
    }
}

#[tokio::test]
async fn a_browser_that_connects_too_early_retries_until_it_is_served() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (listen, first_node) = (ReservedAddress::new(), ReservedAddress::new());
    let early = cluster.prepare(&["--listen", &listen.address, "--join", &first_node.address]);
    cluster.nodes[early].spawn();
    let (client, url) = (cluster.client.clone(), format!("http://{}", listen.address));

    let not_ready = client.wait_for_readyz(&url, 503).await;
    assert_eq!(not_ready.code().as_deref(), Some("not-ready"));
    client.get(&url, "/livez").await.expect(200);
    let refused = client.send(client.publish_request(&url, "orders", &json!(1))).await.expect(503);
    assert_eq!(refused.code().as_deref(), Some("not-ready"));
    for path in ["/sse?topic=orders", "/topics/orders/sse"] {
        let response = client.get(&url, path).await.expect(200);
        assert!(response.media_type.starts_with("text/event-stream"), "{response:?}");
        assert!(response.text.contains("retry: ") && !response.text.contains("data"), "{response:?}");
    }
    let subscriber = Subscriber::of(&client, &url, "/sse?topic=orders");
    subscriber.wait_for_streams(3).await;

    cluster.add(&["--bootstrap", "--peer-listen", &first_node.address]).await;
    cluster.nodes[early].wait_until_serving().await;
    client.wait_for_readyz(&url, 200).await;
    subscriber.wait_for_event("repl.ready").await;
    client.ensure_topic(&url, "orders").await;
    let message = client.publish(&url, "orders", json!("at last")).await;
    subscriber.assert_receives(&[message]).await;
    assert!(!subscriber.seen().iter().any(|seen| matches!(seen, Observation::Refused { .. })));
}

#[tokio::test]
async fn without_a_majority_nothing_is_acknowledged_and_a_pending_write_is_not_reported_as_failed() {
    // The leader has to lead for longer than the publish timeout.
    let mut cluster = Cluster::with(3, &[&["--publish-timeout", "1s"], &STABLE_LEADER[..]].concat()).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    let url = cluster.url(leader).to_owned();
    client.ensure_topic(&url, "orders").await;
    cluster.wait_until_replicated("orders", &[]).await;
    let subscriber = Subscriber::live(&client, &url, "/topics/orders/sse").await;

    for node in &others {
        cluster.nodes[*node].suspend().await;
    }
    let publish = || client.publish_request(&url, "orders", &json!("paid")).header("Idempotency-Key", "order-1");
    let unknown = client.send(publish()).await.expect(504);
    assert_eq!((unknown.code().as_deref(), &unknown.json()["outcome"]), (Some("outcome-unknown"), &json!("unknown")));
    client.wait_for_readyz(&url, 503).await;
    let refused = client.get(&url, "/sse?topic=orders").await.expect(200);
    assert!(!refused.text.contains("data"), "new streams are refused: {refused:?}");

    others.iter().for_each(|node| cluster.nodes[*node].signal(Signal::CONT));
    client.wait_for_readyz(&url, 200).await;
    let response = wait_until("an acknowledgement", async || {
        Some(client.send(publish()).await).filter(|response| matches!(response.status, 200 | 201))
    });
    let stored: Message = serde_json::from_value(response.await.json()).expect("a message");
    cluster.wait_until_replicated("orders", std::slice::from_ref(&stored)).await;
    subscriber.assert_receives(&[stored]).await;
    assert_eq!(subscriber.streams(), 1, "the open stream stays");
}

#[tokio::test]
async fn a_leader_without_a_majority_reports_no_leader_and_stops_at_once() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let (url, id) = (cluster.url(leader).to_owned(), cluster.id(leader));
    for other in (0..3).filter(|node| *node != leader) {
        cluster.nodes[other].kill();
    }

    client.wait_for_readyz(&url, 503).await;
    client
        .wait_for_view(&url, "no leader", |view| {
            view.leader.is_none() && view.ids(|node| node.role == "leader").is_empty()
        })
        .await;
    let view = client
        .wait_for_view(&url, "the others are down", |view| view.ids(|node| node.state == "down").len() == 2)
        .await;
    assert_eq!(view.ids(|node| node.lag.is_some()), [id], "the lag of the others is unknown: {view:?}");
    let down = view.ids(|node| node.last_contact_ms.is_some_and(|silent| silent >= 3_000) && node.connections == 0);
    assert_eq!(down, view.ids(|node| node.id != id), "{view:?}");
    let names_missing_nodes = async || {
        let problem = client.wait_for_readyz(&url, 503).await.json();
        (problem["missing"] == json!(down)).then_some(problem)
    };
    let problem = wait_until("the missing nodes are named", &names_missing_nodes).await;
    assert_eq!((&problem["voters"], &problem["answering"]), (&json!(3), &json!(1)), "{problem}");
    let detail = problem["detail"].as_str().expect("a sentence");
    let missing =
        format!("1 of 3 voters respond, and 2 are needed; no response from node {}, node {}.", down[0], down[1]);
    assert!(detail.ends_with(&missing), "{detail}");
    assert_eq!(cluster.nodes[leader].stop().await, Some(0));
    // After a restart, `/readyz` names the same missing nodes.
    cluster.nodes[leader].spawn();
    wait_until("the missing nodes are named again", names_missing_nodes).await;
    // Without a majority no node can take over, so a transfer would only delay the shutdown.
    let log = cluster.nodes[leader].log();
    assert!(log.contains("stopped") && !log.contains(TRANSFER_LOG), "{log}");
}

#[tokio::test]
async fn a_paused_leader_returns_as_a_follower() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    let old = cluster.leader().await;
    client.ensure_topic(cluster.url(old), "orders").await;
    let subscriber = Subscriber::live(&client, cluster.url(old), "/topics/orders/sse").await;
    cluster.nodes[old].signal(Signal::STOP);
    let other = (old + 1) % 3;
    let old_id = cluster.id(old);
    client.wait_for_new_leader(cluster.url(other), old_id).await;
    let messages = client.publish_all(cluster.url(other), "orders", 0..20).await;
    cluster.nodes[old].signal(Signal::CONT);

    cluster.wait_until_replicated("orders", &messages).await;
    subscriber.assert_receives(&messages).await;
    let message = client.publish(cluster.url(old), "orders", json!("through the old leader")).await;
    cluster.wait_until_replicated("orders", &[messages, vec![message]].concat()).await;
}

#[tokio::test]
async fn writes_in_flight_to_a_paused_leader_are_retried_on_the_new_leader() {
    // Less than the 15 s after which nodes close a silent connection, and than the publish timeout.
    let soon = Duration::from_secs(12);
    let mut cluster = Cluster::with(3, &["--publish-timeout", "60s"]).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let follower = cluster.url((leader + 1) % 3).to_owned();
    // Opens a connection to the leader.
    client.ensure_topic(&follower, "orders").await;

    cluster.nodes[leader].suspend().await;
    let publish = |number: u32| {
        let request = client.publish_request(&follower, "orders", &json!(number));
        let client = client.clone();
        let request = request.header("Idempotency-Key", format!("number {number}"));
        tokio::spawn(async move { tokio::time::timeout(soon, client.send(request)).await })
    };
    let responses: Vec<_> = (0..20).map(publish).collect();
    for response in responses {
        let response = response.await.expect("no panic").expect("a prompt response");
        assert!(matches!(response.status, 200 | 201), "{response:?}");
    }
    cluster.nodes[leader].signal(Signal::CONT);
}

#[tokio::test]
async fn a_write_in_flight_is_not_retried_once_its_idempotency_key_may_have_expired() {
    // The next election begins after the idempotency key has expired.
    let arguments = ["--publish-timeout", "60s", "--election-timeout", "2s", "--key-max-age", "1s"];
    let mut cluster = Cluster::with(3, &arguments).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let follower = cluster.url((leader + 1) % 3).to_owned();
    // Opens a connection to the leader.
    client.ensure_topic(&follower, "orders").await;

    cluster.nodes[leader].suspend().await;
    let publish = client.publish_request(&follower, "orders", &json!(1)).header("Idempotency-Key", "one");
    assert_eq!(client.send(publish).await.expect(504).json()["outcome"], "unknown");
    cluster.nodes[leader].signal(Signal::CONT);
}

#[tokio::test]
async fn a_topic_change_or_deletion_of_unknown_outcome_is_not_retried() {
    // Both requests must reach the leader's connection before another leader is elected.
    let mut cluster = Cluster::with(3, &["--publish-timeout", "60s", "--election-timeout", "2s"]).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let follower = cluster.url((leader + 1) % 3).to_owned();
    // Opens a connection to the leader.
    client.ensure_topic_with_retention(&follower, "changed", 7).await;
    client.ensure_topic(&follower, "deleted").await;

    cluster.nodes[leader].suspend().await;
    let write = |method: Method, topic: &str| client.request(method, &format!("{follower}/topics/{topic}"));
    let change = write(Method::PATCH, "changed").json(&json!({ "retention": { "maxMessages": 8 } }));
    let (changed, deleted) = tokio::join!(client.send(change), client.send(write(Method::DELETE, "deleted")));
    for response in [changed.expect(504), deleted.expect(504)] {
        assert_eq!(response.json()["outcome"], "unknown");
    }
    client.wait_for_new_leader(&follower, cluster.id(leader)).await;
    cluster.nodes[leader].signal(Signal::CONT);

    // The next leader never got the requests, and the old one couldn't commit them.
    cluster.leader().await;
    client.ensure_topic(&follower, "after").await;
    let kept = client.get(&follower, "/topics/changed").await.expect(200);
    assert_eq!(kept.json()["retention"]["maxMessages"], 7);
    client.get(&follower, "/topics/deleted").await.expect(200);
}

#[tokio::test]
async fn a_leader_that_is_stopped_transfers_leadership_first() {
    let mut cluster = Cluster::with(3, &["--publish-timeout", "20s"]).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    client.ensure_topic(cluster.url(leader), "orders").await;
    let other = cluster.url((leader + 1) % 3).to_owned();
    let publisher = publish_until_refused(&client, &other, "orders");
    let subscriber = Subscriber::live(&client, &other, "/topics/orders/sse").await;
    subscriber.wait_until("some messages", |seen| (seen.len() > 20).then_some(())).await;

    assert_eq!(cluster.nodes[leader].stop().await, Some(0));
    let seen = subscriber.seen().len();
    subscriber.wait_until("messages after the leader is gone", |now| (now.len() > seen + 20).then_some(())).await;
    assert!(!publisher.is_finished(), "no publish through another node failed");
    publisher.abort();
    client.wait_for_readyz(&other, 200).await;
}

#[tokio::test]
async fn a_client_at_the_peer_port_is_told_so_and_the_log_names_the_client_port() {
    let cluster = Cluster::of(1).await;
    let node = &cluster.nodes[0];
    let peer_url = format!("http://{}", node.startup_info().peer);

    let response = cluster.client.post(&peer_url, "/topics", &json!({ "name": "news" })).await.expect(503);
    assert!(response.text.contains("Clients use the port of --listen"), "{response:?}");
    node.wait_for_log(&format!("if it is a client, point it at {}", node.url())).await;
}
