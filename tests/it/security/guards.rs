//! Guards that have to tell proxies, backends and monitors from strangers.

use std::fs;

use reqwest::Method;
use serde_json::json;

use crate::support::cluster::{Cluster, wait_until};
use crate::support::health;
use crate::support::program::{config, repl, run_command, stdout_of};
use crate::support::terminal::Terminal;

#[tokio::test]
async fn a_client_behind_a_trusted_proxy_has_its_own_rate_limit_and_health_reports_its_ip_address() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&["--insecure", "--trusted-proxy", "10.0.0.0/8,127.0.0.1", "--max-creation-rate", "1"]).await;
    let (client, url, mut topics) = (&cluster.client, cluster.url(0), 0..);
    let mut create = async |forwarded_for: &str| {
        let request = client.request(Method::POST, &format!("{url}/topics")).header("x-forwarded-for", forwarded_for);
        client.send(request.json(&json!({ "name": format!("t{:?}", topics.next()) }))).await.status
    };
    assert_eq!([create("192.0.2.1").await, create("192.0.2.2, 10.0.0.1").await], [201, 201]);
    let finding = wait_until("the limit is a finding", async || {
        create("6.6.6.6, 192.0.2.1").await;
        let findings = client.get(url, "/cluster").await.json()["health"]["findings"].clone();
        findings.as_array()?.iter().find(|finding| finding["code"] == "limit_reached").cloned()
    })
    .await;
    assert_eq!(finding["cause"], "--max-creation-rate has refused 192.0.2.1");
    cluster.nodes[0].wait_for_log("the limit --max-creation-rate has refused a client").await;
    assert!(client.metric(url, r#"repl_http_refusals_total{setting="max-creation-rate"}"#).await >= Some(3));
}

#[tokio::test]
async fn the_configured_header_tells_clients_apart_behind_proxies_that_write_different_headers() {
    let settings = ["--insecure", "--trusted-proxy", "10.0.0.0/8,127.0.0.1", "--max-creation-rate", "1"];
    for (header, expected) in
        [(&[][..], [201, 429, 429]), (&["--trusted-proxy-header", "X-Forwarded-For"], [201, 201, 429])]
    {
        let mut cluster = Cluster::without_nodes(&[]);
        cluster.add(&[&settings[..], header].concat()).await;
        for (clients, status) in ["192.0.2.1", "192.0.2.2", "192.0.2.3, 192.0.2.2"].into_iter().zip(expected) {
            let request = cluster.client.request(Method::POST, &format!("{}/topics", cluster.url(0)));
            let request =
                request.header("x-forwarded-for", format!("{clients}, 10.0.0.1")).header("forwarded", "for=10.0.0.1");
            let name = clients.replace([',', ' '], "-");
            cluster.client.send(request.json(&json!({ "name": name }))).await.expect(status);
        }
        if header.is_empty() {
            cluster.nodes[0].wait_for_log("--trusted-proxy-header").await;
        }
    }
}

#[test]
fn config_show_works_without_the_key_and_the_volume_that_config_check_requires() {
    for setting in [("REPL_TOKEN_AUDIENCE", "events"), ("REPL_DATA_DIR", "${VOLUME}/repl")] {
        assert_eq!(["check", "show"].map(|command| config(&[command], &[setting]).0), [Some(2), Some(0)]);
    }
}

#[tokio::test]
async fn a_data_dir_path_with_an_unexpanded_variable_is_refused_unless_it_already_holds_data() {
    let mut cluster = Cluster::of(1).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    let [path, backup] = ["${VOLUME}", "backup"].map(|name| cluster.path(name).display().to_string());
    cluster.nodes[0].run(&["backup", "save", &backup]).await;
    cluster.nodes[0].stop().await;

    cluster.nodes[0].set_arguments(&["--data-dir", &path]);
    let (code, error) = cluster.nodes[0].start_expecting_exit().await;
    assert!(code == Some(2) && error.contains("nothing has expanded"), "{error}");
    let restored = run_command(repl(&["backup", "restore", &backup, "--data-dir", &path])).await;
    assert!(restored.status.code() == Some(2) && !fs::exists(&path).expect("known"), "{restored:?}");

    fs::rename(cluster.nodes[0].data_dir(), &path).expect("moved");
    cluster.nodes[0].start().await;
    cluster.nodes[0].wait_for_log("move what the node has stored there").await;
    cluster.client.get(cluster.url(0), "/topics/orders").await.expect(200);
}

#[tokio::test]
async fn a_refused_origin_is_logged_once() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&["--insecure", "--cors-origin", "https://allowed.example"]).await;
    for (page, site) in
        [("allowed", "cross-site"), ("own", "same-origin"), ("a", "same-site"), ("a", "same-site"), ("b", "cross-site")]
    {
        let request = cluster.client.request(Method::GET, &format!("{}/topics", cluster.url(0)));
        cluster
            .client
            .send(request.header("origin", format!("https://{page}.example")).header("sec-fetch-site", site))
            .await;
    }
    cluster.nodes[0].wait_for_log("https://b.example").await;
    let log = cluster.nodes[0].log();
    assert!(log.matches("refused a web page").count() == 2 && log.contains("https://a.example"), "{log}");
}

