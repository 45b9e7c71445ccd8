//! Takes commands to the leader, and waits until this node has applied them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tracing::info;

use super::WriteError;
use super::forward::Forwarder;
use crate::consensus::types::Proposed;
use crate::consensus::{Consensus, Progress, ProposeError};
use crate::domain::{LogIndex, TraceContext};
use crate::node::stream::LEADER_TIMEOUT;
use crate::node::wire::ReadIndex;
use crate::node::{Drain, Formats, NodeSettings};
use crate::rpc::Channel;
use crate::state::log::{Command, Outcome, Refusal, Reply};
use crate::state::{EncodedCommand, FormatVersion, TopicMessages};
use crate::trace::{self, Kind, Span};

/// How long a write that found no leader waits before it is retried, unless the leader changes first.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Name of the span from a proposal until it is applied on the leader.
const COMMIT: &str = "commit";

/// The handle through which requests and background tasks write to the log.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(in crate::node) consensus: Consensus,
    pub(in crate::node) forwarder: Forwarder,
    pub(in crate::node) formats: Arc<Formats>,
    pub(in crate::node) drain: Drain,
    pub(in crate::node) settings: Arc<NodeSettings>,
}

impl Writer {
    /// Writes a command, and waits until it is applied here. It may begin a format: a caller that no request or setting has
    /// asked for that checks [`Formats::may_use_unasked`] first.
    pub(in crate::node) async fn write(&self, command: &Command, deadline: Instant) -> Result<Reply, WriteError> {
        let encoded = command.encode();
        if encoded.format() > self.formats.current() {
            Box::pin(self.check_new_format(command, deadline)).await?;
        }
        self.submit(command, encoded, deadline).await
    }

    /// As [`Self::write`], whatever the format. Only an idempotent command is retried after an unknown outcome, and a publish only
    /// while its keys are remembered.
    pub(in crate::node) async fn submit(
        &self,
        command: &Command,
        encoded: EncodedCommand,
        deadline: Instant,
    ) -> Result<Reply, WriteError> {
        let started = Instant::now();
        let unknown = || WriteError::Unknown { waited: started.elapsed() };
        let Drain { writes, detached, .. } = &self.drain;
        let (_in_flight, mut may_be_written, mut attempt_deadline) = (writes.token(), false, deadline);
        loop {
            if writes.is_closed() && !may_be_written {
                return Err(WriteError::Stopping);
            }
            if may_be_written && let parts @ [_, ..] = &*command.topic_messages() {
                let dedup_window = self.shortest_dedup_window(parts, deadline).await.map_err(|_| unknown())?;
                if dedup_window <= started.elapsed() {
                    return Err(unknown());
                }
            }
            let attempt = timeout_at(attempt_deadline, self.propose(encoded.clone(), attempt_deadline)).await;
            match attempt {
                Ok(Ok(proposed)) => {
                    // It is committed. A node that is leaving may never apply it, and won't be read from much longer.
                    let applied = detached.run_until_cancelled(self.wait_until_applied(Some(proposed.index)));
                    if timeout_at(attempt_deadline, applied).await.is_err() && !self.drain.has_begun() {
                        return Err(unknown());
                    }
                    let outcome: Outcome = proposed.outcomes.into_iter().next().expect("each command has an outcome");
                    return outcome.map_err(|refusal| match refusal {
                        // The number may be that of the earlier attempt, whose keys were evicted a moment ago.
                        Refusal::WriterSeqReused { .. } if may_be_written => unknown(),
                        refusal => WriteError::Refused(refusal),
                    });
                }
                Ok(Err(ProposeError::Unknown)) if command.is_idempotent() => may_be_written = true,
                Ok(Err(ProposeError::NotLeader)) => {}
                Ok(Err(ProposeError::Stopping)) if !may_be_written => return Err(WriteError::Stopping),
                Ok(Err(ProposeError::Unknown | ProposeError::Stopping)) | Err(_) => return Err(unknown()),
            }
            if Instant::now() + RETRY_AFTER >= deadline {
                return Err(if may_be_written { unknown() } else { WriteError::NoLeader });
            }
            self.wait_for_leader().await;
            // On slow disks a planned change of leader takes seconds. The rest of the time might end with the outcome unknown.
            if self.consensus.term_began_with_transfer() {
                attempt_deadline = deadline + started.elapsed();
            }
        }
    }

    async fn propose(&self, command: EncodedCommand, deadline: Instant) -> Result<Proposed, ProposeError> {
        let consensus = &self.consensus;
        match consensus.leadership().leader {
            None => Err(ProposeError::NotLeader),
            // The command could be written, but not applied on this node.
            Some(_) if !consensus.can_store() => Err(ProposeError::NotLeader),
            Some(leader) if leader == consensus.node() => {
                self.commit(vec![command], trace::span(Kind::Internal, COMMIT).as_mut_slice()).await
            }
            Some(_) => self.forwarder.propose(command, deadline).await,
        }
    }

