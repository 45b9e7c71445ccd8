//! `repl::state` as released in 64f7c26. This file never changes: see [`super`].

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use repl::domain::{
    Expiry, LogIndex, MemberData, Message, NewMessage, NodeId, Pattern, Position, RevocationTarget, Selection, Seq,
    SettingsChange, TicketId, Timestamp, TokenIdentity, TopicName, TopicPolicy, TopicSettings, UserId,
};
use repl::state::rows::RowChange;
use repl::state::{
    Attendee, Checkpoint, CodecError, Command, Contradiction, DedupWindow, Digest, DigestCheckpoint,
    EXPIRY_STEPS_PER_ENTRY_MAX, EncodedCommand, Entry, Event, FormatVersion, Gap, HistoryRange, Holding, Hole,
    Inconsistency, KeyWindow, MEMBERS_MAX, MEMBERS_PER_TOPIC_MAX, MEMBERSHIPS_PER_USER_MAX, Machine, Mark, Member,
    MessageRef, MessageSource, Missed, Outcome, POLICIES_MAX, Page, PageLimit, PresenceEntry, PresentUser, Published,
    Quotas, REVOCATIONS_MAX, Refusal, Reply, RestoreError, Roster, RosterChange, Slot, TICKETS_MAX, TOMBSTONES_MAX,
    Ticket, TopicDigest, TopicId, TopicInfo, UserStatus, decode_outcome, encode_outcome,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

const _: usize = EXPIRY_STEPS_PER_ENTRY_MAX;
const _: usize = MEMBERSHIPS_PER_USER_MAX;
const _: usize = MEMBERS_MAX;
const _: usize = MEMBERS_PER_TOPIC_MAX;
const _: usize = POLICIES_MAX;
const _: u64 = REVOCATIONS_MAX;
const _: u64 = TICKETS_MAX;
const _: usize = TOMBSTONES_MAX;
const _: fn(&[u8]) -> Result<Outcome, CodecError> = decode_outcome;
const _: fn(&Outcome) -> Vec<u8> = encode_outcome;

implements! { Checkpoint: Send + Sync + Debug }
const _: fn(&Checkpoint) -> LogIndex = Checkpoint::applied;
fn checkpoint_changes(it: &Checkpoint) -> impl Iterator<Item = RowChange> {
    Checkpoint::changes(it)
}

variants! { CodecError {
    Version { found: u8, expected: u8 }, Empty, Malformed(postcard::Error), Trailing { bytes: usize },
} }
implements! { CodecError: Send + Sync + Error + Clone + Eq }

variants! { Command {
    CreateTopic { name: TopicName, settings: SettingsChange, default: TopicSettings },
    ChangeTopic { name: TopicName, change: SettingsChange }, DeleteTopic { name: TopicName },
    Publish { topic: TopicName, messages: Vec<NewMessage>, create: Option<TopicSettings> }, AllotNode, Tick, Mark,
    CreateTicket { id: TicketId, ticket: Ticket, expires_at: Timestamp },
    Revoke { whom: RevocationTarget, until: Timestamp },
    Attend { node: NodeId, joined: Vec<PresenceEntry>, left: Vec<(TopicName, UserId)> }, Dismiss { node: NodeId },
    SetPolicy { pattern: Pattern, policy: TopicPolicy }, DeletePolicy { pattern: Pattern },
    CreateTopicWithExpiry { name: TopicName, settings: SettingsChange, default: TopicSettings, expiry: Expiry },
    ChangeTopicWithExpiry { name: TopicName, change: SettingsChange, expiry: Expiry },
} }
implements! { Command: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }
const _: fn(NodeId, Vec<PresenceEntry>, Vec<(TopicName, UserId)>) -> Command = Command::update_presence;
const _: fn(NodeId) -> Command = Command::clear_node_presence;
const _: fn(&Command) -> EncodedCommand = Command::encode;
const _: fn(&Command) -> FormatVersion = Command::format;

fields! { DedupWindow { max_age_ms: u64, max_keys: u64 } }
implements! { DedupWindow: Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned }

implements! { Digest: Send + Sync + Debug + Copy + Default + Ord + Hash + Serialize + DeserializeOwned }
const fn digest_get(it: Digest) -> u64 {
    Digest::get(it)
}

fields! { DigestCheckpoint { entry: LogIndex, position: Position, digest: Digest, topics: Vec<(TopicId, Digest)> } }
implements! { DigestCheckpoint: Send + Sync + Debug + Clone + Eq }

implements! { EncodedCommand: Send + Sync + Debug + Clone + Eq }
const _: fn(Bytes) -> Result<EncodedCommand, CodecError> = EncodedCommand::parse;
const _: fn(&EncodedCommand) -> &Bytes = EncodedCommand::as_bytes;

fields! { Entry { time: Timestamp, key_window: DedupWindow, quotas: Quotas, commands: Vec<Command> } }
implements! { Entry: Send + Sync + Debug + Clone + Eq }
const _: fn(Timestamp, DedupWindow, Quotas, &[EncodedCommand]) -> Bytes = Entry::join;
const _: fn(&Entry) -> Bytes = Entry::encode;
const _: fn(&[u8]) -> Result<Entry, CodecError> = Entry::decode;

variants! { Event {
    TopicCreated { name: TopicName, position: Position }, TopicDeleted { name: TopicName, position: Position },
    Published(Arc<Message>), Presence { topic: TopicName, position: Position, version: u64, change: Arc<RosterChange> },
    Status { user: UserId, position: Position, version: u64, since: Option<Timestamp> },
} }
implements! { Event: Send + Sync + Debug + Clone + Eq }
const _: fn(&Event) -> Position = Event::position;

implements! { FormatVersion: Send + Sync + Debug + Copy + Ord }
const _: FormatVersion = FormatVersion::FIRST;
const _: FormatVersion = FormatVersion::POLICIES;
const _: FormatVersion = FormatVersion::HUB;
const _: FormatVersion = FormatVersion::NEWEST;
const _: fn(u8) -> Option<FormatVersion> = FormatVersion::new;
const fn format_version_get(it: FormatVersion) -> u8 {
    FormatVersion::get(it)
}

fields! { Gap { deleted: bool, missed: Option<Missed> } }
implements! { Gap: Send + Sync + Debug + Copy + Default + Eq }

fields! { HistoryRange { after: Position, before: Option<Position>, reverse: bool } }
implements! { HistoryRange: Send + Sync + Debug + Copy + Eq }

variants! { Inconsistency {
    Meta, Topics { found: u64, expected: u64 }, Topic(TopicId), Orphan(TopicId), Messages(TopicId), Keys(TopicId),
    Tombstones, Access, Presence, Policies,
} }
implements! { Inconsistency: Send + Sync + Error + Copy + Eq }

implements! { Machine: Send + Sync + Debug + Default }
const _: fn(&Machine, TicketId) -> Option<(&Ticket, Timestamp)> = Machine::ticket;
const _: fn(&Machine, &TokenIdentity) -> bool = Machine::is_revoked;
const _: fn(&Machine) -> u64 = Machine::revocations;
const _: fn(&mut Machine, LogIndex, Entry, &mut Vec<Event>) -> Vec<Outcome> = Machine::apply;
const _: fn(&mut Machine, LogIndex) = Machine::skip;
const _: fn(&mut Machine) -> Option<Checkpoint> = Machine::begin_checkpoint;
const _: fn(&mut Machine, &Checkpoint) = Machine::end_checkpoint;
const _: fn(&Machine) -> usize = Machine::changed_rows;
const _: fn(&Machine) -> u64 = Machine::changed_bytes;
const _: fn(&Machine, LogIndex) -> Option<&DigestCheckpoint> = Machine::digest_checkpoint;
const _: fn(&Machine, TopicId) -> Option<&TopicName> = Machine::topic_name;
const _: fn(&Machine, TopicId, Position) -> TopicDigest = Machine::messages_up_to;
const _: fn(&Machine, &TopicName, Position) -> Option<Gap> = Machine::gap;
const _: fn(&Machine, &Selection) -> Vec<TopicName> = Machine::truncated_topics;
const _: fn(&Machine, Position) -> bool = Machine::forgot_deletions_after;
const _: fn(&Machine, &TopicName, HistoryRange, PageLimit) -> Option<Page> = Machine::history;
const _: fn(&Machine, &Selection, Position, Position, PageLimit) -> Page = Machine::read;
const _: fn(&Machine, &Selection, Position, Position) -> VecDeque<MessageRef> = Machine::locate;
const _: fn(&Machine, &BTreeMap<TopicName, Position>, Position, Position) -> VecDeque<MessageRef> =
    Machine::locate_tails;
const _: fn(&Machine, &VecDeque<MessageRef>, PageLimit) -> Page = Machine::read_refs;
const _: fn(&Machine, &Selection, Position, Position) -> Option<Position> = Machine::first;
const _: fn(&Machine, &Selection, u64) -> BTreeMap<TopicName, Position> = Machine::tails;
const _: fn(&Machine, &BTreeMap<TopicName, Position>, Position, Position, PageLimit) -> Page = Machine::read_tails;
const _: fn(&Machine, &Selection, Timestamp) -> Position = Machine::since;
const _: fn() -> Machine = Machine::new;
const _: fn(&mut Machine, NodeId) = Machine::reserve_node_id;
const _: fn(&Machine) -> FormatVersion = Machine::format;
const _: fn(&Machine) -> LogIndex = Machine::applied;
const _: fn(&Machine) -> Position = Machine::position;
const _: fn(&Machine) -> Timestamp = Machine::time;
const _: fn(&Machine) -> Option<Timestamp> = Machine::next_expiry;
const _: fn(&Machine) -> u64 = Machine::evicted;
const _: fn(&Machine) -> usize = Machine::topic_count;
const _: fn(&Machine, &TopicName) -> Option<TopicInfo> = Machine::topic;
const _: fn(&Machine, &TopicName, &[NewMessage], Option<TopicSettings>) -> Option<(usize, u64)> =
    Machine::find_too_large;
const _: fn(&Machine, &TopicName, &[NewMessage], DedupWindow, Timestamp) -> Duration = Machine::effective_dedup_window;
const _: fn(&Machine, &str, Option<&TopicName>, usize) -> Vec<TopicInfo> = Machine::topics;
const _: for<'s> fn(&'s Machine, &TopicName) -> Option<&'s TopicPolicy> = Machine::policy;
const _: fn(&Machine) -> Vec<(Pattern, TopicPolicy)> = Machine::policies;
const _: fn(&Machine, &TopicName) -> bool = Machine::has_presence;
const _: fn(&Machine, &TopicName, Option<&UserId>, usize) -> Option<Roster> = Machine::roster;
const _: fn(&Machine, &UserId) -> Option<Timestamp> = Machine::online_since;
const _: fn(&Machine) -> u64 = Machine::presence_version;
const _: fn(&Machine, &UserId) -> Option<UserStatus> = Machine::user_status;
const _: for<'s> fn(&'s Machine, &TopicName, &UserId, NodeId) -> Option<Option<&'s MemberData>> =
    Machine::presence_entry;
