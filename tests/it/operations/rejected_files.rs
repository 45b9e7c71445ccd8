//! Files that a running node reads again, and can't use.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::support::ca::TestCa;
use crate::support::cluster::{Client, Cluster, Receiver, ReservedAddress, wait_until};
use crate::support::health::{self, wait_for_finding};
use crate::support::program::stdout_of;

/// Waits until the only finding about files has `count` causes.
async fn finding_with_causes(client: &Client, url: &str, count: usize) -> Value {
    wait_until(&format!("health names {count} rejected files"), async || {
        let findings = client.get(url, "/cluster").await.json()["health"]["findings"].take();
        let finding = findings.as_array()?.iter().find(|finding| finding["code"] == "file_rejected")?;
        (finding["cause"].as_str()?.matches("-renewed").count() == count).then(|| finding.clone())
    })
    .await
}

#[tokio::test]
#[ignore = "slow"]
async fn health_names_each_rejected_file_to_admins_until_it_loads_while_the_old_contents_apply() {
    let mut cluster = Cluster::without_nodes(&["--auto-create", "--reload-interval", "1s"]);
    let authority = TestCa::new();
    let clients = authority.issue(&cluster.path(""), "clients", &["127.0.0.1"]);
    let peers = authority.issue(&cluster.path(""), "peers", &["127.0.0.1"]);
    let secret = cluster.write_token_secret();
    let receiver = Receiver::start().await;
    let [database, monitoring] = [ReservedAddress::new(), ReservedAddress::new()];

    // One file of each group that is loaded together.
    let files: Vec<(&str, PathBuf, Vec<u8>)> = [
        ("--tls-cert", fs::read(&clients.certificate).unwrap()),
        ("--peer-tls-ca", authority.pem.clone().into()),
        ("--token-secret-file", fs::read(&secret).unwrap()),
        ("--mercure-publisher-key-file", "publishers 0123456789abcdef0123456789".into()),
        ("--mercure-subscriber-key-file", "subscribers 0123456789abcdef0123456789".into()),
        ("--outbox-url-file", format!("postgres://broker@{}/app", database.address).into()),
        ("--webhook-secret-file", fs::read(&receiver.secret_file).unwrap()),
    ]
    .map(|(flag, content)| (flag, cluster.path(&format!("{}-renewed", &flag[2..])), content))
    .into();

    let mut arguments = vec!["--metrics-listen", &monitoring.address, "--outbox-table", "outbox"];
    arguments.extend(["--webhook-url", &receiver.url, "--webhook-match", "orders:*"]);
    for (flag, path) in
        [("--tls-key", &clients.key), ("--peer-tls-cert", &peers.certificate), ("--peer-tls-key", &peers.key)]
    {
        arguments.extend([flag, path.to_str().unwrap()]);
    }
    for (flag, path, content) in &files {
        fs::write(path, content).unwrap();
        arguments.extend([*flag, path.to_str().unwrap()]);
    }
    cluster.add(&arguments).await;
    let url = cluster.url(0);
    let token = stdout_of(&["token", "create", "--secret-file", &secret, "--admin", "--publish", "news"]);
    let admin = Client::with(Some(&authority.pem), Some(token.trim()));

    for (_, path, _) in &files {
        fs::write(path, "{").unwrap();
    }
    let finding = finding_with_causes(&admin, url, files.len()).await;
    let text = "Node 1 has rejected a changed file. The old contents still apply, and a restart would fail.";
    assert_eq!(finding["text"], text);
    assert_eq!(finding["advice"], "Correct the file. The node reads it again within seconds, and needs no restart.");
    admin.get(url, "/readyz").await.expect(200);
    admin.publish(url, "news", json!(1)).await;

    let monitoring = format!("http://{}", monitoring.address);
    let metrics = cluster.client.get(&monitoring, "/metrics").await.text;
    assert!(metrics.contains(r#"repl_health_finding{code="file_rejected""#), "{metrics}");
    // The monitoring port shows the causes of most other findings, such as that of the failing outbox.
    let monitored = health::finding(&cluster.client, &monitoring, "file_rejected").await;
    assert_eq!((&monitored["text"], &monitored["cause"]), (&json!(text), &Value::Null));

    let visitor = Client::with(Some(&authority.pem), None);
    for path in ["/cluster", "/readyz", "/metrics", "/console/history"] {
        let response = visitor.get(url, path).await.text;
        assert!(!response.contains("-renewed"), "{path}: {response}");
    }

    for (_, path, content) in &files[1..] {
        fs::write(path, content).unwrap();
    }
    let finding = finding_with_causes(&admin, url, 1).await;
    assert!(finding["cause"].as_str().unwrap().contains("tls-cert-renewed"), "{finding}");

    fs::write(&files[0].1, &files[0].2).unwrap();
    wait_for_finding(&admin, url, "file_rejected", false).await;
}
