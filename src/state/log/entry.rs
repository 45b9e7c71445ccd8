//! Entries of the Raft log.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::{Command, EncodedCommand, FormatVersion};
use crate::domain::Timestamp;

/// A log entry: commands that are applied together, plus all non-deterministic inputs, set by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The leader's clock. The state machine's clock advances to it, unless a previous leader's clock was ahead.
    pub(crate) time: Timestamp,
    /// How long idempotency keys are remembered.
    pub(crate) dedup_window: DedupWindow,
    pub(crate) quotas: Quotas,
    pub(crate) commands: Vec<Command>,
}

#[derive(Serialize, Deserialize)]
struct Header {
    time: Timestamp,
    dedup_window: DedupWindow,
    quotas: Quotas,
    commands: u64,
}

impl Entry {
    /// Encodes an entry: format version, time, deduplication window, quotas and number of commands, then the commands
    /// as their nodes encoded them.
    pub(crate) fn join(
        time: Timestamp,
        dedup_window: DedupWindow,
        quotas: Quotas,
        commands: &[EncodedCommand],
    ) -> Bytes {
        let header = Header { time, dedup_window, quotas, commands: commands.len() as u64 };
        let commands = || commands.iter().map(EncodedCommand::format_and_body);
        let format = commands().map(|(format, _)| format).fold(FormatVersion::FIRST, FormatVersion::max);

        let mut bytes = codec::encode(format.get(), &header);
        bytes.reserve_exact(commands().map(|(_, body)| body.len()).sum());
        for (_, body) in commands() {
            bytes.extend_from_slice(body);
        }
        bytes.into()
    }

    #[cfg(test)]
    pub(crate) fn encode(&self) -> Bytes {
        let commands: Vec<EncodedCommand> = self.commands.iter().map(Command::encode).collect();
        Self::join(self.time, self.dedup_window, self.quotas, &commands)
    }

    /// # Errors
    /// The bytes are damaged or have an unknown version. The node must stop: others may be able to apply the entry.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (_, body) = FormatVersion::take(bytes)?;
        let (Header { time, dedup_window, quotas, commands: count }, mut rest) = codec::take(body)?;

        let mut commands = Vec::new();
        for _ in 0..count {
            let (command, remaining) = Command::take(rest)?;
            commands.push(command);
            rest = remaining;
        }

        codec::expect_end(rest)?;
        Ok(Self { time, dedup_window, quotas, commands })
    }
}

/// The deduplication window: how long idempotency keys are remembered. The leader puts its own settings into each
/// entry, so that all nodes use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DedupWindow {
    /// How long a key is kept after its message was published, in cluster time.
    pub(crate) max_age_ms: u64,
    /// The maximum number of keys per topic.
    pub(crate) max_keys: u64,
}

impl Default for DedupWindow {
    /// Ten minutes, 100,000 keys per topic.
    fn default() -> Self {
        Self { max_age_ms: 600_000, max_keys: 100_000 }
    }
}

impl DedupWindow {
    pub(in crate::state) fn max_age(self) -> Duration {
        Duration::from_millis(self.max_age_ms)
    }
}

/// Configurable limits. The leader puts its own settings into each entry, so that all nodes refuse the same commands.
/// Lowering a limit removes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quotas {
    pub(crate) topics: u64,
    /// Tickets per JWT subject, or per token if it has no subject.
    pub(crate) subject_tickets: u64,
}

impl Default for Quotas {
    fn default() -> Self {
        Self { topics: 100_000, subject_tickets: 1_000 }
    }
}
