//! Presence of users while their nodes stop, fail and return.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::cluster::{
    Client, Cluster, Event, Network, Observation, STABLE_LEADER, Subscriber, Subscription, wait_until,
};
use crate::support::health;

/// Too short for any client to come back in.
const SHORT_GRACE: [&str; 2] = ["--presence-grace", "100ms"];

/// The members of a topic, as computed from `repl.presence` events.
#[derive(Debug, Default)]
struct MemberList {
    version: u64,
    members: BTreeSet<String>,
    /// How often each user joined or left, by the events that report changes.
    joined: BTreeMap<String, usize>,
    left: BTreeMap<String, usize>,
}

impl MemberList {
    fn of(seen: &[Observation]) -> Self {
        let mut list = Self::default();
        let events = seen.iter().filter_map(Observation::as_event).filter(|event| event.kind == "repl.presence");
        events.map(Event::json).filter(|event| event["topic"] == "room").for_each(|event| list.apply(&event));
        list
    }

    fn apply(&mut self, event: &Value) {
        let version = event["version"].as_u64().expect("a version");
        if let Some(members) = event["members"].as_array() {
            self.version = version;
            self.members = ids(members);
        } else if version > self.version {
            self.version = version;
            for id in ids(event["joined"].as_array().expect("a list")) {
                *self.joined.entry(id.clone()).or_default() += 1;
                assert!(self.members.insert(id), "a user who joins was absent: {event}");
            }
            for id in event["left"].as_array().expect("a list") {
                let id = id.as_str().expect("an id");
                *self.left.entry(id.to_owned()).or_default() += 1;
                assert!(self.members.remove(id), "a user who leaves was present: {event}");
            }
        }
    }
}

