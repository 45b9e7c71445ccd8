//! JWTs and stream tickets (short-lived credentials for SSE URLs): key rotation, revocation, and `repl token`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use pem::Pem;
use reqwest::Method;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::support::cluster::{Client, Cluster, Message, Node, Observation, Subscriber, serve, wait_until};
use crate::support::program::{repl, run_command};

/// Writes a new key pair to `<name>.pem` and `<name>.pub.pem`.
fn write_keys(directory: &Path, name: &str) {
    let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("a key");
    let pair = Ed25519KeyPair::from_pkcs8(document.as_ref()).expect("a key");
    let public: PublicKeyX509Der<'_> = pair.public_key().as_der().expect("a key");
    let write = |file: String, tag: &str, key: &[u8]| {
        fs::write(directory.join(file), pem::encode(&Pem::new(tag, key))).expect("written");
    };
    write(format!("{name}.pem"), "PRIVATE KEY", document.as_ref());
    write(format!("{name}.pub.pem"), "PUBLIC KEY", public.as_ref());
}

/// Runs `repl token …` in a directory.
fn token(directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_repl"));
    command.env_clear().current_dir(directory).arg("token").args(arguments.split(' ')).output().expect("it runs")
}

fn create(directory: &Path, arguments: &str) -> String {
    let output = token(directory, &format!("create {arguments}"));
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("a token").trim().to_owned()
}

/// Publishes with a token. Returns the status.
async fn publish(client: &Client, node: &str, token: &str) -> u16 {
    let request = client.publish_request(node, "a", &1.into()).bearer_auth(token);
    client.send(request).await.status
}

#[tokio::test]
async fn a_changed_token_key_takes_effect_without_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "one");
    write_keys(directory.path(), "two");
    let [one, two] = ["one", "two"].map(|name| create(directory.path(), &format!("--key-file {name}.pem --publish a")));
    let keys = directory.path().join("keys.pem");
    fs::copy(directory.path().join("one.pub.pem"), &keys).expect("copied");
    let keys_flag = keys.to_str().expect("a UTF-8 path").to_owned();
    let mut node = Node::new(
        &directory.path().join("node"),
        &["--auto-create", "--reload-interval", "50ms", "--token-key-file", &keys_flag],
    );
    let url = node.start().await.url;
    let client = Client::new();
    assert_eq!([publish(&client, &url, &one).await, publish(&client, &url, &two).await], [201, 401]);

    // An invalid key file changes nothing.
    fs::write(&keys, "no key").expect("written");
    node.wait_for_log("keeping the old ones").await;
    assert_eq!(publish(&client, &url, &one).await, 201);

    fs::copy(directory.path().join("two.pub.pem"), &keys).expect("copied");
    wait_until("the other key is used", async || (publish(&client, &url, &two).await == 201).then_some(())).await;
    assert_eq!(publish(&client, &url, &one).await, 401);
}

#[tokio::test]
async fn the_jwks_is_refetched_on_an_unknown_key_id_and_on_sighup() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "key");
    write_keys(directory.path(), "next");
    let (issuer, document) = start_issuer(jwks(directory.path(), "key")).await;
    let arguments = ["--auto-create", "--token-jwks-url", &issuer, "--token-issuer=shop", "--token-reject-claim=none"];
    let mut node = Node::new(&directory.path().join("node"), &arguments);
    let url = node.start().await.url;
    let good = create(directory.path(), "--key-file key.pem --key-id key --issuer shop --publish a");
    let next = create(directory.path(), "--key-file next.pem --key-id next --issuer shop --publish a");
    let client = Client::new();
    assert_eq!(publish(&client, &url, &good).await, 201);

    document.send_replace(jwks(directory.path(), "next"));
    let retry_until = async |status: u16, token: &str| {
        let has_status = async || {
            let found = publish(&client, &url, token).await;
            assert!(found == 503 || found == status, "{found}");
            (found == status).then_some(())
        };
        wait_until("the issuer's keys are fetched", has_status).await;
    };
    retry_until(201, &next).await;
    retry_until(401, &good).await;

    document.send_replace(jwks(directory.path(), "key"));
    node.signal(Signal::HUP);
    wait_until("the first key is used again", async || (publish(&client, &url, &good).await == 201).then_some(()))
        .await;
}

