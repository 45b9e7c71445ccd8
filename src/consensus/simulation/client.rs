//! What all writers have in common: they send commands to random nodes, and record what comes of it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::history::{Clock, History};
use super::net::SimNetwork;
use super::world::WriteResult;
use crate::consensus::disk::replica::Replica;
use crate::domain::{DefaultSettings, NodeId, Retention, SettingsChange, TopicName};
use crate::state::{Command, Outcome};

#[derive(Default)]
pub(super) struct Record {
    pub(super) history: History,
    /// The names of the commands that have succeeded.
    pub(super) commands: BTreeSet<String>,
    /// Broken promises for which the checker has no rule.
    pub(super) violations: Vec<String>,
}

/// The record that all clients share. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Recorder {
    pub(super) clock: Clock,
    record: Arc<Mutex<Record>>,
}

impl Recorder {
    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }
}

pub(super) struct Client {
    pub(super) net: SimNetwork,
    pub(super) recorder: Recorder,
    pub(super) rng: fastrand::Rng,
}

impl Client {
    /// Sends a command once.
    pub(super) async fn send(&mut self, command: &Command) -> (NodeId, WriteResult) {
        let node = self.any_node();
        let result = self.net.write(node, command.encode()).await;
        if matches!(result, WriteResult::Applied(Ok(_))) {
            self.recorder.lock().commands.insert(command.name().to_owned());
        }
        (node, result)
    }

    /// Sends a command until a node has applied it, and returns that node's state too. The earlier attempts may be applied as
    /// well, even later.
    pub(super) async fn apply(&mut self, command: Command) -> (Outcome, Replica) {
        loop {
            self.pause().await;
            if let (node, WriteResult::Applied(outcome)) = self.send(&command).await {
                return (outcome, self.net.process(node).expect("it has just answered").replica);
            }
        }
    }

    /// Creates a topic that evicts nothing, unless it exists.
    pub(super) async fn create(&mut self, name: TopicName) {
        let create = Command::CreateTopic { name, settings: SettingsChange::default(), default: keep_all() };
        self.apply_all([create]).await;
    }

    /// Applies commands in turn. Some may be refused.
    pub(super) async fn apply_all(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            drop(self.apply(command).await);
        }
    }

    /// Records a violation unless a promise holds.
    pub(super) fn require(&self, holds: bool, promise: &str) {
        self.recorder.lock().violations.extend((!holds).then(|| format!("not true: {promise}")));
    }

    pub(super) async fn pause(&mut self) {
        sleep(Duration::from_millis(self.rng.u64(..150))).await;
    }

    pub(super) fn any_node(&mut self) -> NodeId {
        self.rng.choice(self.net.desired_members()).expect("a node")
    }
}

pub(super) fn name(text: &str) -> TopicName {
    TopicName::parse(text).expect("a name")
}

pub(super) fn keep_all() -> DefaultSettings {
    Retention { max_messages: u64::MAX, max_bytes: u64::MAX, ..Retention::default() }.into()
}
