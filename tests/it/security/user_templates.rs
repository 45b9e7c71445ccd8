//! `--user-subscribe` and `--user-publish`, which give rights to tokens without a `repl` claim.

use std::fs;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::support::cluster::{Client, Cluster};
use crate::support::program::{repl, run_command};

const TEMPLATES: [&str; 4] = ["--user-subscribe", "user:{sub},org:{o.id}:**", "--user-publish", "typing:{o.id}"];

/// Signs a provider's token, which has these claims and is valid for an hour.
pub(super) fn sign(secret_file: &str, mut claims: Value) -> String {
    let now = jiff::Timestamp::now().as_second();
    claims["iat"] = now.into();
    claims["exp"] = (now + 3_600).into();

    let text =
        [json!({ "alg": "HS256" }), claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, fs::read(secret_file).expect("a secret").trim_ascii());
    format!("{text}.{}", BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, text.as_bytes())))
}

#[tokio::test]
async fn a_user_from_an_identity_provider_has_quotas_and_tickets_and_can_be_revoked() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    let settings = ["--token-secret-file", &secret, "--auto-create", "--max-daily-topics-per-user", "1"];
    let node = cluster.add(&[&settings[..], &TEMPLATES, &["--token-reject-claim", "none"]].concat()).await;
    let url = cluster.url(node);
    let client_with = |claims| Client::with(None, Some(&sign(&secret, claims)));
    let ada = client_with(json!({ "sub": "ada", "o": { "id": ["a", "b"] } }));

    ada.publish(url, "typing:a", 1.into()).await;
    ada.send(ada.publish_request(url, "typing:c", &1.into())).await.expect(404);
    let beyond_quota = ada.send(ada.publish_request(url, "typing:b", &1.into())).await;
    assert_eq!(beyond_quota.code().as_deref(), Some("quota-exceeded"));

    ada.post(url, "/tickets", &json!({ "topics": ["user:bob"] })).await.expect(403);
    let ticket = ada.post(url, "/tickets", &json!({ "topics": ["org:b:news"] })).await.expect(201).json();
    let poll = format!("/sse?topic=org:b:news&wait=0s&ticket={}", ticket["ticket"].as_str().expect("a ticket"));
    assert!(Client::new().get(url, &poll).await.expect(200).text.contains("repl.ready"));

    let admin = client_with(json!({ "repl": { "admin": true } }));
    admin.post(url, "/revocations", &json!({ "subject": "ada" })).await.expect(204);
    ada.get(url, "/topics").await.expect(401);
    Client::new().get(url, &poll).await.expect(401);

    let with_colon = client_with(json!({ "sub": "sso:eve" }));
    for (path, status) in [("/sse?topic=user:sso:eve&wait=0s", 403), ("/topics/user:sso:eve/messages", 404)] {
        let denial = with_colon.get(url, path).await.expect(status).text;
        assert!(denial.contains("because `sub` contains `:`"), "{denial}");
    }
    let without_organisation = client_with(json!({ "sub": "eve" })).get(url, "/sse?topic=org:a:news&wait=0s").await;
    assert!(!without_organisation.expect(403).text.contains("template"));

    let in_too_many = client_with(json!({ "sub": "bob", "o": { "id": (0..512).collect::<Vec<_>>() } }));
    assert!(in_too_many.get(url, "/topics").await.expect(401).text.contains("more than 1024 patterns"));
}

#[tokio::test]
async fn token_verify_shows_the_granted_topic_patterns_and_why_a_template_was_omitted() {
    let cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    let token = sign(&secret, json!({ "sub": "ada", "o": null }));
    let verify = async |output: &str| {
        let command = ["token", "verify", &token, "--token-secret-file", &secret, "--output", output];
        String::from_utf8(run_command(repl(&[&command[..], &TEMPLATES].concat())).await.stdout).expect("UTF-8")
    };

    let text = verify("text").await;
    assert!(text.contains("subscribe  user:ada\n  omitted    org:{o.id}:** because `o.id` is missing"), "{text}");
    let document: Value = serde_json::from_str(&verify("json").await).expect("JSON");
    assert_eq!(document["omitted"][1], json!({ "template": "typing:{o.id}", "reason": "`o.id` is missing or null" }));
}