#[tokio::test]
async fn verifying_a_token_with_a_key_unknown_to_the_issuer_reports_that_there_is_no_key() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "key");
    let (issuer, _document) = start_issuer(jwks(directory.path(), "key")).await;
    let unknown = create(directory.path(), "--key-file key.pem --key-id other --publish a");
    let verify = move || token(directory.path(), &format!("verify {unknown} --token-jwks-url {issuer}"));
    let output = tokio::task::spawn_blocking(verify).await.expect("it runs");
    assert!(format!("{output:?}").contains("there is no key for the token"), "{output:?}");
}

#[tokio::test]
async fn the_hub_takes_its_keys_from_an_issuer() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "key");
    write_keys(directory.path(), "next");
    let (issuer, document) = start_issuer(jwks(directory.path(), "key")).await;
    let arguments =
        ["--mercure-publisher-jwks-url", &issuer, "--mercure-subscriber-jwks-url", &issuer, "--mercure-issuer=shop"];
    let mut node = Node::new(&directory.path().join("node"), &arguments);
    let hub = format!("{}/.well-known/mercure?topic=a", node.start().await.url);
    let client = Client::new();
    let send = async |method: Method, key: &str| {
        let token = create(directory.path(), &format!("--key-file {key}.pem --key-id {key}"));
        client
            .request(method, &hub)
            .bearer_auth(token)
            .header("content-type", "application/x-www-form-urlencoded")
            .body("topic=a")
            .send()
            .await
            .expect("a response")
    };
    let stream = send(Method::GET, "key").await;
    assert_eq!(stream.status(), 200);
    assert_eq!(send(Method::POST, "key").await.status(), 403, "the token is valid, and has no right to publish");

    document.send_replace(jwks(directory.path(), "next"));
    let retry = send(Method::GET, "next").await.text().await.expect("a body");
    assert!(retry.contains("retry:"), "{retry}");
    crate::support::cluster::with_timeout("the stream of the removed key ends", stream.text()).await.expect("a body");
    wait_until("the new key is used", async || (send(Method::POST, "next").await.status() == 403).then_some(())).await;
}

/// Serves a document. Returns its URL, and a way to replace it.
async fn start_issuer(jwks: String) -> (String, watch::Sender<String>) {
    let (document, published) = watch::channel(jwks);
    let issuer = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = issuer.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = issuer.accept().await {
            let _ = socket.read(&mut [0; 1024]).await;
            let jwks = published.borrow().clone();
            let response =
                format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{jwks}", jwks.len());
            let _ = socket.write_all(response.as_bytes()).await;
        }
    });
    (format!("http://{address}/jwks.json"), document)
}

/// A public key as a JWKS document.
fn jwks(directory: &Path, name: &str) -> String {
    let pem = pem::parse(fs::read(directory.join(format!("{name}.pub.pem"))).expect("a key")).expect("PEM");
    // The last 32 bytes of the DER document are the key. PEM encodes it as base64, which becomes base64url.
    let raw = pem.contents().last_chunk::<32>().expect("a key");
    let text = pem::encode(&Pem::new("X", raw.as_slice()));
    let x: String = text.lines().filter(|line| !line.starts_with('-')).collect();
    let x = x.trim_end_matches('=').replace('+', "-").replace('/', "_");
    format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","kid":"{name}","use":"sig","x":"{x}"}}]}}"#)
}

/// Finds the `repl.auth` event that ends a stream for this reason.
fn closed_because(reason: &str) -> impl FnMut(&[Observation]) -> Option<()> {
    let data = format!("{{\"reason\":\"{reason}\"}}");
    move |seen| {
        let is_found =
            seen.iter().filter_map(Observation::as_event).any(|event| event.kind == "repl.auth" && event.data == data);
        is_found.then_some(())
    }
}