const _: fn(&Machine) -> usize = Machine::member_count;
const _: fn(&Machine) -> u64 = Machine::presence_resets;
const _: for<'s> fn(&'s Machine, &TopicName, &UserId, NodeId) -> Option<Option<&'s MemberData>> = Machine::attendee;
const _: fn(&mut Machine, NodeId) = Machine::know;
const _: fn(&Machine, LogIndex) -> Option<&DigestCheckpoint> = Machine::marked;
const _: fn(&Machine, &TopicName, Position) -> Option<Gap> = Machine::hole;
fn machine_gaps<'a>(
    it: &'a Machine,
    selection: &'a Selection,
    cursor: Position,
) -> impl Iterator<Item = (&'a TopicName, Gap)> {
    Machine::gaps(it, selection, cursor)
}
fn machine_matching(it: &Machine, pattern: &Pattern) -> impl Iterator<Item = TopicInfo> {
    Machine::matching(it, pattern)
}
fn machine_presence_entries(it: &Machine, node: NodeId) -> impl Iterator<Item = (&TopicName, &UserId)> {
    Machine::presence_entries(it, node)
}
fn machine_nodes_with_presence(it: &Machine) -> impl Iterator<Item = NodeId> {
    Machine::nodes_with_presence(it)
}
fn machine_restore<E>(
    rows: impl IntoIterator<Item = Result<(Vec<u8>, Vec<u8>), E>>,
) -> Result<Machine, RestoreError<E>> {
    Machine::restore(rows)
}
fn machine_attended_nodes(it: &Machine) -> impl Iterator<Item = NodeId> {
    Machine::attended_nodes(it)
}
fn machine_attendees(it: &Machine, node: NodeId) -> impl Iterator<Item = (&TopicName, &UserId)> {
    Machine::attendees(it, node)
}
fn machine_holes<'a>(
    it: &'a Machine,
    selection: &'a Selection,
    cursor: Position,
) -> impl Iterator<Item = (&'a TopicName, Gap)> {
    Machine::holes(it, selection, cursor)
}

