//! Entries of the Raft log.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use crate::domain::Timestamp;
use crate::state::{AnyCommand, Command, EncodedCommand, FormatVersion};

/// A log entry: commands that are applied together, plus all non-deterministic inputs, set by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The leader's clock. The state machine's clock advances to it, unless a previous leader's clock was ahead.
    pub time: Timestamp,
    /// How long idempotency keys are remembered.
    pub key_window: DedupWindow,
    pub quotas: Quotas,
    pub commands: Vec<Command>,
}

/// As [`Entry`], with commands of any kind.
#[derive(Debug)]
pub(crate) struct AnyEntry {
    pub(crate) time: Timestamp,
    pub(in crate::state) key_window: DedupWindow,
    pub(in crate::state) quotas: Quotas,
    pub(crate) commands: Vec<AnyCommand>,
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
    #[must_use]
    pub fn join(time: Timestamp, dedup_window: DedupWindow, quotas: Quotas, commands: &[EncodedCommand]) -> Bytes {
        let header = Header { time, dedup_window, quotas, commands: commands.len() as u64 };
        let commands = || commands.iter().map(EncodedCommand::parts);
        let format = commands().map(|(format, _)| format).fold(FormatVersion::FIRST, FormatVersion::max);
        let mut bytes = codec::encode(format.get(), &header);
        bytes.reserve_exact(commands().map(|(_, body)| body.len()).sum());
        for (_, body) in commands() {
            bytes.extend_from_slice(body);
        }
        bytes.into()
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let commands: Vec<EncodedCommand> = self.commands.iter().map(Command::encode).collect();
        Self::join(self.time, self.key_window, self.quotas, &commands)
    }

    /// # Errors
    /// The bytes are damaged, have an unknown version, or hold a command that [`Command`] lacks.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (Header { time, dedup_window, quotas, .. }, commands) = decode(bytes, codec::take)?;
        Ok(Self { time, key_window: dedup_window, quotas, commands })
    }
}

impl AnyEntry {
    /// # Errors
    /// The bytes are damaged or have an unknown version. The node must stop: others may be able to apply the entry.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (Header { time, dedup_window, quotas, .. }, commands) = decode(bytes, AnyCommand::take)?;
        Ok(Self { time, key_window: dedup_window, quotas, commands })
    }
}

impl From<Entry> for AnyEntry {
    fn from(Entry { time, key_window, quotas, commands }: Entry) -> Self {
        Self { time, key_window, quotas, commands: commands.into_iter().map(AnyCommand::Released).collect() }
    }
}

fn decode<C>(
    bytes: &[u8],
    take: impl Fn(&[u8]) -> Result<(C, &[u8]), CodecError>,
) -> Result<(Header, Vec<C>), CodecError> {
    let (_, body) = FormatVersion::take(bytes)?;
    let (header, mut rest) = codec::take::<Header>(body)?;
    let mut commands = Vec::new();
    for _ in 0..header.commands {
        let (command, remaining) = take(rest)?;
        commands.push(command);
        rest = remaining;
    }
    codec::end(rest)?;
    Ok((header, commands))
}

/// The deduplication window: how long idempotency keys are remembered. The leader puts its own settings into each
/// entry, so that all nodes use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupWindow {
    /// By the leader's clock, since the message was published.
    pub max_age_ms: u64,
    /// For each topic.
    pub max_keys: u64,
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
pub struct Quotas {
    pub topics: u64,
    /// Tickets per JWT subject, or per token if it has no subject.
    pub subject_tickets: u64,
}