#[tokio::test]
async fn a_ticket_is_valid_on_every_node_until_it_is_revoked_on_any() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "key");
    let keys = directory.path().join("key.pub.pem");
    let keys = keys.to_str().expect("a UTF-8 path");
    // Anonymous rights make `/cluster` readable for the test.
    let arguments = ["--auto-create", "--token-key-file", keys, "--anonymous-subscribe", "public:**"];
    let mut cluster = Cluster::with(3, &arguments).await;
    let urls = cluster.urls();
    let client = cluster.client.clone();
    let make = |rights: &str| create(directory.path(), &format!("--key-file key.pem {rights}"));
    let (writer, reader, admin) = (make("--publish a"), make("--subscribe a --subject eve"), make("--admin"));
    let publish = async |node: usize, value: u64| {
        let request = client.publish_request(&urls[node], "a", &value.into()).bearer_auth(&writer);
        let response = client.send_with_retries(request.header("Idempotency-Key", value.to_string())).await;
        serde_json::from_value::<Message>(response.json()).expect("a message")
    };
    let send = async |node: usize, path: &str, token: &str, body: serde_json::Value| {
        let request = client.request(Method::POST, &format!("{}{path}", urls[node])).bearer_auth(token).json(&body);
        client.send_with_retries(request).await
    };
    let first = publish(0, 1).await;
    let ticket = async |node: usize| {
        let body = serde_json::json!({ "topics": ["a"] });
        let response = send(node, "/tickets", &reader, body).await.expect(201).json();
        response["ticket"].as_str().expect("a ticket").to_owned()
    };
    let (one, other) = (ticket(0).await, ticket(1).await);
    let path = |ticket: &str| format!("/sse?topic=a&after=earliest&ticket={ticket}");
    // At once, on nodes that may not have applied the tickets yet.
    let mut streams = Vec::new();
    for (node, ticket) in [(0, &other), (1, &one), (2, &one), (2, &other)] {
        streams.push(Subscriber::live(&client, &urls[node], &path(ticket)).await);
    }

    send(2, "/revocations", &admin, serde_json::json!({ "ticket": one })).await.expect(204);
    for stream in &streams[1..3] {
        stream.wait_until("the ticket's stream closes", closed_because("revoked")).await;
    }
    let second = publish(1, 2).await;
    for stream in [&streams[0], &streams[3]] {
        stream.assert_receives(&[first.clone(), second.clone()]).await;
    }
    for stream in &streams[1..3] {
        stream.wait_until("a refusal", |seen| seen.contains(&Observation::Refused { status: 401 }).then_some(())).await;
        assert_eq!(stream.ids(), [first.id.as_str()]);
    }

    // Revocations survive a restart of all nodes.
    send(0, "/revocations", &admin, serde_json::json!({ "subject": "eve" })).await.expect(204);
    for stream in [&streams[0], &streams[3]] {
        stream.wait_until("the revoked subject's stream closes", closed_because("revoked")).await;
    }
    cluster.kill_and_restart_all().await;
    for url in &urls {
        client.wait_for_readyz(url, 200).await;
        let request = client.request(Method::GET, &format!("{url}/topics/a/messages")).bearer_auth(&reader);
        assert_eq!(client.send(request).await.code().as_deref(), Some("invalid-token"));
        let response = client.wait_until_refused(url, &path(&other)).await;
        assert_eq!(response.code().as_deref(), Some("invalid-token"));
    }
}

/// Part of every text that must not be logged.
const CANARY: &str = "c4n4ryc4n4ryc4n4ryc4n4ryc4n4ryc4n4ry";

