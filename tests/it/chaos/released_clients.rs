//! The TypeScript and Python clients of the last release, as a workload of the [rolling upgrade](super::upgrade).
//!
//! Each is a program that takes a topic and the URLs of the nodes. With one client, it subscribes to the topic, and
//! publishes the numbers from 0. It prints `published ID` and `received ID` for each message, and `gap` for a gap. When its
//! input ends, it ends the topic, and exits. It retries nothing itself, so any error of the client ends it.

use std::env;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::support::cluster::{Cluster, wait_until};

const LANGUAGES: [&str; 2] = ["typescript", "python"];

/// Dropping it kills the process.
pub(super) struct ReleasedClient {
    /// The name of the program, and of its topic.
    language: &'static str,
    process: Child,
    output: PathBuf,
}

impl ReleasedClient {
    /// Starts the programs in `REPL_UPGRADE_CLIENTS`. `make test-upgrade` builds them.
    pub(super) async fn start_all(cluster: &Cluster) -> Vec<Self> {
        let programs = PathBuf::from(env::var_os("REPL_UPGRADE_CLIENTS").expect("REPL_UPGRADE_CLIENTS names a folder"));
        let mut clients = Vec::new();
        for language in LANGUAGES {
            cluster.client.ensure_topic_with_retention(cluster.url(0), language, 100_000).await;

            let output = cluster.path(language);
            let file = File::create(&output).expect("a file");
            let mut command = Command::new(programs.join(language));
            command.arg(language).args(cluster.urls());
            command.stdin(Stdio::piped()).stdout(file.try_clone().expect("a descriptor")).stderr(file);
            clients.push(Self { language, process: command.spawn().expect("it starts"), output });
        }
        clients
    }

    /// Waits until the client has received a message that it publishes after this call.
    pub(super) async fn wait_for_progress(&mut self) {
        // One more publish may be in flight.
        let published = self.ids("published").len() + 1;
        wait_until(&format!("the {} client receives a new message", self.language), async || {
            let status = self.process.try_wait().expect("it is our child");
            assert!(status.is_none(), "the {} client has exited:\n{}", self.language, self.output());
            (self.ids("received").len() > published).then_some(())
        })
        .await;
    }

    /// Stops the client. Asserts that each of its messages was acknowledged, stored and received once, in order.
    pub(super) async fn stop(mut self, cluster: &Cluster) {
        let language = self.language;
        drop(self.process.stdin.take());
        let exit = async || self.process.try_wait().expect("it is our child");
        let status = wait_until(&format!("the {language} client exits"), exit).await;
        let output = self.output();
        assert!(status.success() && !output.lines().any(|line| line == "gap"), "{language}: {status}\n{output}");

        let published = self.ids("published");
        assert_eq!(self.ids("received"), published, "{language}");

        let all_stored =
            async || cluster.client.messages(cluster.url(0), language).await.filter(|all| all.len() >= published.len());
        let stored = wait_until(&format!("the messages of the {language} client are stored"), all_stored).await;
        let stored = Vec::from_iter(stored.into_iter().map(|message| (message.id, message.value)));
        assert_eq!(stored, Vec::from_iter(published.into_iter().zip((0_u64..).map(Into::into))), "{language}");
    }

    /// The ids that the program has printed after this word.
    fn ids(&self, word: &str) -> Vec<String> {
        self.output().lines().filter_map(|line| Some(line.strip_prefix(word)?.trim().to_owned())).collect()
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).expect("a file")
    }
}

impl Drop for ReleasedClient {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
