//! `repl check`, the command for monitoring systems.

use std::path::Path;
use std::sync::Arc;

use reqwest::Method;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::support::ca::TestCa;
use crate::support::cluster::{Cluster, ReservedAddress, wait_until};
use crate::support::program::{repl, run_command};

/// Returns the exit code and the standard output.
async fn check(servers: &str, args: &[&str]) -> (Option<i32>, String) {
    let output = run_command(repl(&[&["check", "--server", servers], args].concat())).await;
    (output.status.code(), String::from_utf8(output.stdout).expect("UTF-8"))
}

/// Waits until a check exits with this code and prints this text. Returns the output.
async fn check_until(servers: &str, args: &[&str], code: i32, expected: &str) -> String {
    let what = format!("{args:?} ends with {code} and prints {expected}");
    wait_until(&what, async || {
        let (exit_code, text) = check(servers, args).await;
        eprint!("{text}");
        (exit_code == Some(code) && text.contains(expected)).then_some(text)
    })
    .await
}

#[tokio::test]
#[ignore = "slow"]
async fn check_reports_what_is_wrong_and_how_severe_it_is() {
    let mut cluster = Cluster::of(3).await;
    let all = cluster.urls().join(",");
    let text = check_until(&all, &["--nodes", "3"], 0, "OK: node ").await;
    assert!(
        text.contains(" is the leader, 3 of 3 voters are up. Healthy. Can lose 1 more node. | lag=")
            && text.lines().count() == 1,
        "{text}"
    );
    check_until(&all, &["--nodes", "4"], 1, "WARNING: only 3 of 4 nodes are in the cluster").await;
    // Every node lags by at least 0 messages, so this threshold reports each.
    for id in cluster.ids() {
        check_until(&all, &["--lag-warning", "0"], 1, &format!("Node {id} is 0 messages behind")).await;
    }

    let leader = cluster.leader().await;
    let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let serving = cluster.url(leader).to_owned();
    let id = cluster.id(gone).to_string();
    cluster.nodes[gone].kill();
    let down = format!("Node {id} ({}) is down.", cluster.url(gone));
    check_until(&serving, &[], 1, &format!("WARNING: {down}")).await;
    check_until(&serving, &["--down-critical", "1"], 2, &format!("CRITICAL: {down}")).await;
    let text = check_until(&all, &[], 1, &format!("WARNING: {down}")).await;
    assert_eq!(text.matches(cluster.url(gone)).count(), 1, "one fault is reported once: {text}");
    check_until(&serving, &["--down-warning", "2"], 0, "2 of 3 voters are up").await;
    check_until(&all, &["--down-warning", "2"], 1, &format!("no response from {}", cluster.url(gone))).await;
    check_until(cluster.url(gone), &[], 2, "CRITICAL: no response from http").await;
    // It accepts connections, but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("an address");
    let silent = format!("http://{}", silent.local_addr().expect("an address"));
    check_until(&format!("{serving},{silent}"), &[], 1, &format!("s from {silent}")).await;

    cluster.nodes[other].kill();
    // The fault is reported once, although two nodes are down.
    let text = check_until(&all, &["--output", "json"], 2, "1 of 3 voters are up, but writes need 2").await;
    let document: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(document["findings"].as_array().map(Vec::len), Some(1), "{text}");
    assert_eq!((&document["status"], &document["measured"]["votersUp"]), (&"critical".into(), &1.into()), "{text}");
}

/// A node that requires tokens, and the file with its secret.
async fn requiring_tokens() -> (Cluster, String) {
    let mut cluster = Cluster::without_nodes(&[]);
    let file = cluster.write_token_secret();
    cluster.add(&["--token-secret-file", &file]).await;
    (cluster, file)
}

#[tokio::test]
async fn check_reports_unknown_when_it_can_not_see_the_cluster() {
    let (cluster, _) = requiring_tokens().await;
    let url = cluster.url(0);
    let (code, text) = check(url, &[]).await;
    assert!(code == Some(3) && text.starts_with("UNKNOWN: can't get the state of the cluster: "), "{text}");

    let unknown: [&[&str]; 4] = [
        &["--lag-warning", "many"],
        &["--lag-warning", "10", "--lag-critical", "5"],
        &["--token-file", "/nowhere/token"],
        &["--data-dir", "here"],
    ];
    for args in unknown {
        let (code, text) = check(url, args).await;
        assert!(code == Some(3) && text.starts_with("UNKNOWN: "), "{args:?}: {text}");
    }
    assert_eq!(check("not an address", &[]).await.0, Some(3));
    // A refused connection is critical, and not unknown.
    let unused = ReservedAddress::new();
    assert_eq!(check(&unused.address, &[]).await.0, Some(2));
}