#[tokio::test]
async fn secrets_and_payloads_never_reach_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).to_str().expect("a UTF-8 path").to_owned();
    fs::write(path("secret"), CANARY).expect("written");
    fs::write(path("cluster"), CANARY).expect("written");
    let (secret, cluster_secret) = (path("secret"), path("cluster"));
    let mut arguments = vec!["--auto-create", "--log-level", "trace", "--anonymous-subscribe", "public:**"];
    arguments.extend(["--token-secret-file", &secret, "--cluster-secret-file", &cluster_secret]);
    arguments.extend(["--reload-interval", "50ms"]);
    let mut cluster = Cluster::with(2, &arguments).await;
    let client = cluster.client.clone();
    let good = create(
        directory.path(),
        &format!("--secret-file secret --subject ada --id {CANARY}-id --publish ** --subscribe ** --manage ** --admin"),
    );
    let signature = good.rsplit('.').next().expect("a signature").to_owned();
    let text = |name: &str| format!("{{\"{name}\":\"{CANARY}\"}}");
    let mut tickets = Vec::new();
    for url in cluster.urls() {
        let send = async |method: Method, path: &str, header: &str, value: &str, body: String| {
            let request = client.request(method, &format!("{url}{path}")).header(header, value).body(body);
            client.send_with_retries(request.header("content-type", "application/json")).await
        };
        let bearer = format!("Bearer {good}");
        let call =
            async |method: Method, path: &str, body: String| send(method, path, "authorization", &bearer, body).await;
        // Requests that succeed,
        call(Method::POST, "/topics/a", text("value")).await.expect(201);
        let keyed = format!("{{\"value\":1,\"key\":\"{CANARY}{}\"}}", tickets.len());
        let response = call(Method::POST, "/topics/a", keyed).await;
        assert!(matches!(response.status, 200 | 201), "{response:?}");
        call(Method::GET, "/topics/a/messages", String::new()).await.expect(200);
        call(Method::POST, "/revocations", text("token")).await.expect(204);
        let ticket = call(Method::POST, "/tickets", "{\"topics\":[\"a\"]}".to_owned()).await.expect(201).json();
        let ticket = ticket["ticket"].as_str().expect("a ticket").to_owned();
        Subscriber::live(&client, &url, &format!("/sse?topic=a&ticket={ticket}")).await;
        tickets.push(ticket);
        // and requests that are refused.
        for body in [text("valeu"), format!("{{\"value\":{CANARY}"), CANARY.to_owned(), text("key")] {
            call(Method::POST, "/topics/a", body.clone()).await.expect(400);
            call(Method::POST, "/tickets", body.clone()).await.expect(400);
            call(Method::POST, "/revocations", body).await.expect(400);
        }
        for path in ["/topics?x=", "/sse?topic=a&ticket=", "/sse?topic=a&after=", "/topics/a/messages?before="] {
            let response = client.wait_until_refused(&url, &format!("{path}{CANARY}")).await;
            assert!(matches!(response.status, 400 | 401), "{response:?}");
        }
        let forged = good.replace(&signature, CANARY);
        for (header, value) in [
            ("authorization", format!("Bearer {CANARY}")),
            ("authorization", format!("Basic {CANARY}")),
            ("authorization", format!("Bearer {forged}")),
            ("cookie", format!("__Secure-repl_token={CANARY}")),
            ("cookie", format!("__Secure-repl_token={forged}; __Secure-repl_token={CANARY}")),
        ] {
            send(Method::GET, "/metrics", header, &value, String::new()).await.expect(401);
        }
        let stream = client.request(Method::GET, &format!("{url}/sse?topic=public:x&_={CANARY}"));
        let stream = stream.header("last-event-id", CANARY).send().await.expect("a response");
        assert_eq!(stream.status().as_u16(), 200);
    }
    // An invalid secret isn't logged either.
    fs::write(path("secret"), format!("{CANARY}\n{CANARY}")).expect("written");
    for node in &cluster.nodes {
        node.wait_for_log("keeping the old ones").await;
    }
    for node in &mut cluster.nodes {
        node.stop().await;
        let log = node.log();
        assert!(log.contains("DEBUG") && log.contains("sent an error response"), "the log has debug messages:\n{log}");
        for secret in [CANARY, &signature, &tickets[0], &tickets[1]] {
            assert!(!log.contains(secret), "{secret} in\n{log}");
        }
    }
}

#[tokio::test]
async fn anonymous_rights_need_no_token_and_everything_else_does() {
    let directory = tempfile::tempdir().expect("a directory");
    let arguments = ["--anonymous-subscribe", "public:**", "--anonymous-publish", "public:wall"];
    let mut node = Node::new(directory.path(), &[&arguments[..], &["--auto-create"]].concat());
    let url = node.start().await.url;
    let client = Client::new();
    client.publish(&url, "public:wall", 1.into()).await;
    let status = async |path: &str| client.get(&url, path).await.status;
    assert_eq!(status("/topics/public:wall/messages").await, 200);
    assert_eq!((status("/topics/other/messages").await, status("/metrics").await), (401, 401));
    assert_eq!(client.send(client.publish_request(&url, "public:proxy", &1.into())).await.status, 401);
}

