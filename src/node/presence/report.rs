//! Writing the changes of a node's members to the log.

use std::sync::Once;

use tokio::time::Instant;
use tracing::warn;

use super::{Change, Membership, WRITE_TIMEOUT};
use crate::node::Node;
use crate::node::write::WriteError;
use crate::state::log::{Command, Reply};
use crate::state::{Machine, PresenceEntry};

/// The changes that the replicated state lacks.
#[derive(Default)]
struct Report {
    joined: Vec<PresenceEntry>,
    /// In topics that don't exist.
    joined_missing: Vec<PresenceEntry>,
    left: Vec<Membership>,
}

impl Node {
    /// Writes the changes missing from the replicated state. Returns the number of users skipped because of a limit.
    pub(super) async fn report(&self, changes: &[Change]) -> Result<u64, WriteError> {
        let (node, replica) = (self.inner.consensus.node(), self.inner.consensus.replica());
        let Report { joined, joined_missing, left } = replica.read(|machine| self.not_in_state(machine, changes));
        let mut skipped = 0;
        // Before the leaves, so that a user who switches topics stays online.
        if !joined_missing.is_empty() {
            skipped += self.write_if_upgraded(&Command::JoinMissing { node, joined: joined_missing }).await?;
        }
        if !joined.is_empty() || !left.is_empty() {
            skipped += self.write_report(&Command::UpdatePresence { node, joined, left }).await?;
        }
        Ok(skipped)
    }

    fn not_in_state(&self, machine: &Machine, changes: &[Change]) -> Report {
        let mut report = Report::default();
        for ((topic, user), data) in changes {
            let known = machine.presence_entry(topic, user, self.inner.consensus.node());
            match data {
                Some(data) if known != Some(data.as_ref()) => {
                    let entry = || PresenceEntry { topic: topic.clone(), user: user.clone(), data: data.clone() };
                    if machine.has_topic(topic) {
                        report.joined.extend(machine.has_presence(topic).then(entry));
                    } else if self.inner.settings.new_topics.give_presence(machine, topic) {
                        report.joined_missing.push(entry());
                    }
                }
                None if known.is_some() => report.left.push((topic.clone(), user.clone())),
                Some(_) | None => {}
            }
        }
        report
    }

    /// Drops a report whose format may not begin yet. The next comparison with the state finds its members again.
    async fn write_if_upgraded(&self, command: &Command) -> Result<u64, WriteError> {
        static WARNED: Once = Once::new();
        if self.may_use_unasked(command.format()).await {
            match self.write_report(command).await {
                Err(WriteError::NotUpgraded { .. }) => {}
                written => return written,
            }
        }
        WARNED.call_once(|| {
            warn!(
                "topics that don't exist have no members before data format {}: see `repl cluster upgrade-format`",
                command.format().get()
            );
        });
        Ok(0)
    }

    async fn write_report(&self, command: &Command) -> Result<u64, WriteError> {
        match self.write(command, Instant::now() + WRITE_TIMEOUT).await? {
            Reply::Attended { passed_over: skipped } => Ok(skipped),
            reply => unreachable!("unexpected reply to a presence report: {reply:?}"),
        }
    }
}