#[tokio::test]
async fn check_without_admin_rights_sends_no_request_that_would_be_forbidden() {
    let (cluster, secret) = requiring_tokens().await;
    let url = cluster.url(0);
    let token = |rights: &[&str]| {
        let output =
            repl(&[&["token", "create", "--secret-file", &secret], rights].concat()).output().expect("it runs");
        String::from_utf8(output.stdout).expect("UTF-8").trim().to_owned()
    };
    let file = cluster.path("token");
    std::fs::write(&file, token(&["--subscribe", "**"])).expect("written");
    check_until(url, &["--token-file", file.to_str().expect("UTF-8")], 0, "OK: node 1 is the leader").await;

    let request = cluster.client.request(Method::GET, &format!("{url}/metrics")).bearer_auth(token(&["--admin"]));
    let metrics = cluster.client.send(request).await.expect(200).text;
    assert!(!metrics.contains(r#"repl_http_problems_total{code="forbidden"}"#), "{metrics}");
}

/// Starts a server with an expired certificate, which a node would refuse to load. Returns its URL.
async fn serve_expired(ca: &TestCa, directory: &Path) -> String {
    let files = ca.issue_until(directory, "expired", &["127.0.0.1"], 2001);
    let chain = CertificateDer::pem_file_iter(&files.certificate).expect("a file").collect::<Result<_, _>>();
    let key = PrivateKeyDer::from_pem_file(&files.key).expect("a key");
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
    let acceptor = TlsAcceptor::from(Arc::new(config.with_single_cert(chain.expect("PEM"), key).expect("a pair")));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(acceptor.accept(socket));
        }
    });
    format!("https://{address}")
}

#[tokio::test]
async fn check_warns_of_certificates_that_expire() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (ca, directory) = (TestCa::new(), cluster.path(""));
    let path = |path: &Path| path.to_str().expect("UTF-8").to_owned();
    let trusted = path(&ca.write_certificate(&directory, "authority"));
    let files = ca.issue(&directory, "node", &["127.0.0.1"]);
    let (certificate, key) = (path(&files.certificate), path(&files.key));
    let client_tls = ["--tls-cert", &certificate, "--tls-key", &key];
    let peer_tls = ["--peer-tls-cert", &certificate, "--peer-tls-key", &key, "--peer-tls-ca", &trusted];
    let secure = cluster.add(&[&client_tls[..], &peer_tls].concat()).await;
    let plain = cluster.add(&peer_tls).await;
    let (secure, plain) = (cluster.url(secure).to_owned(), cluster.url(plain).to_owned());

    let args = ["--ca-file", &trusted, "--certificate-warning"];
    let text = check_until(&secure, &[&args[..], &["1"]].concat(), 0, "OK: ").await;
    assert!(text.contains(" certificateDays=") && text.ends_with(";1:;0:\n"), "{text}");
    // The certificates are valid until the year 2100.
    let text =
        check_until(&secure, &[&args[..], &["100000"]].concat(), 1, "WARNING: the certificate of https://").await;
    assert!(text.contains(&format!("; the certificate of {secure}'s peer port expires at 2100-01-01T")), "{text}");
    let expected = format!("WARNING: the certificate of {plain}'s peer port expires");
    check_until(&plain, &["--certificate-warning", "100000"], 1, &expected).await;

    let expired = serve_expired(&ca, &directory).await;
    let expected = format!("CRITICAL: the certificate of {expired} has expired");
    check_until(&format!("{expired},{secure}"), &["--ca-file", &trusted], 2, &expected).await;
}

#[tokio::test]
async fn check_needs_no_ca_certificates_for_plain_http() {
    let cluster = Cluster::of(1).await;
    let mut check = repl(&["check", "--server", cluster.url(0)]);
    let output = check.env("SSL_CERT_FILE", "/dev/null").output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
}
