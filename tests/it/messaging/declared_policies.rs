//! Policies in the settings of the nodes.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, ReservedAddress, Response, wait_until};
use crate::support::health::at;
use crate::support::program::config;

const FILE: &str = r#"
[policies."room:*"]
auto-create = true
max-messages = 5
max-bytes = "1KiB"
max-age = "2d"
presence = true
presence-log = "visits"
expire-after = "1d"
end-after = "1h"
end-permission = "manage"

[policies.visits]
max-messages = 7
expire-after = "never"
"#;

async fn send(cluster: &Cluster, method: Method, pattern: &str, body: &Value) -> Response {
    let request = cluster.client.request(method, &format!("{}/policies/{pattern}", cluster.url(0)));
    cluster.client.send_with_retries(request.json(body)).await
}

/// The `maxMessages` of a policy or a topic.
async fn keeps(cluster: &Cluster, path: &str) -> Value {
    cluster.client.get(cluster.url(0), path).await.json()["retention"]["maxMessages"].clone()
}

async fn restart_with(cluster: &mut Cluster, node: usize, policies: &str) {
    cluster.nodes[node].kill();
    cluster.nodes[node].set_variable("REPL_POLICIES", policies);
    cluster.nodes[node].start().await;
}

#[tokio::test]
async fn a_new_node_has_its_configured_policies_once_ready_and_the_api_cannot_change_them() {
    let mut cluster = Cluster::without_nodes(&[]);
    let file = cluster.path("repl.toml");
    fs::write(&file, FILE).expect("written");
    cluster.add(&["--config", file.to_str().expect("UTF-8")]).await;
    let expected = json!({
        "pattern": "room:*", "autoCreate": true, "presence": true, "presenceLog": "visits", "declared": true,
        "retention": { "maxMessages": 5, "maxBytes": 1024, "maxAgeSeconds": 172_800 },
        "expireAfterSeconds": 86_400, "endAfterSeconds": 3_600, "endPermission": "manage",
    });
    assert_eq!(cluster.client.get(cluster.url(0), "/policies/room:*").await.json(), expected);
    assert_eq!(keeps(&cluster, "/topics/visits").await, 7, "the presence log was created by its own policy");

    let same = json!({ "retention": { "maxMessages": 7 } });
    send(&cluster, Method::PUT, "visits", &same).await.expect(200);
    for method in [Method::PUT, Method::DELETE] {
        assert_eq!(send(&cluster, method, "visits", &json!({})).await.expect(409).json()["code"], "policy-declared");
    }
    assert_eq!(send(&cluster, Method::PUT, "other", &same).await.expect(201).json().get("declared"), None);

    restart_with(&mut cluster, 0, r#"{"room:*" = {max-messages = 6}}"#).await;
    assert_eq!(keeps(&cluster, "/policies/room:*").await, 6);
    assert_eq!(keeps(&cluster, "/policies/other").await, 7);
    send(&cluster, Method::DELETE, "visits", &json!({})).await.expect(204);
}

#[tokio::test]
async fn a_publish_during_startup_waits_until_the_declared_policies_are_applied() {
    // So many that it arrives before the last one is set.
    let policies: String = (10..50).map(|number| format!("[policies.t{number}]\nauto-create = true\n")).collect();
    let (mut cluster, listen) = (Cluster::without_nodes(&[]), ReservedAddress::new());
    cluster.prepare(&["--policies", &policies, "--listen", &listen.address]);
    cluster.nodes[0].spawn();
    let response = wait_until("the answer is final", async || {
        let request = cluster.client.publish_request(&format!("http://{}", listen.address), "t49", &json!(1));
        cluster.client.try_send(request).await.ok().filter(|response| response.status < 500)
    });
    response.await.expect(201);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rollout_applies_new_policies_once_all_running_nodes_agree_and_never_reverts_them() {
    let old = "{a = {max-messages = 1}}";
    let mut cluster = Cluster::without_nodes(&["--drain-window", "100ms"]);
    for node in 0..3 {
        cluster.prepare_next();
        cluster.nodes[node].set_variable("REPL_POLICIES", old);
        cluster.nodes[node].start().await;
    }
    cluster.wait_for_voters(3).await;
    let wait_for_finding = async |cluster: &Cluster, leader: usize, text: &str| {
        let transfer = ["transfer-leader", &cluster.id(leader).to_string()];
        wait_until("it leads", async || (cluster.nodes[leader].try_admin(&transfer).await.0? == 0).then_some(())).await;
        at(cluster, leader).wait_for_fault("policies_not_set", "warning", text, "the same `policies`").await;
    };

    // The spelling doesn't matter.
    restart_with(&mut cluster, 0, r#"'{"a": {"max-messages": 2, "max-age": "1h"}}'"#).await;
    restart_with(&mut cluster, 1, "[policies.a]\nmax-age = '60m'\nmax-messages = 2\nend-after = 'never'").await;
    wait_for_finding(&cluster, 1, "node 3.").await;
    assert_eq!(keeps(&cluster, "/policies/a").await, 1);

    cluster.nodes[2].kill();
    wait_until("the policy is set", async || (keeps(&cluster, "/policies/a").await == 2).then_some(())).await;
    cluster.nodes[2].start().await;
    wait_for_finding(&cluster, 2, "that node 3 declares").await;
    assert_eq!(keeps(&cluster, "/policies/a").await, 2);
    assert!(!cluster.nodes[2].log().contains("set a declared policy"));
}

#[tokio::test]
async fn a_policy_refused_at_the_topic_limit_is_reported_and_applied_once_a_topic_is_deleted() {
    let mut cluster = Cluster::with(1, &["--max-topics", "1"]).await;
    cluster.client.ensure_topic(cluster.url(0), "old").await;
    restart_with(&mut cluster, 0, "{a = {presence-log = 'visits', max-messages = 3}}").await;
    at(&cluster, 0).wait_for_fault("policies_not_set", "warning", "refuses a declared policy", "too many").await;
    let delete = cluster.client.request(Method::DELETE, &format!("{}/topics/old", cluster.url(0)));
    cluster.client.send(delete).await.expect(204);
    wait_until("the policy is set", async || (keeps(&cluster, "/policies/a").await == 3).then_some(())).await;
}

#[test]
fn config_check_names_the_line_and_the_cause_of_an_invalid_policy() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let too_many: String = (0..257).map(|number| format!("[policies.t{number:03}]\n")).collect();
    for (text, line, cause) in [
        ("[policies.a]\nautoCreate = true", 2, "did you mean `auto-create`?"),
        ("[policies.a]\n\ninboxes = true", 3, "must stand before the first policy"),
        ("[policies.a]\nmax-age = 7", 2, "with its unit"),
        ("[policies.a]\n[policies.b]\nend-after = '2d'", 3, "from 1s to 1d"),
        ("[policies.'a*']", 1, "is not a pattern"),
        ("[policies.room:*]", 1, "a pattern needs quotes"),
        ("[[policies]]\npattern = 'a'", 1, "is not a table"),
        ("[policies.'a\u{a0}']", 1, "no-break space"),
        ("[policies.a]\npresence\u{a0}= true", 2, "no-break space"),
        ("max-bytes = '1\u{202f}000'", 1, "no-break space"),
        ("\nmax-age = “1d”", 2, "typographic quote"),
        ("temporary = true", 1, "as a flag or a variable"),
        (&too_many, 257, "at most 256 policies"),
    ] {
        fs::write(&file, text).expect("written");
        let (code, said) = config(&["check", "--config", file.path().to_str().expect("UTF-8")], &[]);
        assert!(code == Some(2) && said.contains(&format!("line {line}:")) && said.contains(cause), "{text}: {said}");
    }
}