#[test]
fn a_created_token_has_the_issuer_and_audience_of_the_nodes_variables_unless_flags_override_them() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "key");
    for (flags, required) in [
        (&[][..], "--token-issuer i --token-audience a"),
        (&["--issuer", "j", "--audience", "b"], "--token-issuer j --token-audience b"),
        (&[], "--token-issuer j --token-issuer i --token-audience a --token-audience b"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_repl"));
        command
            .current_dir(directory.path())
            .envs([("REPL_TOKEN_ISSUER", r#"["i", "k"]"#), ("REPL_TOKEN_AUDIENCE", "'a'")]);
        let created = command.args(["token", "create", "--key-file", "key.pem"]).args(flags).output().expect("it runs");
        let created = String::from_utf8(created.stdout).expect("a token");
        let verified = token(directory.path(), &format!("verify {created} --token-key-file key.pub.pem {required}"));
        assert!(verified.status.success(), "{verified:?}");
    }
}

#[tokio::test]
async fn token_verify_says_why_the_issuers_keys_are_missing() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "key");
    let created = create(directory.path(), "--key-file key.pem");
    let url = format!("http://{}/keys", serve("127.0.0.1", axum::Router::new()).await);

    let verified = run_command(repl(&["token", "verify", &created, "--token-jwks-url", &url])).await;
    let text = String::from_utf8(verified.stderr).expect("UTF-8");
    assert!(verified.status.code() == Some(1) && text.contains(&url) && text.contains("404"), "{text}");
}

#[test]
fn tokens_are_created_and_verified_on_the_command_line() {
    let directory = tempfile::tempdir().expect("a directory");
    write_keys(directory.path(), "key");
    fs::write(directory.path().join("secret"), "0123456789abcdef0123456789abcdef\n").expect("written");
    let rights =
        "--subject ada --id t1 --publish chat:{sub} --subscribe news:*,chat:** --admin --issuer i --audience a";
    for (private, public) in
        [("--key-file key.pem", "--token-key-file key.pub.pem"), ("--secret-file secret", "--token-secret-file secret")]
    {
        let created = create(directory.path(), &format!("{private} {rights}"));
        let verified =
            token(directory.path(), &format!("verify {created} {public} --token-issuer i --token-audience a"));
        assert!(verified.status.success(), "{verified:?}");
        let text = String::from_utf8(verified.stdout).expect("UTF-8");
        for line in
            ["subject    ada", "id         t1", "publish    chat:ada", "subscribe  news:* chat:**", "admin      yes"]
        {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        let verified =
            token(directory.path(), &format!("verify {created} {public} --token-issuer other --token-audience a"));
        assert_eq!(verified.status.code(), Some(1));
        let text = String::from_utf8(verified.stderr).expect("UTF-8");
        assert!(text.contains(r#"`iss` is "i""#) && !text.contains(&created), "{text}");
    }
    let long = token(directory.path(), "create --secret-file secret --expires-in 30d");
    let warning = String::from_utf8(long.stderr).expect("UTF-8");
    assert!(long.status.success() && warning.contains("unless their --token-life-max is longer"), "{warning}");
    let mut short = Command::new(env!("CARGO_BIN_EXE_repl"));
    short.current_dir(directory.path()).env("REPL_TOKEN_LIFE_MAX", "20m");
    let short = short.args(["token", "create", "--secret-file", "secret"]).output().expect("it runs").stdout;
    let short = String::from_utf8(short).expect("a token");
    let verified = token(directory.path(), &format!("verify {short} --token-secret-file secret --token-life-max 20m"));
    assert!(verified.status.success(), "{verified:?}");
    fs::write(directory.path().join("other"), [b'x'; 32]).expect("written");
    let created = create(directory.path(), "--secret-file secret");
    let verified = token(directory.path(), &format!("verify {created} --token-secret-file other"));
    let text = String::from_utf8(verified.stderr).expect("UTF-8");
    assert!(text.contains("with another key or secret") && text.contains("the same bytes"), "{text}");
    let mismatched = token(directory.path(), "create --key-file key.pub.pem");
    assert_eq!(mismatched.status.code(), Some(1), "{mismatched:?}");
}
