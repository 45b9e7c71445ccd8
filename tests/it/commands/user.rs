//! `repl user` says why a message didn't reach a user, and counts and lists are the cluster's, also behind a load balancer.

use std::fs;

use jsonwebtoken::{EncodingKey, Header};
use reqwest::{Method, Response};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::support::client_commands::repl;
use crate::support::cluster::hub::PATH;
use crate::support::cluster::{Client, Cluster, Proxy, STABLE_LEADER, StalledSubscriber, wait_until, with_timeout};
use crate::support::program::run_command;

const SECRET: &str = "the-secret-that-signs-the-tokens-of-users";

/// Nodes that ask for tokens, behind a proxy that gives each connection to the next one.
struct Site {
    cluster: Cluster,
    url: String,
    admin: Client,
    _secret: NamedTempFile,
}

fn sign(secret: &str, mut claims: Value) -> String {
    let now = jiff::Timestamp::now().as_second();
    let members = claims.as_object_mut().expect("an object");
    members.entry("iat").or_insert(now.into());
    members.entry("exp").or_insert((now + 600).into());
    members.entry("aud").or_insert("shop".into());
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(secret.as_bytes()).expect("a key"))
        .expect("signed")
}

fn token(user: &str, readable: &str) -> String {
    sign(SECRET, json!({ "sub": user, "repl": { "subscribe": [readable] }, "mercure": { "subscribe": [readable] } }))
}

fn expired_token(user: &str) -> String {
    sign(SECRET, json!({ "sub": user, "iat": 1, "exp": 2, "repl": { "subscribe": ["**"] } }))
}

fn admin_token() -> String {
    sign(SECRET, json!({ "repl": { "admin": true, "publish": ["**"], "manage": ["**"] } }))
}

/// On a connection of its own.
async fn get(url: &str, path: &str, token: &str) -> Response {
    Client::new().request(Method::GET, &format!("{url}{path}")).bearer_auth(token).send().await.expect("a response")
}

async fn read_until(stream: &mut Response, wanted: &str) {
    let mut text = Vec::new();
    while !String::from_utf8_lossy(&text).contains(wanted) {
        text.extend(with_timeout(wanted, stream.chunk()).await.expect("a body").expect("an open stream"));
    }
}

async fn open(url: &str, path: &str, token: &str) -> Response {
    let mut stream = get(url, path, token).await;
    read_until(&mut stream, "repl.ready").await;
    stream
}

impl Site {
    async fn start(size: usize, arguments: &[&str]) -> Self {
        let secret = NamedTempFile::new().expect("a file");
        fs::write(&secret, SECRET).expect("written");
        let keys = ["token-secret-file", "mercure-publisher-key-file", "mercure-subscriber-key-file"];
        let keys = keys.map(|setting| format!("--{setting}={}", secret.path().display()));
        let common = ["--auto-create", "--anonymous-subscribe=public", "--token-audience=shop"];
        let arguments = [&keys.each_ref().map(String::as_str)[..], &common, &STABLE_LEADER, arguments].concat();
        let cluster = Cluster::with(size, &arguments).await;
        let proxy = Proxy::round_robin(cluster.urls().iter().map(|url| url.replace("http://", "")).collect()).await;
        let (url, admin) = (format!("http://{}", proxy.address), Client::with(None, Some(&admin_token())));
        Self { cluster, url, admin, _secret: secret }
    }

    /// Returns the message's id once all nodes have it.
    async fn publish(&self, topic: &str) -> String {
        let id = self.admin.publish(&self.url, topic, json!("the content")).await.id;
        for url in self.cluster.urls() {
            let has_it = async || self.admin.get(&url, "/cursor").await.text.contains(&id).then_some(());
            wait_until("the message is applied", has_it).await;
        }
        id
    }

    /// The output of a command, and then its notices.
    async fn run(&self, arguments: &str) -> String {
        let mut command = repl(&self.url, &arguments.split(' ').collect::<Vec<_>>());
        command.env("REPL_TOKEN", admin_token());
        let output = run_command(command).await;
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
    }