fn ids(members: &[Value]) -> BTreeSet<String> {
    members.iter().map(|member| member["id"].as_str().expect("an id").to_owned()).collect()
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

/// Waits until a watcher (a subscriber of presence events) sees exactly these members.
async fn wait_for_members(watcher: &Subscriber, members: &BTreeSet<String>) {
    let what = format!("a watcher sees {} members", members.len());
    watcher.wait_until(&what, |seen| (MemberList::of(seen).members == *members).then_some(())).await;
}

/// Waits until a node lists exactly these members.
async fn wait_for_listed_members(client: &Client, node: &str, members: &BTreeSet<String>) {
    let what = format!("{node} lists {} members", members.len());
    wait_until(&what, async || {
        let page = client.get(node, "/topics/room/presence").await;
        (page.status == 200 && ids(page.json()["members"].as_array()?) == *members).then_some(())
    })
    .await;
}

async fn create_room(cluster: &Cluster) {
    cluster.client.ensure_topic_with(cluster.url(0), &json!({"name": "room", "presence": true})).await;
}

/// The lines that a node, as the leader, has logged about nodes that it presumed dead.
fn presumed_dead(cluster: &Cluster, node: usize) -> Vec<String> {
    let log = cluster.nodes[node].log();
    log.lines().filter(|line| line.contains("removed the members of a lost node")).map(str::to_owned).collect()
}

/// A subscriber of the room as this user. It starts at the first node, and reconnects to the others in turn.
fn reader(client: &Client, user: &str, nodes: &[&String]) -> Subscriber {
    let path = format!("/sse?topic=room&topic=inbox:{user}&as={user}");
    Subscriber::start(client, Subscription::new(nodes.iter().map(|node| node.as_str()), &path))
}

/// Lets a user open and close a tab on a node that serves. The grace of these members would have run out before theirs.
async fn assert_members_outlast_a_visit(client: &Client, node: &String, members: &[&str]) {
    let visitor = reader(client, "visitor", &[node]);
    wait_for_listed_members(client, node, &names(&[members, &["visitor"]].concat())).await;
    drop(visitor);
    wait_for_listed_members(client, node, &names(members)).await;
}

#[tokio::test]
async fn subscribers_of_a_missing_topic_see_each_others_presence_without_creating_it() {
    let cluster = Cluster::with(3, &[&SHORT_GRACE[..], &STABLE_LEADER, &["--max-topics", "1"]].concat()).await;
    let (client, urls) = (&cluster.client, cluster.urls());
    let watcher = Subscriber::live(client, &urls[0], "/sse?presence=room").await;
    let _ada = Subscriber::live(client, &urls[1], "/sse?topic=room&as=ada").await;
    assert_eq!(client.get(&urls[0], "/topics/room/presence").await.expect(404).json().get("count"), None);
    let policy = client.request(Method::PUT, &format!("{}/policies/**", urls[0]));
    client.send(policy.json(&json!({ "presence": true }))).await.expect(201);
    assert_eq!(client.get(&urls[0], "/topics/empty/presence").await.expect(404).json()["count"], 0);

    let many: String = (0..200).map(|number| format!("&topic=room-{number}")).collect();
    let bob = Subscriber::live(client, &urls[2], &format!("/sse?topic=room&as=bob{many}")).await;
    wait_for_members(&watcher, &names(&["ada", "bob"])).await;
    assert_eq!(client.get(&urls[0], "/users/bob/presence").await.json()["topics"].as_array().map(Vec::len), Some(201));
    assert_eq!(client.get(&urls[0], "/topics").await.json()["topics"], json!([]));

    client.post(&urls[0], "/topics", &json!({ "name": "room", "retention": { "maxMessages": 5 } })).await.expect(201);
    drop(bob);
    wait_for_members(&watcher, &names(&["ada"])).await;
    assert_eq!(MemberList::of(&watcher.seen()).left, BTreeMap::from([("bob".to_owned(), 1)]));

    // No publish would bring it back.
    client.send(client.request(Method::DELETE, &format!("{}/topics/room", urls[0]))).await.expect(204);
    wait_for_members(&watcher, &names(&[])).await;
    assert_eq!(client.get(&urls[0], "/topics/room/presence").await.expect(404).json().get("count"), None);
}

#[tokio::test]
#[ignore = "slow"]
async fn users_who_reconnect_stay_present_when_their_node_is_killed_or_stopped() {
    let mut cluster = Cluster::with(3, &SHORT_GRACE).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    for inbox in ["inbox:ada", "inbox:bob"] {
        client.ensure_topic(&urls[0], inbox).await;
    }
    let leader = cluster.leader().await;
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let watchers = [
        Subscriber::live(&client, &urls[one], "/sse?presence=room&user=ada").await,
        Subscriber::live(&client, &urls[other], "/sse?presence=room").await,
    ];
    let ada = reader(&client, "ada", &[&urls[leader], &urls[one]]);
    let bob = reader(&client, "bob", &[&urls[other]]);
    let eve = reader(&client, "eve", &[&urls[leader]]);
    for watcher in &watchers {
        wait_for_members(watcher, &names(&["ada", "bob", "eve"])).await;
    }
    let mut in_room = vec![client.publish(&urls[leader], "room", json!("hello")).await];
    let mut to_ada = vec![in_room[0].clone(), client.publish(&urls[other], "inbox:ada", json!("psst")).await];

    cluster.nodes[leader].kill();
    in_room.push(client.publish(&urls[one], "room", json!("still here?")).await);
    to_ada.push(in_room[1].clone());
    to_ada.push(client.publish(&urls[other], "inbox:ada", json!("in private")).await);
    let to_bob = client.publish(&urls[one], "inbox:bob", json!("yes")).await;
    bob.assert_receives(&[&in_room[..], &[to_bob]].concat()).await;
    ada.assert_receives(&to_ada).await;

    // Only the user that didn't reconnect has left, and only once.
    for watcher in &watchers {
        wait_for_members(watcher, &names(&["ada", "bob"])).await;
        let list = MemberList::of(&watcher.seen());
        assert_eq!(list.left, BTreeMap::from([("eve".to_owned(), 1)]), "no other user has left");
    }
    let status: Vec<Value> =
        watchers[0].events().iter().map(Event::json).filter(|event| event["user"] == "ada").collect();
    assert_eq!(status.iter().map(|event| &event["online"]).collect::<Vec<_>>(), [false, true], "{status:?}");
    drop(eve);
    cluster.nodes[leader].start().await;
    for url in &urls {
        wait_for_listed_members(&client, url, &names(&["ada", "bob"])).await;
    }

    // Users that a stopping node moves to others don't leave either.
    let gone = format!("peer={}", cluster.id(one));
    assert_eq!(cluster.nodes[one].stop().await, Some(0));
    ada.wait_for_streams(3).await;
    let after = client.publish(&urls[leader], "inbox:ada", json!("after the move")).await;
    to_ada.push(after);
    ada.assert_receives(&to_ada).await;
    // Either node may lead by then.
    wait_until("the node is presumed dead", async || {
        let mut lines = [leader, other].into_iter().flat_map(|node| presumed_dead(&cluster, node));
        lines.any(|line| line.contains(&gone)).then_some(())
    })
    .await;
    for url in [&urls[leader], &urls[other]] {
        wait_for_listed_members(&client, url, &names(&["ada", "bob"])).await;
    }
    let left = MemberList::of(&watchers[1].seen()).left;
    assert_eq!(left, BTreeMap::from([("eve".to_owned(), 1)]));
}

#[tokio::test]
#[ignore = "slow"]
async fn every_watcher_sees_a_thousand_users_of_a_killed_node_leave_once() {
    const MEMBERS: usize = 1_000;
    let mut cluster = Cluster::with(3, &[SHORT_GRACE, STABLE_LEADER].concat()).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    let victim = cluster.follower().await;
    let others = [(victim + 1) % 3, (victim + 2) % 3];
    let mut watchers = Vec::new();
    for node in others {
        watchers.push(Subscriber::live(&client, &urls[node], "/sse?presence=room").await);
    }
    let stays = reader(&client, "stays", &[&urls[others[0]]]);
    let users: Vec<String> = (0..MEMBERS).map(|number| format!("user-{number}")).collect();
    let mut readers = Vec::new();
    // One by one: a thousand that reconnect without backoff can keep a busy node from ever serving again.
    for user in &users {
        let reader = reader(&client, user, &[&urls[victim]]);
        reader.wait_for_event("repl.ready").await;
        readers.push(reader);
    }
    let all: BTreeSet<String> = users.iter().cloned().chain(["stays".to_owned()]).collect();
    for watcher in &watchers {
        wait_for_members(watcher, &all).await;
    }

    cluster.nodes[victim].kill();
    drop(readers);
    for watcher in &watchers {
        wait_for_members(watcher, &names(&["stays"])).await;
    }
    let [one, other] = [&watchers[0], &watchers[1]].map(|watcher| MemberList::of(&watcher.seen()));
    assert_eq!(one.left, users.iter().map(|user| (user.clone(), 1)).collect(), "each user once, and no other");
    assert_eq!((one.version, &one.left, &one.joined), (other.version, &other.left, &other.joined));
    let logged = || others.into_iter().flat_map(|node| presumed_dead(&cluster, node)).collect::<Vec<_>>();
    let lines = wait_until("it is logged", async || Some(logged()).filter(|lines| !lines.is_empty())).await;
    assert!(lines.len() == 1 && lines[0].contains("members=1000"), "one log entry for all of them: {lines:?}");
    cluster.nodes[victim].start().await;
    wait_for_listed_members(&client, &urls[victim], &names(&["stays"])).await;
    drop(stays);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_killed_nodes_memberships_end_even_if_they_exceed_one_log_entry_unless_the_user_reconnects() {
    let settings = [SHORT_GRACE, STABLE_LEADER, ["--presence", "room:*"]].concat();
    let mut cluster = Cluster::with(3, &[&settings[..], &["--auto-create"]].concat()).await;
    let (client, urls, victim) = (cluster.client.clone(), cluster.urls(), cluster.follower().await);
    let other = urls[(victim + 1) % 3].as_str();
    let rooms: String = (0..250).map(|room| format!("&topic=room:{room}")).collect();
    let start = |user: usize, nodes: &[&str]| {
        Subscriber::start(&client, Subscription::new(nodes.iter().copied(), &format!("/sse?as={user}{rooms}")))
    };
    let status = async |user: usize| client.get(other, &format!("/users/{user}/presence")).await.json();
    let wait_for_rooms = async |user: usize, count: usize| {
        let has_them = async || (status(user).await["topics"].as_array()?.len() == count).then_some(());
        wait_until(&format!("user {user} is in {count} rooms"), has_them).await;
    };
    let _returns = start(0, &[&urls[victim], other]);
    let readers: Vec<_> = (1..10).map(|user| start(user, &[&urls[victim]])).collect();
    for user in 0..10 {
        wait_for_rooms(user, 250).await;
    }
    let since = status(0).await["since"].clone();

    cluster.nodes[victim].kill();
    drop(readers);
    for user in 1..10 {
        wait_for_rooms(user, 0).await;
    }
    wait_for_rooms(0, 250).await;
    assert_eq!(status(0).await["since"], since, "they never left");
}

#[tokio::test]
#[ignore = "slow"]
async fn after_a_restart_of_all_nodes_exactly_the_users_who_reconnect_are_present() {
    let mut cluster = Cluster::with(3, &SHORT_GRACE).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    let ada = reader(&client, "ada", &[&urls[0], &urls[1]]);
    let bob = reader(&client, "bob", &[&urls[2]]);
    for url in &urls {
        wait_for_listed_members(&client, url, &names(&["ada", "bob"])).await;
    }
    let since = client.get(&urls[0], "/users/ada/presence").await.json()["since"].clone();

    // Nodes that are suspended can't notice that the streams end.
    for node in &cluster.nodes {
        node.signal(Signal::STOP);
        node.wait_until_suspended().await;
    }
    drop((ada, bob));
    cluster.kill_and_restart_all().await;
    assert_members_outlast_a_visit(&client, &urls[2], &["ada", "bob"]).await;
    let ada = reader(&client, "ada", &[&urls[1]]);
    for url in &urls {
        wait_for_listed_members(&client, url, &names(&["ada"])).await;
        let user = client.get(url, "/users/ada/presence").await.json();
        assert_eq!((&user["online"], &user["since"]), (&json!(true), &since));
    }
    drop(ada);
    for url in &urls {
        wait_for_listed_members(&client, url, &names(&[])).await;
    }
}

#[tokio::test]
async fn users_who_could_not_reconnect_while_the_majority_was_lost_stay_present() {
    let mut cluster = Cluster::with(3, &SHORT_GRACE).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    let [ada, bob] = [("ada", 0), ("bob", 2)].map(|(user, node)| reader(&client, user, &[&urls[node]]));
    wait_for_listed_members(&client, &urls[0], &names(&["ada", "bob"])).await;

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    ada.wait_for_event("repl.move").await;
    assert_eq!(ada.streams(), 1, "her stream is still open");
    drop((ada, bob));
    cluster.nodes[1].start().await;
    assert_members_outlast_a_visit(&client, &urls[1], &["ada", "bob"]).await;
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn a_partitioned_node_disconnects_presence_members_so_they_reconnect_within_the_grace_period() {
    let network = Network::new(3);
    let mut cluster = Cluster::build(3, &SHORT_GRACE, Some(network), &[]).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    let isolated = cluster.leader().await;
    let other = &urls[(isolated + 1) % 3];
    let watcher = Subscriber::live(&client, other, "/sse?presence=room").await;
    let nobody = Subscriber::live(&client, &urls[isolated], "/sse?topic=room").await;
    // Like an `EventSource`, she ignores `repl.move`.
    let ada = reader(&client, "ada", &[&urls[isolated], other]);
    wait_for_members(&watcher, &names(&["ada"])).await;

    cluster.network().isolate(isolated);
    ada.wait_for_streams(2).await;
    assert_members_outlast_a_visit(&client, other, &["ada"]).await;
    assert!(!MemberList::of(&watcher.seen()).left.contains_key("ada"));
    nobody.wait_for_event("repl.move").await;
    assert_eq!(nobody.streams(), 1, "a stream that is no member stays");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_paused_node_that_was_presumed_dead_restores_the_presence_of_its_users_when_it_resumes() {
    let mut cluster = Cluster::with(3, &[SHORT_GRACE, STABLE_LEADER].concat()).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    let paused = cluster.follower().await;
    let other = (paused + 1) % 3;
    let watcher = Subscriber::live(&client, &urls[other], "/sse?presence=room").await;
    let ada = reader(&client, "ada", &[&urls[paused]]);
    wait_for_members(&watcher, &names(&["ada"])).await;

    cluster.nodes[paused].signal(Signal::STOP);
    wait_for_members(&watcher, &names(&[])).await;
    cluster.nodes[paused].signal(Signal::CONT);
    wait_for_members(&watcher, &names(&["ada"])).await;
    assert_eq!(ada.streams(), 1, "her stream stayed open");
    for url in &urls {
        wait_for_listed_members(&client, url, &names(&["ada"])).await;
    }
}

#[tokio::test]
async fn a_resumed_stream_gets_the_current_members_and_continues_from_its_last_id() {
    let cluster = Cluster::with(3, &SHORT_GRACE).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    let path = "/sse?topic=room&presence=room";
    let nodes = urls.iter().map(String::as_str);
    let watcher = Subscriber::start(&client, Subscription::new(nodes, path));
    watcher.wait_for_event("repl.ready").await;
    let ada = reader(&client, "ada", &[&urls[1]]);
    wait_for_members(&watcher, &names(&["ada"])).await;
    let mut messages = vec![client.publish(&urls[2], "room", json!(0)).await];
    watcher.assert_receives(&messages).await;

    for node in [1, 2, 0] {
        watcher.reconnect_to(node);
        messages.push(client.publish(&urls[node], "room", json!(node)).await);
        let bob = reader(&client, "bob", &[&urls[2]]);
        wait_for_members(&watcher, &names(&["ada", "bob"])).await;
        watcher.assert_receives(&messages).await;
        drop(bob);
        wait_for_members(&watcher, &names(&["ada"])).await;
    }
    let has_id = |event: &Event| event.has_id;
    assert!(watcher.events().iter().all(has_id), "an event without an id would keep another stream's Last-Event-ID");
    drop(ada);
}

#[tokio::test]
async fn subscribers_of_topics_without_presence_cause_no_log_entries() {
    let cluster = Cluster::of(1).await;
    let client = cluster.client.clone();
    let url = cluster.url(0);
    client.ensure_topic(url, "room").await;
    let entries = async || client.metric(url, "repl_raft_last_log_index").await.expect("a number");
    let before = entries().await;
    for user in ["ada", "bob"] {
        let stream = Subscriber::live(&client, url, &format!("/sse?topic=room&as={user}")).await;
        drop(stream);
    }
    // A barrier: once this later join is applied, any entry for `room` would have been applied, too.
    client.ensure_topic_with(url, &json!({"name": "other", "presence": true})).await;
    let other = Subscriber::live(&client, url, "/sse?topic=other&as=ada").await;
    wait_until("the other topic has a member", async || {
        let page = client.get(url, "/topics/other/presence").await.json();
        (page["count"] == 1).then_some(())
    })
    .await;
    assert_eq!(entries().await - before, 2, "the topic, and its member");
    drop(other);
}

#[tokio::test]
async fn a_private_message_reaches_its_user_on_any_node() {
    let mut cluster = Cluster::with(3, &["--inboxes", "--presence", "inbox:*"]).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    // No topic was created. A user's inbox topic exists once its user reads it or another user publishes to it.
    let ada = Subscriber::live(&client, &urls[1], "/topics/inbox:ada/sse?as=ada").await;
    let mut to_ada = Vec::new();
    for url in &urls {
        to_ada.push(client.publish(url, "inbox:ada", json!("psst")).await);
    }
    ada.assert_receives(&to_ada).await;
    let to_bob = client.publish(&urls[0], "inbox:bob", json!("call me")).await;
    let bob = Subscriber::of(&client, &urls[2], "/sse?topic=inbox:bob&after=earliest&as=bob");
    bob.assert_receives(&[to_bob]).await;
    for (url, user) in [(&urls[0], "ada"), (&urls[0], "bob"), (&urls[2], "ada")] {
        wait_until("the user is online", async || {
            let status = client.get(url, &format!("/users/{user}/presence")).await.json();
            (status["online"] == true && status["topics"][0]["topic"] == format!("inbox:{user}")).then_some(())
        })
        .await;
    }
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
}

#[tokio::test]
async fn occupancy_counts_the_streams_of_all_nodes_even_without_presence() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    client.ensure_topic(&urls[0], "plain").await;
    let mut subscribers = Vec::new();
    for (url, path) in
        [(0, "/topics/plain/sse"), (1, "/sse?topic=plain"), (1, "/sse?topic=plain&as=ada"), (2, "/sse?match=*")]
    {
        subscribers.push(Subscriber::live(&client, &urls[url], path).await);
    }
    // Nodes that don't respond in time are left out.
    let counts = async |url: &str, streams: u64, complete: bool| {
        wait_until(&format!("{streams} streams, complete: {complete}"), async || {
            let counted = client.get(url, "/topics/plain/occupancy").await.expect(200).json();
            (counted == json!({"topic": "plain", "streams": streams, "complete": complete})).then_some(())
        })
        .await;
    };
    for url in &urls {
        counts(url, 4, true).await;
    }
    assert_eq!(client.get(&urls[0], "/topics/none/occupancy").await.code().as_deref(), Some("topic-not-found"));

    cluster.nodes[2].kill();
    drop(subscribers.pop());
    counts(&urls[0], 3, false).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn users_of_a_removed_node_have_the_grace_period_to_reconnect() {
    let mut cluster = Cluster::with(3, &[SHORT_GRACE, STABLE_LEADER].concat()).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    create_room(&cluster).await;
    let leader = cluster.leader().await;
    let (removed, stays) = ((leader + 1) % 3, (leader + 2) % 3);
    let watcher = Subscriber::live(&client, &urls[stays], "/sse?presence=room").await;
    let ada = reader(&client, "ada", &[&urls[removed], &urls[stays]]);
    let eve = reader(&client, "eve", &[&urls[removed]]);
    wait_for_members(&watcher, &names(&["ada", "eve"])).await;

    let id = cluster.id(removed).to_string();
    cluster.nodes[leader].admin(&["remove", &id]).await;
    wait_for_members(&watcher, &names(&["ada"])).await;
    assert_eq!(MemberList::of(&watcher.seen()).left, BTreeMap::from([("eve".to_owned(), 1)]));
    drop((ada, eve));
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn a_user_whose_network_is_gone_is_no_longer_present() {
    let network = Network::new(2);
    let arguments = ["--keep-alive", "1s", "--presence-grace", "1s"];
    let cluster = Cluster::build(1, &arguments, Some(network), &[]).await;
    create_room(&cluster).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    // curl acts as a phone, in the network namespace that a second node would have.
    let mut phone = Command::new("ip");
    phone.args(["netns", "exec", &cluster.network().namespace(1), "curl", "--no-buffer", "--max-time", "120"]);
    phone.arg(format!("{node}/sse?topic=room&as=ada")).stdout(Stdio::null()).stderr(Stdio::null());
    let mut phone = phone.spawn().expect("started");
    wait_for_listed_members(client, node, &names(&["ada"])).await;

    // Nothing is closed or reset.
    cluster.network().cut(0, 1);
    wait_for_listed_members(client, node, &names(&[])).await;
    assert!(phone.try_wait().expect("the process status").is_none(), "it still waits");
    phone.kill().expect("killed");
    phone.wait().expect("the process exits");
}

#[tokio::test]
async fn a_missing_presence_log_topic_causes_a_health_warning() {
    let cluster = Cluster::of(1).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    client.ensure_topic_with(url, &json!({ "name": "room", "presence": true, "presenceLog": "comings" })).await;
    let _viewer = Subscriber::live(client, url, "/sse?topic=room&as=ada").await;
    health::at(&cluster, 0)
        .wait_for_fault("presence_log_lost", "warning", "Joins and leaves", "Create that topic")
        .await;
    assert_eq!(client.metric(url, "repl_presence_log_lost_total").await, Some(1));
}