fields! { MessageRef { topic: TopicName, position: Position } }
implements! { MessageRef: Send + Sync + Debug + Clone + Eq }

variants! { MessageSource { Memory(Arc<Message>), Stored { topic: TopicId, name: TopicName, position: Position } } }
implements! { MessageSource: Send + Sync + Debug + Clone + Eq }
const _: fn(&MessageSource) -> Position = MessageSource::position;

variants! { Missed { Evicted { up_to: Position }, Deleted { up_to: Position } } }
implements! { Missed: Send + Sync + Debug + Copy + Eq }

fields! { Page { slots: Vec<MessageSource>, more: bool } }
implements! { Page: Send + Sync + Debug + Clone + Default + Eq }

fields! { PageLimit { messages: usize, bytes: u64 } }
implements! { PageLimit: Send + Sync + Debug + Copy + Eq }

fields! { PresenceEntry { topic: TopicName, user: UserId, data: Option<MemberData> } }
implements! { PresenceEntry: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }

fields! { PresentUser { user: UserId, since: Timestamp, data: Option<MemberData> } }
implements! { PresentUser: Send + Sync + Debug + Clone + Eq }

fields! { Published { position: Position, seq: Seq, created_at: Timestamp, repeated: bool } }
implements! { Published: Send + Sync + Debug + Copy + Eq + Serialize + DeserializeOwned }