    /// Proposes commands that another node has forwarded, with the traces that some of them are part of.
    pub(crate) async fn commit_forwarded(
        &self,
        commands: Vec<EncodedCommand>,
        traces: Vec<TraceContext>,
    ) -> Result<Proposed, ProposeError> {
        let writes = &self.drain.writes;
        let _in_flight = writes.token();
        if writes.is_closed() {
            return Err(ProposeError::Stopping);
        }
        let span = |parent| self.settings.tracer.span(parent, Kind::Server, || COMMIT.into());
        let mut spans: Vec<Span> = traces.into_iter().map(span).collect();
        self.consensus.record_forwarded();
        self.commit(commands, &mut spans).await
    }

    async fn commit(&self, commands: Vec<EncodedCommand>, spans: &mut [Span]) -> Result<Proposed, ProposeError> {
        let proposed = self.consensus.replicate(commands).await;
        for span in spans {
            match &proposed {
                Ok(proposed) => span.set_attribute("repl.entry", proposed.index.get()),
                Err(_) => span.fail(),
            }
        }
        proposed
    }

    /// Waits until the leader changes, but no longer than [`RETRY_AFTER`].
    pub(in crate::node) async fn wait_for_leader(&self) {
        let before = self.consensus.leadership();
        let changed = self.consensus.leadership_changed(&before);
        let _ = Box::pin(tokio::time::timeout(RETRY_AFTER, changed)).await;
    }

    /// Waits until this node has applied an entry.
    pub(in crate::node) async fn wait_until_applied(&self, index: Option<LogIndex>) {
        let mut progress = self.consensus.progress();
        // The sender lives as long as the replica, which this node holds.
        let _ = progress.wait_for(|progress| progress.index >= index).await;
    }

    /// The deduplication window: how far back the idempotency keys of these messages are remembered. Messages first
    /// sent before that could be stored twice.
    ///
    /// # Errors
    /// [`WriteError::NoLeader`]: it is not known which keys other nodes have stored since.
    pub(crate) async fn shortest_dedup_window(
        &self,
        parts: &[TopicMessages<'_>],
        deadline: Instant,
    ) -> Result<Duration, WriteError> {
        self.read_barrier(deadline).await?;
        let (window, now) = (self.settings.key_window, self.consensus.clock().now());
        Ok(self.consensus.replica().read(|machine| {
            let windows =
                parts.iter().map(|(topic, messages)| machine.effective_dedup_window(topic, messages, window, now));
            windows.min().unwrap_or(Duration::MAX)
        }))
    }

    /// Waits until this node has applied everything that is committed now.
    pub(crate) async fn read_barrier(&self, deadline: Instant) -> Result<(), WriteError> {
        let caught_up = async {
            loop {
                if let Some(committed) = self.fetch_commit_progress().await {
                    return self.wait_until_applied(committed.index).await;
                }
                self.wait_for_leader().await;
            }
        };
        // Rare steps are boxed: the future of a publish is copied several times, and is as large as its largest step.
        let caught_up = Box::pin(timeout_at(deadline, self.drain.detached.run_until_cancelled(caught_up)));
        caught_up.await.map_err(|_| WriteError::NoLeader)?.ok_or(WriteError::Stopping)
    }

    /// Asks the leader how far the log is committed.
    pub(in crate::node) async fn fetch_commit_progress(&self) -> Option<Progress> {
        let consensus = &self.consensus;
        let (leader, member) = consensus.leader()?;
        if leader == consensus.node() {
            return consensus.read_index().await;
        }
        let peer = consensus.peers().connect(&member.peer, Some(leader), Channel::Status);
        peer.ask(&ReadIndex, LEADER_TIMEOUT).await.ok()?
    }

    /// Whether the cluster has ever used a version. Until then, its settings have their defaults everywhere, and a command
    /// that sets a default would raise the version for nothing.
    pub(in crate::node) async fn has_used(&self, format: FormatVersion, deadline: Instant) -> Result<bool, WriteError> {
        let has_used = || self.formats.current() >= format;
        if !has_used() {
            // Another node may have been the first a moment ago.
            self.read_barrier(deadline).await?;
        }
        Ok(has_used())
    }

    /// Checks that a command may begin its format, which can't be undone: all nodes read that, and it isn't refused anyway.
    async fn check_new_format(&self, command: &Command, deadline: Instant) -> Result<(), WriteError> {
        let nodes = self.formats.nodes_not_supporting(command.format(), deadline).await;
        if !nodes.is_empty() {
            return Err(WriteError::NotUpgraded { nodes });
        }
        // Only an entry brings the leader's time and limits. If there is no leader to write one, the barrier says so.
        let _ = self.submit(&Command::Tick, Command::Tick.encode(), deadline).await;
        self.read_barrier(deadline).await?;
        if let Some(refusal) = self.consensus.replica().read(|machine| machine.refusal_of(command)) {
            return Err(WriteError::Refused(refusal));
        }
        if let Some(cause) = command.cause().filter(|cause| cause.format() > self.formats.current())
            && !self.formats.founding.is_under_way()
        {
            info!("beginning data format {}: {}", cause.format().get(), cause.text());
        }
        Ok(())
    }
}