    /// Waits until a command prints a line of this form, in which `…` stands for any text. Returns all that it has printed.
    async fn expect(&self, arguments: &str, line: &str) -> String {
        let form = regex::Regex::new(&format!("(?m)^{}$", regex::escape(line).replace('…', ".*"))).expect("valid");
        let mut last = String::new();
        wait_until(line, async || {
            let output = self.run(arguments).await;
            if output != last {
                eprintln!("$ repl {arguments}\n{output}");
                last.clone_from(&output);
            }
            form.is_match(&output).then_some(output)
        })
        .await
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_user_command_names_each_cause_of_a_missed_message_behind_a_proxy() {
    let site = Site::start(3, &["--max-streams-per-subject=1"]).await;
    let (url, orders) = (&site.url, "/sse?topic=orders:8");
    assert_eq!(get(url, orders, &token("lacking", "orders:7")).await.status(), 403);
    assert_eq!(get(url, "/topics/orders:8/sse", &token("hidden", "orders:7")).await.status(), 404);
    assert_eq!(get(url, orders, &expired_token("expired")).await.status(), 401);
    let mut revoked = open(url, orders, &token("revoked", "**")).await;
    site.admin.post(url, "/revocations", &json!({ "subject": "revoked" })).await.expect(204);
    read_until(&mut revoked, "repl.auth").await;
    let _narrowed = open(url, "/sse?match=orders:*", &token("narrowed", "orders:7")).await;
    let mut other_tabs = Vec::new();
    for node in site.cluster.urls() {
        other_tabs.push(open(&node, "/sse?topic=news", &token("limited", "**")).await);
    }
    read_until(&mut get(url, orders, &token("limited", "**")).await, "refused").await;
    let mut served = open(url, orders, &token("served", "**")).await;

    let id = site.publish("orders:8").await;
    let misspelt = site.publish("order:8").await;
    read_until(&mut served, "the content").await;
    let _late = open(url, orders, &token("late", "**")).await;

    for (user, verdict) in [
        (
            "lacking",
            "Not sent: node … rejected a stream for orders:8 at …, because the token or ticket doesn't allow orders:8.",
        ),
        (
            "hidden",
            "Not sent: node … rejected a stream for orders:8 at …, because the token or ticket doesn't allow orders:8.",
        ),
        ("expired", "Not sent: node … rejected a stream for orders:8 at …, because the token or ticket had expired."),
        ("revoked", "Not sent: the user's last stream with the topic ended at …, because its token was revoked."),
        ("narrowed", "Not sent: the stream asked for orders:*, but its token or ticket allows only orders:7."),
        ("limited", "Not sent: node … rejected …, because the limit --max-streams-per-subject was reached."),
        ("late", "Not sent: stream … (node …, opened at …) began after the message."),
        ("stranger", "Not sent: no node remembers a connection that it could attribute to this user. …"),
        ("served", "Sent: node … wrote it to stream … (node …, opened at …). …"),
    ] {
        site.expect(&format!("user {user} --message {id}"), verdict).await;
    }
    let output = site.run(&format!("user narrowed --message {id} --output json")).await;
    assert!(
        output.contains("Not sent: the user lacks permission for this topic.") && output.contains("Add the topic "),
        "{output}"
    );
    site.expect("user served --topic orders:8", &format!("Sent: the newest message is {id} from …, and node …")).await;
    for path in ["/users/served?topic=orders:*", "/cluster/streams?topic=orders:*", "/users/served?message=1"] {
        site.admin.get(url, path).await.expect(400);
    }
    site.expect("user revoked", "The tokens that revoked got until … are revoked").await;
    let elsewhere = "Not sent: the message went to order:8, but the user now asks for orders:8.";
    site.expect(&format!("user served --message {misspelt}"), elsewhere).await;
    site.expect("user limited --topic news", "Not sent: nothing was published to news.").await;
    expire_while_away(&site).await;
    stall(&site).await;
}

async fn expire_while_away(site: &Site) {
    site.admin.ensure_topic_with_retention(&site.url, "brief", 1).await;
    let mut stream = open(&site.url, "/sse?topic=brief", &token("away", "**")).await;
    let seen = site.publish("brief").await;
    read_until(&mut stream, "the content").await;
    drop(stream);
    site.expect("user away", &format!("…Stream … ended at {seen}, because its connection was closed or lost.")).await;
    let (lost, kept) = (site.publish("brief").await, site.publish("brief").await);
    let _back = open(&site.url, &format!("/sse?topic=brief&after={seen}"), &token("away", "**")).await;

    let expired = "Not sent: the user was away from … to …, and the message expired. A gap reported it.";
    site.expect(&format!("user away --message {lost}"), expired).await;
    site.expect(&format!("user away --message {kept}"), "Sent: …").await;
    site.expect(&format!("user away --message {seen}"), "Unknown: the message is no longer kept, ….").await;
    site.expect(&format!("user away --message {seen} --topic brief"), "Sent: if it was published to brief, …").await;
}

async fn stall(site: &Site) {
    let client = Client::with(None, Some(&token("stalled", "**")));
    let ticket = client.post(&site.url, "/tickets", &json!({ "topics": ["flood"], "lifeSeconds": 300 })).await;
    let ticket = ticket.expect(201).json();
    let path = format!("/sse?topic=flood&ticket={}", ticket["ticket"].as_str().expect("a ticket"));
    let stream = StalledSubscriber::open(&site.url, &path).await;
    wait_until("the buffers of the node and the proxy are full", async || {
        site.admin.publish(&site.url, "flood", json!("x".repeat(60_000))).await;
        let page = site.admin.get(&site.url, "/cluster/streams?user=stalled").await.json();
        (page["streams"][0]["blockedMs"].as_u64()? > 1_000).then_some(())
    })
    .await;
    let ask = format!("user stalled --message {}", site.publish("flood").await);
    site.expect(&ask, "Not sent: … stalled…").await;
    drop(stream);
    site.expect(&ask, "Not sent: the user's last stream with the topic ended at …, because its connection stalled.")
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_user_command_explains_a_missed_message_by_open_streams_on_any_node_before_past_ones() {
    let site = Site::start(3, &[]).await;
    let (one, other) = (site.cluster.url(0), site.cluster.url(1));
    let mut streams = Vec::new();
    for (user, allowed) in [("lacking", "order:*"), ("allowed", "**")] {
        assert_eq!(get(one, "/sse?topic=orders:8", &token(user, "news")).await.status(), 403);
        site.expect(&format!("user {user}"), "…was rejected…").await;
        streams.push(open(other, "/sse?topic=order:8", &token(user, allowed)).await);
    }
    drop(open(one, "/sse?topic=orders:8", &token("reloaded", "**")).await);
    site.expect("user reloaded", "…Stream … ended …").await;
    streams.push(open(other, "/sse?topic=order:8", &token("reloaded", "**")).await);

    let id = site.publish("orders:8").await;
    let misspelt = "Not sent: the message went to orders:8, but the user now asks for order:8. Earlier, …";
    let lacking =
        "Not sent: node 1 rejected a stream for orders:8 at …, because the token or ticket doesn't allow orders:8.";
    for (user, verdict) in [("lacking", lacking), ("allowed", misspelt), ("reloaded", misspelt)] {
        site.expect(&format!("user {user} --message {id}"), verdict).await;
    }
    refuse_publishes(&site).await;
}

async fn refuse_publishes(site: &Site) {
    let _stream = open(&site.url, "/sse?match=to:*", &token("ada", "**")).await;
    let backend = sign(SECRET, json!({ "sub": "the-backend", "repl": { "publish": ["to:*"] } }));
    let (expired, reader) = (expired_token("the-backend"), token("the-backend", "news"));
    let (good, quoted) = (r#"{"value": 1}"#, r#"{"value": 1, "end": "the content"}"#);
    let lines = "{\"topic\": \"to:ada\", \"value\": 1}\n{\"topic\": \"news\", \"value\": 1}";
    let last = "Not sent: node 3 rejected the last publish to to:ada at …";
    let (forged, doubtful) = (sign("a-secret-of-nobody", json!({})), "Unknown: node 3 rejected what may be the last …");
    let unread = "Unknown: node 3 rejected a publish to many topics, perhaps also to to:ada, at …";
    for (path, token, body, verdict, reason) in [
        ("/topics/to%3Aada", &backend, quoted, last, "of the error \"invalid-body: …\""),
        ("/topics/to:ada", &expired, good, last, "the token or ticket had expired"),
        ("/topics/to:ada", &reader, good, last, "the token or ticket doesn't allow to:ada"),
        ("/topics/to:ada", &forged, good, doubtful, "of the error \"invalid-token: …\""),
        ("/messages", &backend, lines, last, "the token or ticket doesn't allow news"),
        ("/messages", &expired, lines, unread, "the token or ticket had expired"),
    ] {
        let id = site.publish("to:ada").await;
        site.expect("user ada --topic to:ada", &format!("Sent: the newest message is {id} …")).await;
        let media_type = if path == "/messages" { "application/x-ndjson" } else { "application/json" };
        let request = Client::new().request(Method::POST, &format!("{}{path}", site.cluster.url(2)));
        let response = request.bearer_auth(token).header("content-type", media_type).body(body).send().await;
        assert!(response.expect("a response").status().is_client_error());

        let stored = format!("Among the stored messages, the newest message is {id} …");
        let output = site.expect("user ada --topic to:ada", &format!("{verdict}, because {reason}. {stored}")).await;
        assert!(!output.contains("the content") && !output.contains("the-backend"), "{output}");
        site.expect(&format!("user ada --topic to:ada --message {id}"), "Sent: …").await;
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs root, for a socket filter"]
async fn a_message_written_to_a_client_that_lost_its_network_is_not_reported_as_sent() {
    const DROP_ALL: socket2::SockFilter = socket2::SockFilter::new(0x06, 0, 0, 0);
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let phone = StalledSubscriber::open(url, "/sse?topic=a&as=ada").await;
    let wait_for = async |outcome: &str, cause: &str| {
        let verdict = async || client.get(url, "/users/ada?topic=a").await.json()["verdict"].take();
        let is_wanted = |verdict: &Value| verdict["outcome"] == outcome && verdict["cause"] == cause;
        wait_until(cause, async || Some(verdict().await).filter(is_wanted)).await;
    };
    socket2::SockRef::from(&phone.socket).attach_filter(&[DROP_ALL]).expect("a filter");
    client.publish(url, "a", json!(1)).await;
    wait_for("unknown", "stalled").await;
    // The stream is still open, and gets the message when the kernel sends it again.
    socket2::SockRef::from(&phone.socket).detach_filter().expect("it is attached");
    wait_for("sent", "sent").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn streams_topic_and_user_commands_cover_all_nodes_or_warn_of_an_unreachable_one() {
    let mut site = Site::start(3, &[]).await;
    let mut streams = Vec::new();
    for node in site.cluster.urls() {
        streams.push(open(&node, "/sse?match=room:*", &token("ada", "**")).await);
        streams.push(open(&node, "/sse?topic=news", &token("bob", "**")).await);
    }
    site.publish("room:1").await;
    for command in ["topic show room:1", "topic list"] {
        site.expect(command, "room:1\t1\t…\t2\t3\t…").await;
    }
    assert_eq!(site.admin.get(&site.url, "/topics/room:1").await.json()["subscribers"], 1);
    for (filter, count) in [("", 6), (" --user bob", 3), (" --topic room:1", 3), (" --user bob --topic room:1", 0)] {
        assert_eq!(site.run(&format!("streams{filter}")).await.lines().count(), 1 + count, "{filter}");
    }
    let first = site.admin.get(site.cluster.url(0), "/cluster/streams?limit=3").await.json();
    let rest = format!("/cluster/streams?limit=3&after={}", first["next"].as_str().expect("more"));
    let rest = site.admin.get(site.cluster.url(2), &rest).await.json();
    let listed = [&first, &rest].into_iter().flat_map(|page| page["streams"].as_array().expect("a list"));
    assert_eq!(listed.map(|stream| stream["node"].clone()).collect::<Value>(), json!([1, 1, 2, 2, 3, 3]));
    assert_eq!(rest["next"], Value::Null);

    site.url = site.cluster.url(0).to_owned();
    site.cluster.nodes[2].kill();
    site.expect("streams", "…node 3 didn't answer…").await;
    site.expect("topic list", "…SUBSCRIBERS may be of one node only…").await;
    site.expect("user eve --topic room:1", "Unknown: … node 3 didn't answer.").await;
    site.expect("user ada --topic room:1", "Sent: … Node 3 can't tell whether it has rejected a later publish.").await;
    site.cluster.nodes[2].start().await;
    site.expect("user eve --topic room:1", "Unknown: … node 3 has restarted or joined since then.").await;
    site.cluster.nodes[0].admin(&["remove", "3"]).await;
    site.expect("user eve --topic room:1", "Unknown: … node 3 was removed, and may have sent it before.").await;
}

#[tokio::test]
async fn user_history_and_logs_name_only_users_of_verified_tokens_and_the_history_is_admin_only() {
    let site = Site::start(1, &["--log-level=repl=debug"]).await;
    let forged = sign("a-secret-that-no-node-has-ever-heard-of", json!({ "sub": "victim" }));
    let of_another_tenant = sign(SECRET, json!({ "sub": "victim", "aud": "another", "exp": 2 }));
    for token in [forged, of_another_tenant] {
        assert_eq!(get(&site.url, "/sse?topic=a&as=victim", &token).await.status(), 401);
    }
    assert_eq!(site.admin.get(&site.url, "/users/victim").await.json()["history"], json!([]));

    let ada = token("ada", "a");
    for path in ["/sse?topic=b", "/sse?topic=b", "/users/ada", "/cluster/streams"] {
        assert_eq!(get(&site.url, path, &ada).await.status(), 403, "{path}");
    }
    site.expect("user ada", "…A stream for b was rejected 2 times since …").await;
    get(&site.url, &format!("{PATH}?topic=a%0ASent:"), &expired_token("ada")).await;
    site.expect("user ada", "…A stream for a\u{fffd}Sent: was rejected, because the token or ticket had expired.")
        .await;
    drop(open(&site.url, &format!("{PATH}?topic=/books/1&repl=events"), &ada).await);
    site.expect("user ada", "…Stream 1 opened for /books/1, after …").await;

    site.cluster.nodes[0].wait_for_log("a stream ended").await;
    let log = site.cluster.nodes[0].log();
    for (message, topic, route) in
        [("sent an error", "b", "/sse"), ("a stream opened", "/books/1", PATH), ("a stream ended", "/books/1", PATH)]
    {
        let has_fields = |line: &str| ["ada", topic, route].iter().all(|field| line.contains(&format!("{field:?}")));
        assert!(log.lines().any(|line| line.contains(message) && has_fields(line)), "{message}:\n{log}");
    }
    assert!(!log.contains("victim") && !log.contains(&ada), "{log}");
}

#[tokio::test]
async fn the_user_command_reports_a_mercure_update_that_matches_no_topic_selector_as_not_sent() {
    // A keep-alive would take the stream past the update.
    let site = Site::start(1, &["--keep-alive=60s"]).await;
    let _other = open(&site.url, "/sse?topic=a", &token("bob", "a")).await;
    let _stream = open(&site.url, &format!("{PATH}?topic=/books/1&repl=events"), &token("ada", "*")).await;
    let publish = Client::new().request(Method::POST, &format!("{}{PATH}", site.url));
    let publish = publish.bearer_auth(sign(SECRET, json!({ "mercure": { "publish": ["*"] } })));
    let publish = publish.header("content-type", "application/x-www-form-urlencoded").body("topic=/book/1&data=x");
    let id = publish.send().await.expect("a response").text().await.expect("an id");

    site.expect(&format!("user ada --message {id}"), "Not sent: the selectors … don't match the update, ….").await;
    site.expect(&format!("user bob --message {id}"), "Not sent: the message went to the Mercure hub, ….").await;
    site.expect("user ada --topic /book/1", "Unknown: … unless at the Mercure hub; ….").await;
}

#[tokio::test]
async fn with_user_history_disabled_open_streams_still_report_what_they_have_sent() {
    let site = Site::start(1, &["--user-history-bytes=0", "--checkpoint-interval=100ms"]).await;
    // Enough for a write group.
    let mut streams = Vec::new();
    for number in 0..10 {
        streams.push(open(&site.url, "/topics/a/sse", &token(&format!("user-{number}"), "a")).await);
    }
    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.push(site.publish("a").await);
    }
    for id in ids {
        site.expect(&format!("user user-9 --message {id}"), "Sent: …").await;
    }
    drop(streams);
    let output = site.expect("user user-9 --topic a", "Unknown: … node 1 keeps no history of users.").await;
    assert!(!output.contains("EVENT"), "{output}");
}