fields! { Quotas { topics: u64, subject_tickets: u64 } }
implements! { Quotas: Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned }

variants! { Refusal {
    TopicNotFound, TopicExists { existing: TopicSettings }, KeyReused { line: usize }, TicketsFull, RevocationsFull,
    Revoked, TopicsFull, SubjectTicketsFull, TopicEnded, PolicyNotFound, PoliciesFull,
} }
implements! { Refusal: Send + Sync + Error + Clone + Eq + Serialize + DeserializeOwned }

variants! { Reply {
    TopicCreated(TopicInfo), TopicExists(TopicInfo), TopicChanged(TopicInfo), TopicDeleted, Published(Vec<Published>),
    NodeAllotted(NodeId), Ticked, Marked { entry: LogIndex }, TicketCreated, Revoked, Attended { passed_over: u64 },
    Dismissed { members: u64 }, PolicySet { is_new: bool }, PolicyDeleted,
} }
implements! { Reply: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }

variants! { RestoreError<io::Error> {
    Read(io::Error), MetaMissing, UnknownKey { key: Vec<u8> }, Row { key: Vec<u8>, source: CodecError },
    Contradiction(Inconsistency),
} }
implements! { RestoreError<io::Error>: Send + Sync + Error + From<Inconsistency> }

fields! { Roster { version: u64, count: usize, members: Vec<PresentUser> } }
implements! { Roster: Send + Sync + Debug + Clone + Default + Eq }

fields! { RosterChange { joined: Vec<PresentUser>, updated: Vec<PresentUser>, left: Vec<UserId> } }
implements! { RosterChange: Send + Sync + Debug + Clone + Default + Eq }

fields! { Ticket { bearer: TokenIdentity, subscribe: Vec<Pattern>, presence: Vec<Pattern>, data: Option<MemberData> } }
implements! { Ticket: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }

fields! { TopicDigest { evicted: Position, messages: Vec<(Position, Digest)> } }
implements! { TopicDigest: Send + Sync + Debug + Clone + Default + Eq + Serialize + DeserializeOwned }
const _: fn(&TopicDigest, &TopicDigest) -> Option<Position> = TopicDigest::first_difference;

implements! { TopicId: Send + Sync + Debug + Display + Copy + Default + Ord + Hash + Serialize + DeserializeOwned }

fields! { TopicInfo {
    name: TopicName, settings: TopicSettings, expiry: Expiry, ended: bool, created_at: Timestamp, messages: u64,
    bytes: u64, first_seq: Seq, next_seq: Seq, last_position: Position,
} }
implements! { TopicInfo: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }

fields! { UserStatus { since: Timestamp, topics: Vec<(TopicName, Timestamp, Vec<NodeId>)> } }
implements! { UserStatus: Send + Sync + Debug + Clone + Eq }

same! { Attendee = PresenceEntry }
same! { Contradiction = Inconsistency }
same! { Holding = TopicDigest }
same! { Hole = Gap }
same! { KeyWindow = DedupWindow }
same! { Mark = DigestCheckpoint }
same! { Member = PresentUser }
same! { Outcome = Result<Reply, Refusal> }
same! { Slot = MessageSource }
