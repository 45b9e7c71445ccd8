//! A node without authentication serves only its own machine, and no data that was protected.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use reqwest::Method;

use crate::support::backup::save_backup;
use crate::support::cluster::{Cluster, Node, ReservedAddress};
use crate::support::files::collect;

const KEY: &str = "--token-secret-file";

async fn assert_refuses_to_start(node: &mut Node) {
    let (code, error) = node.start_expecting_exit().await;
    assert!(code == Some(2) && error.contains("has no key") && error.contains("--insecure"), "{error}");
}

#[tokio::test]
async fn a_request_from_elsewhere_is_refused_unless_the_node_is_insecure_or_temporary() {
    let mut cluster = Cluster::without_nodes(&[]);
    for (arguments, status) in
        [(&[][..], 403), (&["--trusted-proxy=127.0.0.1"], 403), (&["--insecure"], 200), (&["--temporary"], 200)]
    {
        let node = cluster.add(arguments).await;
        let request = cluster.client.request(Method::GET, &format!("{}/topics", cluster.url(node)));
        let response = cluster.client.send(request.header("x-forwarded-for", "192.0.2.1")).await.expect(status);
        assert!(status == 200 || (response.text.contains("--insecure") && response.text.contains("--token-key-file")));
    }
}

#[tokio::test]
async fn with_only_mercure_keys_the_rest_of_the_api_is_closed_on_loopback_too() {
    let mut cluster = Cluster::without_nodes(&[]);
    let key = cluster.write_token_secret();
    cluster.add(&["--mercure-publisher-key-file", &key, "--mercure-subscriber-key-file", &key]).await;

    let refusal = cluster.client.get(cluster.url(0), "/streams").await.expect(401);
    assert!(refusal.text.contains("REPL_TOKEN_SECRET"), "{}", refusal.text);
    cluster.client.get(cluster.url(0), "/").await.expect(200);
    // The admin socket needs no token.
    assert!(cluster.nodes[0].admin(&["status"]).await.contains("leader"));
}

#[tokio::test]
async fn a_node_that_has_required_credentials_starts_without_them_only_if_it_is_insecure() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    cluster.add(&[KEY, &secret]).await;
    let node = &mut cluster.nodes[0];
    node.stop().await;

    node.set_arguments(&[]);
    assert_eq!(node.run(&["config", "check"]).await.0, Some(2));
    assert_refuses_to_start(node).await;

    node.set_arguments(&["--insecure"]);
    node.start().await;
}

#[tokio::test]
async fn a_node_that_is_restored_from_the_backup_of_a_protected_one_needs_a_key_too() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    cluster.add(&[KEY, &secret]).await;
    let (backup, _) = save_backup(&cluster, 0).await;

    let mut restored = cluster.unlisted_node("restored", &[]);
    assert_eq!(restored.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await.0, Some(0));
    assert_refuses_to_start(&mut restored).await;

    restored.set_arguments(&[KEY, &secret]);
    restored.start().await;
}

#[tokio::test]
async fn tokens_are_turned_on_one_node_at_a_time_and_a_new_node_then_needs_them() {
    let mut cluster = Cluster::of(2).await;
    let secret = cluster.write_token_secret();
    cluster.nodes[0].kill();
    cluster.nodes[0].set_arguments(&[KEY, &secret]);
    let peer = cluster.nodes[0].start().await.peer;
    cluster.nodes[1].kill();
    cluster.nodes[1].start().await;

    let joining = cluster.prepare(&["--join", &peer]);
    assert_refuses_to_start(&mut cluster.nodes[joining]).await;
    cluster.nodes[joining].set_arguments(&["--join", &peer, KEY, &secret]);
    cluster.nodes[joining].start().await;
}

#[tokio::test]
async fn a_node_without_a_key_does_not_bootstrap_a_cluster_with_one_that_has_a_key() {
    let peers = [ReservedAddress::new(), ReservedAddress::new()];
    let join = format!("--join={},{}", peers[0].address, peers[1].address);
    let mut cluster = Cluster::without_nodes(&["--bootstrap-expect=2", &join]);
    let secret = cluster.write_token_secret();
    cluster.prepare(&["--peer-listen", &peers[0].address, KEY, &secret]);
    cluster.prepare(&["--peer-listen", &peers[1].address]);

    cluster.nodes[0].spawn();
    assert_refuses_to_start(&mut cluster.nodes[1]).await;
}

#[tokio::test]
async fn other_users_cannot_read_a_new_or_an_existing_log() {
    let mut cluster = Cluster::of(1).await;
    let log = cluster.nodes[0].data_dir().join("log");
    let check = || {
        let mut paths = vec![log.clone()];
        collect(&log, &mut paths);
        paths.retain(|path| !path.ends_with("end"));
        assert!(paths.len() > 1, "{paths:?}");
        for path in &paths {
            assert_eq!(fs::metadata(path).expect("it exists").permissions().mode() & 0o077, 0, "{path:?}");
        }
        paths
    };

    cluster.nodes[0].kill();
    for path in check() {
        fs::set_permissions(path, Permissions::from_mode(0o755)).expect("changed");
    }
    cluster.nodes[0].start().await;
    cluster.nodes[0].kill();
    check();
}