impl Default for Quotas {
    fn default() -> Self {
        Self { topics: 100_000, subject_tickets: 1_000 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{
        Expiry, Headers, IdempotencyKey, JsonText, MemberData, NewMessage, NodeId, Pattern, RevocationTarget,
        SettingsChange, TicketId, TokenIdentity, TopicName, TopicPolicy, TopicSettings, UserId,
    };
    use crate::state::{PresenceEntry, Ticket};

    fn entry() -> Entry {
        let topic = TopicName::parse("orders:1").expect("a name");
        let key = IdempotencyKey::parse("k").expect("a key");
        let value = JsonText::parse("[1]").expect("JSON");
        let user = UserId::parse("ada").expect("a user");
        let data = MemberData::new(JsonText::parse("7").expect("JSON")).expect("small");
        let message = NewMessage::new(value, Headers::default(), None, Some(key));
        Entry {
            time: Timestamp::from_millis(1_000),
            key_window: DedupWindow { max_age_ms: 600_000, max_keys: 7 },
            quotas: Quotas { topics: 5, subject_tickets: 3 },
            commands: vec![
                Command::CreateTopic {
                    name: topic.clone(),
                    settings: SettingsChange::default(),
                    default: TopicSettings::default(),
                },
                Command::Publish { topic: topic.clone(), messages: vec![message], create: None },
                Command::AllotNode, // Allocates a node id.
                Command::Tick,
                Command::Mark, // Records a hash of the state.
                Command::CreateTicket {
                    id: TicketId::of("t"),
                    ticket: Ticket {
                        bearer: TokenIdentity::default(),
                        subscribe: vec![Pattern::parse("news:*").expect("a pattern")],
                        presence: Vec::new(),
                        data: None,
                    },
                    expires_at: Timestamp::from_millis(9_000),
                },
                Command::Revoke {
                    whom: RevocationTarget::Subject("eve".to_owned()),
                    until: Timestamp::from_millis(9_000),
                },
                Command::update_presence(
                    NodeId::new(2),
                    vec![PresenceEntry { topic: topic.clone(), user: user.clone(), data: Some(data) }],
                    vec![(topic, user)],
                ),
                Command::clear_node_presence(NodeId::new(2)),
            ],
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn an_entry_survives_encoding() {
        assert_eq!(Entry::decode(&entry().encode()), Ok(entry()));
    }

    #[test]
    fn joining_encoded_commands_gives_the_same_bytes() {
        let Entry { time, key_window: dedup_window, quotas, commands } = entry();
        let forwarded: Vec<EncodedCommand> = commands
            .iter()
            .map(|command| EncodedCommand::parse(command.encode().as_bytes().clone()).expect("a command"))
            .collect();
        assert_eq!(Entry::join(time, dedup_window, quotas, &forwarded), entry().encode());
    }

    /// If this fails, existing logs can no longer be read.
    #[test]
    fn the_encoding_of_format_version_6_is_stable() {
        assert_eq!(
            hex(&entry().encode()),
            concat!(
                "06e807c0cf2407050309",
                "00086f72646572733a3100000000e80780808008",
                "80a30500",
                "03086f72646572733a3101035b315d027b7d0001016b",
                "db77acc8f384a99366be185f5892ca21",
                "00",
                "04",
                "05",
                "06",
                "07e3b98a4da31a127d4bde6e43033f66ba274cab0eb7eb1c70ec41402bf6273dd8",
                "00000000",
                "01066e6577733a2a0000a846",
                "080103657665a846",
                "090201086f72646572733a310361646101013701086f72646572733a3103616461",
                "0a02"
            )
        );
    }

    #[test]
    fn an_entry_has_the_lowest_format_version_that_its_commands_need() {
        let policy =
            TopicPolicy { expiry: Expiry::AfterSeconds(60), auto_create: Some(true), ..TopicPolicy::default() };
        let (name, change, expiry) = (TopicName::parse("a").expect("a name"), SettingsChange::default(), Expiry::Never);
        let added = [
            Command::SetPolicy { pattern: Pattern::parse("a:*").expect("a pattern"), policy },
            Command::DeletePolicy { pattern: Pattern::parse("a:*").expect("a pattern") },
            Command::CreateTopicWithExpiry {
                name: name.clone(),
                settings: change,
                default: TopicSettings::default(),
                expiry: Expiry::AfterSeconds(60),
            },
            Command::ChangeTopicWithExpiry { name, change, expiry },
        ];
        let bytes = added.iter().map(|command| hex(command.encode().as_bytes())).collect::<Vec<_>>();
        assert_eq!(
            bytes,
            [
                "070b03613a2a000000000101013c",
                "070c03613a2a",
                "070d016100000000e8078080800880a30500013c",
                "070e01610000000000"
            ]
        );
        let mut entry = entry();
        entry.commands.extend(added);
        assert_eq!(entry.encode().first(), Some(&7));
        assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
    }

    #[test]
    fn the_mercure_hub_topic_needs_a_newer_format_version() {
        let command = Command::Publish { topic: TopicName::hub(), messages: Vec::new(), create: None }.encode();
        assert_eq!(hex(command.as_bytes()), "080308246d6572637572650000");
        assert_eq!(EncodedCommand::parse(command.as_bytes().clone()), Ok(command));
    }

    #[test]
    fn invalid_entries_are_refused() {
        let good = entry().encode();
        for length in 0..good.len() {
            assert!(Entry::decode(&good[..length]).is_err(), "cut to {length} bytes");
        }
        assert_eq!(Entry::decode(&[good.as_ref(), &[0]].concat()), Err(CodecError::Trailing { bytes: 1 }));
        let newest = FormatVersion::NEWEST.get();
        assert_eq!(Entry::decode(&[newest + 1, 0]), Err(CodecError::Version { found: newest + 1, expected: newest }));
        assert!(EncodedCommand::parse(vec![newest, 99].into()).is_err());
        let tick = EncodedCommand::parse([&[newest], &Command::Tick.encode().as_bytes()[1..]].concat().into());
        assert!(tick.is_err(), "a command has the lowest format that it needs");
    }
}
