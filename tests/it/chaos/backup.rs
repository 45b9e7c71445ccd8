//! Workload: backups that are saved under load, restored, or read by a consumer that stalls.

use std::io::Read;
use std::process::{Child, Stdio};

use super::history::{Message, StoredState};
use super::testbed::Testbed;
use super::topics::{self, Topics};
use super::violation::Violation;
use crate::support::cluster::{Client, Node, Subscriber, Subscription, wait_until};

/// The exit code of a backup that may be out of date, which another fault of the same phase can cause.
const SAVED_WITHOUT_LEADER: i32 = 9;

/// A `repl backup save -` command that writes into a pipe that nobody reads. Dropping it ends the command.
pub(super) struct StalledBackup(Child);

/// Saves a backup on a node, and verifies it. Returns its path.
pub(super) async fn save(testbed: &Testbed, node: usize) -> Option<String> {
    let file = testbed.cluster.path("backup").to_str().expect("UTF-8").to_owned();
    run(testbed, &testbed.cluster.nodes[node], &["backup", "save", "--force", &file]).await?;
    run(testbed, &testbed.cluster.nodes[node], &["backup", "verify", &file]).await?;
    Some(file)
}

/// Restores a backup into a new cluster. That cluster must have all messages, and must send a gap event to a client
/// that resumes with a cursor of the old cluster.
pub(super) async fn restore(testbed: &Testbed, topics: &Topics, stored: &StoredState) -> Option<()> {
    let file = save(testbed, 0).await?;

    let client = Client::new();
    let mut node = Node::new(&testbed.cluster.path("restored"), &["--insecure"]);
    node.set_program(&testbed.program);
    run(testbed, &node, &["backup", "restore", &file]).await?;
    let url = node.start().await.url;

    let without_epoch = |message: Message| (message.position, message.seq, message.key);
    for topic in &topics.unbounded {
        let restored = wait_until("the restored messages", async || client.messages(&url, topic).await).await;
        let expected = &stored.topics[topic];
        let restored = restored.iter().map(topics::to_history).map(without_epoch);
        if !restored.eq(expected.iter().cloned().map(without_epoch)) {
            testbed.recorder.report(Violation::BadBackup(format!("it has other messages of {topic}")));
        }

        let subscription = Subscription::new([url.as_str()], &format!("/sse?topic={topic}&tail=1"));
        let subscriber = Subscriber::start(&client, subscription.after(&expected.last()?.id));
        if subscriber.wait_for_event("repl.gap").await.json()["reason"] != "epoch" {
            testbed.recorder.report(Violation::BadBackup("an old cursor gets no gap of the epoch".to_owned()));
        }
    }
    Some(())
}

/// Runs a backup command. If it fails, reports a violation and returns `None`.
async fn run(testbed: &Testbed, node: &Node, args: &[&str]) -> Option<()> {
    let (code, text) = node.run(args).await;
    if !matches!(code, Some(0 | SAVED_WITHOUT_LEADER)) {
        testbed.recorder.report(Violation::BadBackup(format!("{}: {text}", args[1])));
        return None;
    }
    Some(())
}

impl StalledBackup {
    pub(super) fn start(node: &Node) -> Self {
        let mut command = node.command(&["backup", "save", "-"]);
        let mut backup = Self(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts"));
        backup.0.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("the backup begins");
        backup
    }
}

impl Drop for StalledBackup {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