#[tokio::test]
async fn the_metrics_port_needs_no_token_and_serves_only_monitoring_routes() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    cluster.add(&["--token-secret-file", &secret, "--metrics-listen", "127.0.0.1:0"]).await;
    cluster.nodes[0].wait_for_log("/metrics, without a token").await;
    let (client, log) = (&cluster.client, cluster.nodes[0].log());
    let port = log.split("metrics are at ").nth(1).and_then(|rest| rest.split("/metrics").next()).expect("a URL");
    client.get(cluster.url(0), "/metrics").await.expect(401);
    client.wait_for_readyz(port, 200).await;
    for (path, status) in [("/metrics", 200), ("/livez", 200), ("/topics", 404), ("/streams", 404), ("/backup", 404)] {
        client.get(port, path).await.expect(status);
    }
    client.post(port, "/revocations", &json!({ "subject": "ada" })).await.expect(404);
    let checked = run_command(repl(&["check", "--server", port])).await;
    assert!(checked.stdout.starts_with(b"OK"), "{checked:?}");

    let second = cluster.prepare(&["--metrics-listen", port.trim_start_matches("http://")]);
    let (_, error) = cluster.nodes[second].start_expecting_exit().await;
    assert!(error.contains("for monitors (--metrics-listen)"), "{error}");
}

#[tokio::test]
async fn a_backend_token_is_still_subject_to_the_cluster_wide_limits() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    let limits = ["--max-creation-rate=1", "--max-topics=3", "--key-max-total=4"];
    cluster.add(&[&["--token-secret-file", &secret, "--auto-create"][..], &limits].concat()).await;
    let token = stdout_of(&["token", "create", "--secret-file", &secret, "--publish", "**", "--service"]);
    let publish = async |topic: &str, key: u8| {
        let request = cluster.client.publish_request(cluster.url(0), topic, &json!(1));
        cluster.client.send(request.bearer_auth(token.trim()).header("idempotency-key", key.to_string())).await.status
    };
    for (topic, key, status) in
        [("a", 0, 201), ("b", 0, 201), ("c", 0, 201), ("d", 0, 429), ("a", 1, 201), ("a", 2, 201)]
    {
        assert_eq!(publish(topic, key).await, status, "{topic}");
    }
    wait_until("the busiest topic forgets its oldest key", async || (publish("a", 0).await == 201).then_some(())).await;
    assert_eq!(publish("b", 0).await, 200);
}

#[tokio::test]
async fn health_warns_before_the_topic_limit_is_reached() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&["--max-topics", "5", "--bootstrap"]).await;
    let first = cluster.nodes[0].startup_info().peer.clone();
    // Only the leader's setting counts.
    cluster.add(&["--max-topics", "1", "--join", &first, "--learner"]).await;
    for topic in ["a", "b", "c", "d"] {
        cluster.client.ensure_topic(cluster.url(0), topic).await;
    }
    health::at(&cluster, 1).wait_for_fault("topic_limit", "warning", "4 of at most 5", "--max-topics").await;
    let delete = cluster.client.request(Method::DELETE, &format!("{}/topics/d", cluster.url(0)));
    cluster.client.send(delete).await.expect(204);
    wait_until("the finding ends", async || {
        (!cluster.client.get(cluster.url(1), "/cluster").await.text.contains("topic_limit")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn text_from_users_cannot_inject_terminal_control_sequences() {
    let cluster = Cluster::of(1).await;
    let (url, topic) = (cluster.url(0), "a\u{202e}b");
    cluster.client.ensure_topic(url, topic).await;
    cluster.client.publish(url, topic, json!("\u{9b}2J\u{7f}")).await;
    let sub = ["sub", "--match", "*", "--from", "earliest", "-n", "1", "--server", url];
    let (escaped_name, escaped_value) = (r"a\u202eb", r"\u009b2J\u007f");
    for (command, expected) in [
        (&sub[..], escaped_value),
        (&[&sub[..], &["--output", "json"]].concat(), escaped_name),
        (&["topic", "list", "--server", url], escaped_name),
        (&["topic", "show", topic, "--output", "json", "--server", url], escaped_name),
    ] {
        let terminal = Terminal::start(command);
        terminal.wait_for_output(expected).await;
        assert!(!terminal.seen().contains(['\u{202e}', '\u{9b}', '\u{7f}']), "{command:?}");
    }
    let piped = String::from_utf8(run_command(repl(&sub)).await.stdout).expect("UTF-8");
    assert!(piped.ends_with("a\u{202e}b\t\"\u{9b}2J\u{7f}\"\n"), "{piped:?}");
}
