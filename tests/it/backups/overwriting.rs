//! `repl backup save --force` never destroys a better backup.

use std::fs;

use reqwest::Method;
use serde_json::json;

use crate::support::backup::{recover, roll_back, snapshot};
use crate::support::cluster::Cluster;

async fn node_with_orders() -> Cluster {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    fs::create_dir(cluster.path("backups")).expect("created");
    publish(&cluster, 2).await;
    cluster
}

async fn publish(cluster: &Cluster, count: usize) {
    for number in 0..count {
        cluster.client.publish(cluster.url(0), "orders", json!(number)).await;
    }
}

/// Saves to `backups/daily`, and checks that the old file is either gone, or reported and kept under this name.
async fn check_save(cluster: &Cluster, flag: &str, kept_as: Option<&str>) {
    let directory = cluster.path("backups");
    let file = directory.join("daily");
    let count_files = || fs::read_dir(&directory).expect("a directory").count();
    let old = fs::read(&file).unwrap_or_default();
    let expected_files = count_files().max(1) + usize::from(kept_as.is_some());

    let (code, text) = cluster.nodes[0].run(&["backup", "save", flag, file.to_str().expect("UTF-8")]).await;

    assert_eq!((code, count_files()), (Some(0), expected_files), "{text}");
    assert!(fs::read(&file).expect("a backup") != old, "the new backup has the name");
    assert_eq!(text.contains("is kept as"), kept_as.is_some(), "{text}");
    if let Some(name) = kept_as {
        assert!(text.contains(name) && fs::read(directory.join(name)).expect("kept") == old, "{text}");
    }
}

#[tokio::test]
async fn a_backup_of_another_cluster_is_kept_even_if_the_new_cluster_has_more_data() {
    let mut cluster = node_with_orders().await;
    check_save(&cluster, "--force", None).await;

    cluster.nodes[0].kill();
    cluster.nodes[0].wipe();
    cluster.nodes[0].start().await;
    publish(&cluster, 10).await;
    check_save(&cluster, "--force", Some("daily.kept-1")).await;

    cluster.nodes[0].kill();
    recover(&cluster.nodes[0]).await;
    cluster.nodes[0].start().await;
    check_save(&cluster, "--force-stale", Some("daily.kept-2")).await;

    // Deleted messages are no reason to keep a file.
    let delete = cluster.client.request(Method::DELETE, &format!("{}/topics/orders", cluster.url(0)));
    cluster.client.send(delete).await.expect(204);
    check_save(&cluster, "--force", None).await;
}

#[tokio::test]
async fn a_backup_of_a_newer_state_is_overwritten_only_with_force_stale() {
    let mut cluster = node_with_orders().await;
    let volume = cluster.path("volume");
    snapshot(&cluster.nodes[0], &volume).await;

    for (flag, kept_as) in [("--force", Some("daily.kept-1")), ("--force-stale", None)] {
        publish(&cluster, 10).await;
        check_save(&cluster, "--force", None).await;

        cluster.nodes[0].kill();
        roll_back(&cluster.nodes[0], &volume);
        cluster.nodes[0].start().await;
        publish(&cluster, 1).await;
        check_save(&cluster, flag, kept_as).await;
    }
}

#[tokio::test]
async fn a_forced_backup_keeps_an_existing_file_of_unknown_format_but_overwrites_an_empty_one() {
    let cluster = node_with_orders().await;
    for (content, kept_as) in [("", None), ("REPLROWS\x02\0\0\0", Some("daily.kept-1"))] {
        fs::write(cluster.path("backups/daily"), content).expect("written");
        check_save(&cluster, "--force", kept_as).await;
    }
}
