//! Starts nodes on a copy of a recording.

use std::collections::BTreeSet;
use std::fs;

use jiff::Timestamp;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

use super::expected::{Epoch, Expected, NEW_TOPIC};
use crate::released::recorded::{read_json, unpack};
use crate::support::cluster::{Client, Cluster, ClusterView, Node, ReservedAddress};
use crate::support::repository::root;

/// The secret with which the recorded tokens are signed.
const TOKEN_SECRET: &str = "015329d0d797a92f96fdca048f17d68c6c964a8236b6184930cd0b664fc70110";

/// The settings with which all recordings were made.
const SETTINGS: [&str; 9] =
    ["--max-age", "3650d", "--key-max-age", "3650d", "--token-life-max", "3650d", "--sender", "chat:*", "--inboxes"];

pub(super) struct Recording {
    pub(super) cluster: Cluster,
    expected: Expected,
    epoch: Epoch,
    _peer_addresses: Vec<ReservedAddress>,
}

impl Recording {
    /// Prepares a node on the recorded data directory, with these arguments besides the recorded settings.
    pub(super) fn open(name: &str, arguments: &[&str]) -> Self {
        let mut recording = Self::unpack(name, arguments);
        recording.cluster.prepare(&[]);
        recording
    }

    /// Prepares the nodes of a recorded cluster. They find each other at new addresses, since the old ones may be in use.
    pub(super) fn open_cluster(name: &str, size: usize) -> Self {
        let mut recording = Self::unpack(name, &[]);
        let peers: Vec<ReservedAddress> = (0..size).map(|_| ReservedAddress::new()).collect();
        let join: Vec<&str> = peers.iter().flat_map(|peer| ["--join", &peer.address]).collect();
        for peer in &peers {
            recording.cluster.prepare(&[&["--peer-listen", &peer.address], &join[..]].concat());
        }
        Self { _peer_addresses: peers, ..recording }
    }

    /// Prepares a node on the restored backup.
    pub(super) async fn restore(name: &str) -> Self {
        let recording = Self::open(name, &[]);
        let node = &recording.cluster.nodes[0];
        node.wipe();

        let backup = recording.cluster.path("backup.repl");
        let (code, text) = node.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await;
        assert_eq!(code, Some(0), "{text}");
        Self { epoch: Epoch::New, ..recording }
    }

    /// Asserts that every node has all that was recorded, after a publish. Does that again after a restart, which reads
    /// what this build has written.
    pub(super) async fn check(&mut self) {
        self.start().await;
        self.publish_and_compare().await;

        // A single node stops with a checkpoint. Several nodes would wait for a successor to the leader.
        match &mut self.cluster.nodes[..] {
            [node] => assert_eq!(node.stop().await, Some(0), "the exit code after SIGTERM"),
            nodes => nodes.iter_mut().for_each(Node::kill),
        }

        self.start().await;
        self.publish_and_compare().await;
    }

    /// Starts all nodes before it waits for any, as they need each other.
    pub(super) async fn start(&mut self) {
        self.cluster.nodes.iter_mut().for_each(Node::spawn);
        for node in &mut self.cluster.nodes {
            node.wait_until_serving().await;
        }
        self.cluster.wait_for_voters(self.cluster.nodes.len()).await;

        // The nodes announce their new addresses one at a time, and may serve before that. Until then, only the leader
        // reaches them.
        let peers: BTreeSet<_> = self.cluster.nodes.iter().map(|node| &node.startup_info().peer).collect();
        let has_new_addresses = |view: &ClusterView| view.nodes.iter().all(|member| peers.contains(&member.peer_addr));
        self.cluster.wait_for_views("the new addresses", has_new_addresses).await;
    }

    async fn publish_and_compare(&self) {
        let Cluster { client, nodes, .. } = &self.cluster;
        let last = nodes.last().expect("a node");
        client.ensure_topic(last.url(), NEW_TOPIC).await;
        client.publish(last.url(), NEW_TOPIC, json!("new")).await;
        let messages = client.messages(last.url(), NEW_TOPIC).await.expect("a topic");
        self.cluster.wait_until_replicated(NEW_TOPIC, &messages).await;

        for node in nodes {
            self.expected.check(client, node.url(), self.epoch).await;
        }

        let report: Value = serde_json::from_str(&last.admin(&["verify", "--output", "json"]).await).expect("JSON");
        let digests = report["nodes"].as_array().expect("a list").iter().filter(|node| !node["digest"].is_null());
        assert!(report["equal"] == true && digests.count() == nodes.len(), "{report}");
    }

    /// Unpacks all archives of a recording. Their paths are those of a [`Cluster`]'s nodes.
    fn unpack(name: &str, arguments: &[&str]) -> Self {
        let mut cluster = Cluster::without_nodes(&[&SETTINGS, arguments].concat());
        let secret = cluster.path("token-secret");
        fs::write(&secret, TOKEN_SECRET).expect("written");
        cluster.configure(vec!["--token-secret-file".to_owned(), secret.display().to_string()], None);
        cluster.client = Client::with(None, Some(&token_with_all_rights()));

        let folder = root().join("tests/it/released/old_rules").join(name);
        let files = fs::read_dir(&folder).expect("a folder").map(|entry| entry.expect("an entry").path());
        for archive in files.filter(|file| file.to_string_lossy().ends_with(".tar.gz")) {
            unpack(&archive, &cluster.path(""));
        }

        let expected = read_json(&folder.join("expected.json.gz"));
        Self { cluster, expected, epoch: Epoch::Recorded, _peer_addresses: Vec::new() }
    }
}

fn token_with_all_rights() -> String {
    let now = Timestamp::now().as_second();
    let rights = json!({ "publish": ["**"], "subscribe": ["**"], "manage": ["**"], "service": true, "admin": true });
    let claims = json!({ "iat": now, "exp": now + 3600, "repl": rights });
    jsonwebtoken::encode(
        &Header::default(),
        &claims,
        &EncodingKey::from_secret(TOKEN_SECRET.as_bytes()).expect("a key"),
    )
    .expect("signed")
}
