//! `--token-reject-claim`, which rejects tokens by their claims.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::routing::get;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use reqwest::Method;
use serde_json::json;

use super::user_templates::sign;
use crate::support::cluster::{Client, Cluster, Response, serve};
use crate::support::program::{repl, run_command};

const RULES: [&str; 2] = ["--token-reject-claim", "sts=pending,client_id"];

/// A node with the rules, whose auth URL signs everybody in as Ada, and whose issuer is down.
struct Site {
    cluster: Cluster,
    secret: String,
    auth_calls: Arc<AtomicUsize>,
}

impl Site {
    async fn start() -> Self {
        let auth_calls = Arc::new(AtomicUsize::new(0));
        let calls = Arc::clone(&auth_calls);
        let sign_in = async move || {
            calls.fetch_add(1, Ordering::Relaxed);
            json!({ "sub": "ada", "exp": jiff::Timestamp::now().as_second() + 600 }).to_string()
        };
        let application = serve("127.0.0.1", Router::new().route("/auth", get(sign_in))).await;
        let auth_url = format!("http://{application}/auth");
        let jwks_url = format!("http://{application}/keys");

        let mut cluster = Cluster::without_nodes(&["--inboxes", "--anonymous-subscribe", "public"]);
        let secret = cluster.write_token_secret();
        let keys = ["--token-secret-file", &secret, "--token-jwks-url", &jwks_url, "--auth-url", &auth_url];
        cluster
            .add(
                &[&keys[..], &["--token-issuer=shop", "--token-audience=other", "--token-audience=none"], &RULES]
                    .concat(),
            )
            .await;
        Self { cluster, secret, auth_calls }
    }

    fn token(&self, user: &str, status: &str) -> String {
        sign(&self.secret, json!({ "iss": "shop", "sub": user, "sts": status }))
    }

    /// Asks for a ticket to Ada's inbox, with this header.
    async fn ticket(&self, name: &str, value: &str) -> Response {
        let url = self.cluster.url(0);
        let request = self.cluster.client.request(Method::POST, &format!("{url}/tickets"));
        let request = request.header(name, value).header("origin", url).json(&json!({ "topics": ["inbox:ada"] }));
        self.cluster.client.send(request).await
    }

    async fn ticket_for_cookies(&self, tokens: &[&str]) -> Response {
        let cookies: Vec<_> = tokens.iter().map(|token| format!("__Secure-repl_token={token}")).collect();
        self.ticket("cookie", &cookies.join("; ")).await
    }
}

#[tokio::test]
async fn a_rejected_token_opens_nothing_and_the_auth_url_is_not_asked() {
    let site = Site::start().await;
    let url = site.cluster.url(0);
    let all = json!({ "subscribe": ["**"], "publish": ["**"], "admin": true });

    for (claims, name) in [
        (json!({ "iss": "shop", "sub": "ada", "sts": "pending" }), "`sts`"),
        (json!({ "iss": "shop", "sub": "ada", "client_id": "other", "repl": all }), "`client_id`"),
        (json!({ "iss": "shop", "sub": "ada", "sts": "pending", "repl": "malformed" }), "`sts`"),
    ] {
        let token = sign(&site.secret, claims);
        let client = Client::with(None, Some(&token));
        for response in [
            client.get(url, "/sse?topic=inbox:ada&wait=0s").await,
            client.get(url, "/sse?topic=public&wait=0s").await,
            client.get(url, "/metrics").await,
            client.send(client.publish_request(url, "inbox:bob", &1.into())).await,
            site.ticket("authorization", &format!("Bearer {token}")).await,
            site.ticket_for_cookies(&[&token, "invalid"]).await,
        ] {
            assert!(response.status == 401 && response.text.contains(name), "{}", response.text);
        }
    }

    // The node can't tell yet whether a token with an unknown key has a rejected claim.
    let header = BASE64_URL_SAFE_NO_PAD.encode(r#"{"alg":"EdDSA","kid":"new"}"#);
    site.ticket("authorization", &format!("Bearer {header}.e30.AAAA")).await.expect(503);
    assert_eq!(site.auth_calls.load(Ordering::Relaxed), 0);

    site.ticket("authorization", &format!("Bearer {}", site.token("ada", "active"))).await.expect(201);
    site.ticket("cookie", "session=ada").await.expect(201);
    Client::new().get(url, "/sse?topic=public&wait=0s").await.expect(200);

    let admin = Client::with(None, Some(&sign(&site.secret, json!({ "iss": "shop", "repl": all }))));
    assert!(admin.get(url, "/metrics").await.text.contains(r#"tokens_refused_total{reason="rejected_claim"} 18"#));
}

#[tokio::test]
async fn a_rejected_cookie_gives_way_only_to_a_cookie_of_the_same_user() {
    let site = Site::start().await;
    let ada = site.token("ada", "active");
    site.ticket_for_cookies(&[&site.token("ada", "pending"), &ada]).await.expect(201);
    site.ticket_for_cookies(&[&site.token("bob", "pending"), &ada]).await.expect(401);
}

#[tokio::test]
async fn a_node_without_the_rules_is_reported() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    cluster.add(&[&["--bootstrap", "--token-secret-file", &secret][..], &RULES].concat()).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&["--join", &peer, "--token-secret-file", &secret]).await;
    cluster.nodes[0].wait_for_log("differ in `--token-reject-claim`").await;
}

#[tokio::test]
async fn token_verify_names_the_rejected_claim() {
    let cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    let token = sign(&secret, json!({ "sub": "ada", "sts": "pending" }));

    let command = ["token", "verify", &token, "--token-secret-file", &secret];
    let output = run_command(repl(&[&command[..], &RULES].concat())).await;
    let text = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(output.status.code() == Some(1) && text.contains("because of its `sts` claim"), "{text}");
}
