//! Properties that hold for any log and any timing of restarts, checked against a naive model.
//!
//! `AllocateNodeId` allocates a node id, and `RecordDigest` takes a digest of the state. A message with `end` is the last of
//! its topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;

use super::replica::{Replica, Rows, indexes, restore};
use super::{entry_at, locate_all, scan_history_up_to};
use crate::domain::{
    DefaultSettings, EndPermission, EndingChange, Epoch, Expiry, Headers, IdempotencyKey, JsonText, MemberData,
    Message, NewMessage, NodeId, Pattern, Position, Retention, RetentionChange, RevocationTarget, Selection,
    SettingsChange, TicketId, Timestamp, TokenIdentity, TopicName, TopicPolicy, UserId, WriterSeq,
};
use crate::state::log::{Command, Entry, Reply};
use crate::state::presence::MEMBERSHIPS_PER_USER_MAX;
use crate::state::topics::backlog::Held;
use crate::state::topics::expiry::EXPIRY_STEPS_PER_ENTRY_MAX;
use crate::state::{
    BatchItem, DedupWindow, Event, HistoryRange, Limits, MEMBERS_PER_TOPIC_MAX, Machine, Missed, Page, PageLimit,
    PresenceEntry, PresentUser, Quotas, Ticket, View, WantedMessages,
};

/// An event in the life of a node.
#[derive(Clone, Debug)]
enum Step {
    /// An entry, and a stream that opens after it.
    Apply(Entry, Box<Reader>),
    BeginCheckpoint,
    EndCheckpoint,
    Restart,
}

/// What a stream asks for. Its positions and times are taken from those that there are.
#[derive(Clone, Debug)]
struct Reader {
    selection: Selection,
    positions: [prop::sample::Index; 2],
    tail: usize,
    /// The time of a message, or a millisecond later.
    since: (prop::sample::Index, bool),
}

fn reader() -> impl Strategy<Value = Reader> {
    let selection = (prop::collection::btree_set(name(), 0..3), prop::collection::btree_set(pattern(), 0..3));
    (selection, any::<[prop::sample::Index; 2]>(), 0..4_usize, any::<(prop::sample::Index, bool)>()).prop_map(
        |((topics, patterns), positions, tail, since)| Reader {
            selection: Selection { topics, patterns },
            positions,
            tail,
            since,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (entry(), reader()).prop_map(|(entry, reader)| Step::Apply(entry, Box::new(reader))),
        1 => Just(Step::BeginCheckpoint),
        1 => Just(Step::EndCheckpoint),
        1 => Just(Step::Restart),
    ]
}

/// Entries with clocks that jump back and forth, by up to the lifetime of messages and idempotency keys.
pub(super) fn entry() -> impl Strategy<Value = Entry> {
    let window = (0..3_000_u64, 0..5_u64).prop_map(|(max_age_ms, max_keys)| DedupWindow { max_age_ms, max_keys });
    let time = (0..20_000_u64).prop_map(Timestamp::from_millis);
    let quotas = (0..4_u64, 0..3_u64).prop_map(|(topics, subject_tickets)| Quotas { topics, subject_tickets });
    (time, window, quotas, prop::collection::vec(command(), 0..4))
        .prop_map(|(time, dedup_window, quotas, commands)| Entry { time, dedup_window, quotas, commands })
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        2 => (name(), settings(), change()).prop_map(|(name, default, settings)| {
            Command::CreateTopic { name, settings, default }
        }),
        2 => (name(), change()).prop_map(|(name, change)| Command::ChangeTopic { name, change }),
        1 => (pattern(), policy()).prop_map(|(pattern, policy)| Command::SetPolicy { pattern, policy }),
        1 => pattern().prop_map(|pattern| Command::DeletePolicy { pattern }),
        1 => name().prop_map(|name| Command::DeleteTopic { name }),
        8 => (name(), prop::collection::vec(message(), 0..4), prop::option::of(settings()))
            .prop_map(|(topic, messages, create)| Command::Publish { topic, messages, create }),
        2 => prop::collection::vec((name(), message(), prop::option::of(settings())), 0..4).prop_map(|lines| {
            Command::PublishItems(lines.into_iter().map(|(topic, message, create)| BatchItem { topic, message, create }).collect())
        }),
        2 => (name(), prop::collection::vec(message(), 0..4), prop::option::of(settings()), 1..6_u64).prop_map(
            |(topic, messages, create, first)| Command::PublishWithWriterSeq { topic, messages, create, first: WriterSeq::new(first) }
        ),
        2 => prop::collection::btree_set(pattern(), 0..3).prop_map(Command::SetWebhookTopics),
        1 => (0..30_u64).prop_map(|to| Command::AdvanceWebhookCursor { epoch: Epoch::from_seed([0; 16]), to: Position::new(to) }),
        1 => Just(Command::AllocateNodeId),
        1 => Just(Command::Tick),
        1 => (identity(), 0..20_000_u64).prop_map(|(identity, until)| Command::CreateTicket {
            id: TicketId::of(identity.subject.as_deref().unwrap_or_default()),
            ticket: Ticket {
                identity,
                subscribe: vec![Pattern::parse("a:*").expect("a pattern")],
                presence: Vec::new(),
                data: None,
            },
            expires_at: Timestamp::from_millis(until),
        }),
        1 => (revocation_target(), 0..20_000_u64).prop_map(|(target, until)| {
            Command::Revoke { target, until: Timestamp::from_millis(until) }
        }),
        4 => (node(), prop::collection::vec(presence_entry(), 0..4), prop::collection::vec((name(), user()), 0..3))
            .prop_map(|(node, joined, left)| Command::UpdatePresence { node, joined, left }),
        2 => (node(), prop::collection::vec(presence_entry(), 0..4))
            .prop_map(|(node, joined)| Command::JoinMissingTopics { node, joined }),
        1 => node().prop_map(|node| Command::ClearPresence { node }),
        1 => (1..5_u64, 1..3_u64, 1..3_u64).prop_map(|(members, tickets, revocations)| {
            Command::SetLimits(Limits { members, tickets, revocations, ..Limits::default() })
        }),
    ]
}

fn identity() -> impl Strategy<Value = TokenIdentity> {
    let issued_at = prop::option::of((0..20_000_u64).prop_map(Timestamp::from_millis));
    let name = || prop::option::of("[ab]");
    (name(), name(), issued_at).prop_map(|(subject, token, issued_at)| TokenIdentity {
        subject,
        token,
        issued_at,
        ticket: None,
    })
}

fn revocation_target() -> impl Strategy<Value = RevocationTarget> {
    prop_oneof![
        "[ab]".prop_map(RevocationTarget::Token),
        "[ab]".prop_map(RevocationTarget::Subject),
        "[ab]?".prop_map(|ticket| RevocationTarget::Ticket(TicketId::of(&ticket))),
    ]
}

const NAMES: [&str; 3] = ["a", "a:1", "b"];

fn name() -> impl Strategy<Value = TopicName> {
    prop::sample::select(&NAMES).prop_map(super::name)
}

fn pattern() -> impl Strategy<Value = Pattern> {
    prop::sample::select(&["a", "a:*", "**"]).prop_map(|text| Pattern::parse(text).expect("a pattern"))
}

fn policy() -> impl Strategy<Value = TopicPolicy> {
    change().prop_map(|settings| TopicPolicy { settings, auto_create: None })
}

fn expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![Just(Expiry::Never), (1..10_u64).prop_map(Expiry::AfterSeconds)]
}

fn node() -> impl Strategy<Value = NodeId> {
    (1..4_u64).prop_map(NodeId::new)
}

fn user() -> impl Strategy<Value = UserId> {
    "[uvw]".prop_map(|user| UserId::parse(&user).expect("a user"))
}

fn presence_entry() -> impl Strategy<Value = PresenceEntry> {
    let data = "[0-2]".prop_map(|data| MemberData::new(JsonText::parse(&data).expect("JSON")).expect("small"));
    (name(), user(), prop::option::of(data)).prop_map(|(topic, user, data)| PresenceEntry { topic, user, data })
}

fn settings() -> impl Strategy<Value = DefaultSettings> {
    (retention(), any::<bool>())
        .prop_map(|(change, presence)| DefaultSettings { retention: change.applied_to(Retention::default()), presence })
}

fn change() -> impl Strategy<Value = SettingsChange> {
    let permission = prop::sample::select(&[EndPermission::Publish, EndPermission::Manage]);
    let end = (rarely(permission), rarely(prop::option::of(1..10_u32)))
        .prop_map(|(permission, after_seconds)| EndingChange { permission, after_seconds });
    (retention(), prop::option::of(any::<bool>()), rarely(prop::option::of(name())), prop::option::of(expiry()), end)
        .prop_map(|(retention, presence, presence_log, expiry, end)| SettingsChange {
            retention,
            presence,
            presence_log,
            expiry,
            end,
        })
}

fn rarely<S: Strategy>(value: S) -> impl Strategy<Value = Option<S::Value>> {
    prop::option::weighted(0.1, value)
}

fn retention() -> impl Strategy<Value = RetentionChange> {
    let bound = |small: u64| prop::option::of(prop_oneof![9 => 0..small, 1 => Just(u64::MAX)]);
    (bound(5), bound(40), bound(10)).prop_map(|(max_messages, max_bytes, max_age_seconds)| RetentionChange {
        max_messages,
        max_bytes,
        max_age_seconds,
    })
}

fn message() -> impl Strategy<Value = NewMessage> {
    let key = prop::option::of("[k-n]").prop_map(|key| key.map(|key| IdempotencyKey::parse(&key).expect("a key")));
    let value = "[0-9]|1{10}".prop_map(|value| JsonText::parse(&value).expect("JSON"));
    let end = prop::bool::weighted(0.02);
    (value, key, end).prop_map(|(value, key, end)| {
        let message = NewMessage::new(value, Headers::default(), None, key);
        if end { message.closing_topic() } else { message }
    })
}

/// Everything that was ever published, and presence as subscribers see it.
#[derive(Default)]
struct Model {
    published: Vec<Arc<Message>>,
    /// Existing topics, with the number of messages published before their creation.
    topics: BTreeMap<TopicName, usize>,
    /// Deleted names, with the number of messages published before the last deletion.
    deleted: BTreeMap<TopicName, u64>,
    /// The members of topics, reconstructed from presence events.
    rosters: BTreeMap<TopicName, BTreeMap<UserId, PresentUser>>,
    /// When users came online, reconstructed from presence events.
    online: BTreeMap<UserId, Timestamp>,
    version: u64,
}

impl Model {
    fn observe(&mut self, events: &[Event]) {
        let mut departed = BTreeSet::new();
        for event in events {
            match event {
                Event::TopicCreated { name, position } => {
                    assert_eq!(position.get(), self.published.len() as u64);
                    assert_eq!(self.topics.insert(name.clone(), self.published.len()), None);
                }
                Event::TopicDeleted { name, position } => {
                    assert_eq!(position.get(), self.published.len() as u64);
                    assert!(self.topics.remove(name).is_some());
                    self.deleted.insert(name.clone(), position.get());
                }
                Event::TopicEmptied { name, position } => {
                    assert_eq!(position.get(), self.published.len() as u64);
                    assert!(self.topics.contains_key(name));
                }
                Event::Presence { topic, position, version, change } => {
                    assert_eq!(position.get(), self.published.len() as u64);
                    self.advance(*version);
                    let roster = self.rosters.entry(topic.clone()).or_default();
                    for member in &change.joined {
                        assert_eq!(roster.insert(member.user.clone(), member.clone()), None);
                    }
                    for member in &change.updated {
                        assert!(roster.insert(member.user.clone(), member.clone()).is_some());
                    }
                    for user in &change.left {
                        assert!(roster.remove(user).is_some());
                        departed.insert(user);
                    }
                }
                // A user came online or went offline.
                Event::Status { user, version, since, .. } => {
                    self.advance(*version);
                    match since {
                        // At a member limit, one command can evict a user and add them again, with a new `since`.
                        Some(since) => {
                            assert!(self.online.insert(user.clone(), *since).is_none() || departed.contains(user));
                        }
                        None => assert!(self.online.remove(user).is_some()),
                    }
                }
                Event::Published(message) => {
                    assert_eq!(message.position.get(), self.published.len() as u64 + 1, "positions are dense");
                    assert_eq!(message.seq.get(), self.messages_of(&message.topic).len() as u64 + 1, "seqs are dense");
                    let times_rise = self.published.last().is_none_or(|last| last.created_at <= message.created_at);
                    assert!(times_rise, "createdAt never runs backwards");
                    self.published.push(Arc::clone(message));
                }
            }
        }
    }

    fn advance(&mut self, version: u64) {
        assert_eq!(version, self.version + 1);
        self.version = version;
    }

    /// The messages of an existing topic.
    fn messages_of(&self, name: &TopicName) -> Vec<&Arc<Message>> {
        let from = self.topics.get(name).copied().unwrap_or(self.published.len());
        self.published[from..].iter().filter(|message| message.topic == *name).collect()
    }
}

const NO_LIMIT: PageLimit = PageLimit { messages: usize::MAX, bytes: u64::MAX };

/// Checks everything that a reader can query against the model.
fn check(replica: &Replica, model: &Model, published_before_this_entry: usize, reader: &Reader) {
    let machine = &replica.machine;
    assert_eq!(machine.position().get(), model.published.len() as u64);
    let mut retained: Vec<Arc<Message>> = Vec::new();
    for name in NAMES.map(super::name) {
        let range = HistoryRange { after: Position::ZERO, before: None, reverse: false, view: View::Retained };
        let sources = machine.history(&name, range, NO_LIMIT).map(|Page { sources, .. }| sources);
        let info = machine.topic_info(&name);
        assert_eq!(sources.is_some(), model.topics.contains_key(&name));
        assert_eq!(info.is_some(), model.topics.contains_key(&name));
        let kept: Vec<Arc<Message>> = sources.iter().flatten().map(|source| replica.fetch(source)).collect();

        if let Some(info) = info {
            let Retention { max_messages, max_bytes, max_age_seconds } = info.settings.retention;
            let newest: Vec<_> = model.messages_of(&name).into_iter().rev().take(kept.len()).rev().cloned().collect();
            assert_eq!(kept, newest, "a topic retains its newest messages, unchanged");
            let bytes: u64 = kept.iter().map(|message| message.size_bytes() as u64).sum();
            assert_eq!((info.messages, info.bytes), (kept.len() as u64, bytes));
            assert_eq!(info.next_seq.get(), model.messages_of(&name).len() as u64 + 1);
            assert!(info.messages <= max_messages && bytes <= max_bytes);
            for message in kept.iter().filter(|message| message.position.get() <= published_before_this_entry as u64) {
                let age_ms = machine.time().as_millis() - message.created_at.as_millis();
                assert!(age_ms / 1_000 < max_age_seconds, "retained beyond its age");
            }
            for message in &kept {
                let age_ms = max_age_seconds.saturating_mul(1_000);
                let expires_ms = message.created_at.as_millis().saturating_add(age_ms);
                let next = machine.next_expiry();
                assert!(
                    expires_ms > Timestamp::MAX.as_millis() || next.is_some_and(|next| next.as_millis() <= expires_ms)
                );
            }
        }

        for cursor in 0..=model.published.len() as u64 {
            let mut lost = model
                .published
                .iter()
                .filter(|message| message.topic == name && message.position.get() > cursor && !kept.contains(message));
            let gap = machine.gap(&name, Position::new(cursor)).unwrap_or_default();
            match gap.missed {
                None => assert_eq!(lost.next(), None, "missed messages are reported: {name} after {cursor}"),
                Some(Missed::Evicted { up_to }) => assert_eq!(lost.next_back().map(|lost| lost.position), Some(up_to)),
                Some(Missed::Deleted { up_to }) => assert!(lost.any(|lost| lost.position == up_to)),
            }
            let deleted = model.deleted.get(&name).is_some_and(|deletion_position| cursor <= *deletion_position);
            assert_eq!(gap.deleted, deleted, "a deletion is reported, whether or not there is a new topic");
        }
        retained.extend(kept);
    }

    check_backlog(replica, model, &retained);
    check_presence(machine, model);
    retained.sort_by_key(|message| message.position);
    check_stream(replica, model, &retained, reader);
}

/// Checks that the webhook reads each topic's newest messages, and that the backlog counts those that aren't `retained`.
fn check_backlog(replica: &Replica, model: &Model, retained: &[Arc<Message>]) {
    let machine = &replica.machine;
    let mut backlog_bytes = 0;
    for name in model.topics.keys() {
        let range = HistoryRange { after: Position::ZERO, before: None, reverse: true, view: View::WithBacklog };
        let sources = machine.history(name, range, NO_LIMIT).expect("the topic exists").sources;
        for (source, published) in sources.iter().zip(model.messages_of(name).into_iter().rev()) {
            assert_eq!(replica.fetch(source), *published);
            if !retained.contains(published) {
                backlog_bytes += Held { messages: 1, bytes: published.size_bytes() as u64 }.size_bytes();
            }
        }
    }

    assert_eq!(machine.webhook_backlog_bytes(), backlog_bytes);
    assert_eq!(machine.retained_bytes(), retained.iter().map(|message| message.size_bytes() as u64).sum::<u64>());
}

/// Checks what a stream finds, for each way to start. `retained`: all messages that can be read, in order.
fn check_stream(replica: &Replica, model: &Model, retained: &[Arc<Message>], reader: &Reader) {
    let (machine, Reader { selection, positions, tail, since }) = (&replica.machine, reader);
    let [one, other] = positions.map(|index| Position::new(index.index(model.published.len() + 1) as u64));
    let (cursor, up_to) = (one.min(other), one.max(other));
    let selected: Vec<_> = retained.iter().filter(|message| selection.contains(&message.topic)).collect();
    let check_messages = |wanted, is_wanted: &dyn Fn(&Message) -> bool| {
        let found = scan_history_up_to(machine, selection, wanted, up_to);
        let page = machine.read_refs(&locate_all(machine, found.unread, up_to), NO_LIMIT, View::Retained);
        let read: Vec<_> = page.sources.iter().map(|source| replica.fetch(source)).collect();
        let expected = selected.iter().copied().filter(|message| message.position <= up_to && is_wanted(message));
        assert_eq!(read, expected.cloned().collect::<Vec<_>>(), "{wanted:?} up to {up_to}");
        assert!(read.iter().all(|message| message.position > found.start_after), "a stream starts before its messages");
        let (mut window, mut positions) = (scan_history_up_to(machine, selection, wanted, up_to), Vec::new());
        loop {
            window.unread.keep_earliest_topics(1);
            positions.extend(window.unread.take_next_batch(machine, up_to).iter().map(|message| message.position));
            let Some(rest) = window.unread.left_out() else { break };
            window =
                scan_history_up_to(machine, selection, WantedMessages::Rest(rest.after, window.scan_context), up_to);
            assert_eq!(std::mem::take(&mut window.gaps).into_vec(), [], "nothing was lost since the first window");
        }
        assert!(read.iter().map(|message| message.position).eq(positions), "{wanted:?}, one topic at a time");
        (found.gaps.into_vec(), found.truncated_topics.into_vec())
    };
    let names = || NAMES.map(super::name).into_iter().filter(|name| selection.contains(name));

    let (mut gaps, _) = check_messages(WantedMessages::After(cursor), &|message| message.position > cursor);
    gaps.sort_by(|one, other| one.0.cmp(&other.0));
    assert_eq!(gaps, names().filter_map(|name| Some((name.clone(), machine.gap(&name, cursor)?))).collect::<Vec<_>>());

    let (_, truncated) = check_messages(WantedMessages::Retained, &|_| true);
    for name in names().filter(|name| model.topics.contains_key(name)) {
        let has_evicted = model.messages_of(&name).first().is_some_and(|first| !retained.contains(first));
        assert_eq!(truncated.contains(&name), has_evicted, "{name}");
    }

    check_messages(WantedMessages::Tail(*tail as u64), &|message| {
        let is_later = |other: &&&Arc<Message>| {
            other.topic == message.topic && other.position > message.position && other.position <= up_to
        };
        selected.iter().filter(is_later).count() < *tail
    });

    let (index, is_later) = since;
    let time = model.published.get(index.index(model.published.len() + 1)).map_or(machine.time(), |one| one.created_at);
    let since = Timestamp::from_millis(time.as_millis() + u64::from(*is_later));
    let (gaps, _) = check_messages(WantedMessages::Since(since), &|message| message.created_at >= since);
    // What was evicted or deleted since then is a gap.
    for message in model.published.iter().filter(|one| selection.contains(&one.topic) && one.created_at >= since) {
        assert!(retained.contains(message) || gaps.iter().any(|(name, _)| *name == message.topic), "{message:?}");
    }
}

/// Checks that the events are enough to know all members.
fn check_presence(machine: &Machine, model: &Model) {
    let mut online: BTreeSet<UserId> = BTreeSet::new();
    for name in NAMES.map(super::name) {
        let roster = machine.roster(&name, None, usize::MAX);
        let members: Vec<PresentUser> =
            model.rosters.get(&name).into_iter().flatten().map(|(_, member)| member.clone()).collect();
        let has_presence = machine.topic_info(&name).map_or(!members.is_empty(), |info| info.settings.presence);
        assert_eq!(roster.is_some(), has_presence);
        let roster = roster.unwrap_or_default();
        assert_eq!((roster.count, &roster.members), (members.len(), &members), "the members of {name}");
        online.extend(members.into_iter().map(|member| member.user));
    }
    assert!(online.iter().eq(model.online.keys()));
    for (user, since) in &model.online {
        let status = machine.user_status(user).expect("online");
        assert_eq!(status.since, *since);
        let in_topics = model.rosters.iter().filter(|(_, roster)| roster.contains_key(user)).map(|(name, _)| name);
        assert!(status.topics.iter().map(|(name, ..)| name).collect::<BTreeSet<_>>().into_iter().eq(in_topics));
        let nodes = status.topics.iter().flat_map(|(.., nodes)| nodes);
        assert!(
            nodes.clone().next().is_some()
                && nodes.clone().all(|node| machine.presence_entries(*node).any(|(_, on)| on == user))
        );
    }
}

fn records_after_checkpoint(replica: &mut Replica) -> Rows {
    replica.end_checkpoint();
    replica.checkpoint();
    replica.records()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn a_replica_that_checkpoints_and_restarts_has_the_same_state_as_an_uninterrupted_one(steps in prop::collection::vec(step(), 0..60), format in prop_oneof![6..12_u8, Just(12)]) {
        let (mut uninterrupted, mut restarted, mut model) = (Replica::default(), Replica::default(), Model::default());
        for step in steps {
            match step {
                Step::Apply(mut entry, reader) => {
                    // Some clusters stay at an older format.
                    entry.commands.retain(|command| command.format().get() <= format);
                    let before = model.published.len();
                    let result = uninterrupted.apply(&entry);
                    prop_assert_eq!(&restarted.apply(&entry), &result);
                    model.observe(&result.1);
                    check(&uninterrupted, &model, before, &reader);
                    check(&restarted, &model, before, &reader);
                }
                Step::BeginCheckpoint => restarted.begin_checkpoint(),
                Step::EndCheckpoint => restarted.end_checkpoint(),
                Step::Restart => {
                    restarted.restart();
                    prop_assert_eq!(indexes(&restarted.machine), indexes(&uninterrupted.machine));
                }
            }
            prop_assert_eq!(restarted.machine.next_expiry(), uninterrupted.machine.next_expiry());
        }
        let take_digest = entry_at(0, vec![Command::RecordDigest]);
        uninterrupted.apply(&take_digest);
        restarted.apply(&take_digest);
        let entry = uninterrupted.machine.applied();
        prop_assert!(uninterrupted.machine.digest_checkpoint(entry).is_some());
        prop_assert_eq!(restarted.machine.digest_checkpoint(entry), uninterrupted.machine.digest_checkpoint(entry));
        prop_assert_eq!(records_after_checkpoint(&mut restarted), records_after_checkpoint(&mut uninterrupted));
        let restored = restore(restarted.rows).expect("the rows of a checkpoint");
        prop_assert_eq!(indexes(&restored), indexes(&uninterrupted.machine));
    }

    #[test]
    fn an_idempotency_key_deduplicates_within_the_window(
        batches in prop::collection::vec((prop::collection::vec(message(), 0..4), any::<bool>()), 0..30),
    ) {
        let topic = TopicName::parse("orders").expect("a name");
        let mut replica = Replica::default();
        let mut first: BTreeMap<IdempotencyKey, Arc<Message>> = BTreeMap::new();
        for (messages, restart) in batches {
            let publish =
                Command::Publish { topic: topic.clone(), messages: messages.clone(), create: Some(DefaultSettings::default()) };
            let (outcomes, events) = replica.apply(&entry_at(0, vec![publish]));
            let mut stored = events.into_iter().filter_map(|event| match event {
                Event::Published(message) => Some(message),
                Event::TopicCreated { .. }
                | Event::TopicDeleted { .. }
                | Event::TopicEmptied { .. }
                | Event::Presence { .. }
                | Event::Status { .. } => None,
            });
            if let Ok(Reply::Published(published)) = &outcomes[0] {
                for (message, published) in messages.iter().zip(published) {
                    let key = message.key.as_ref().map(|(key, _)| key);
                    let stored = match key.and_then(|key| first.get(key)) {
                        Some(stored) => Arc::clone(stored),
                        None => stored.next().expect("a new message is stored"),
                    };
                    let is_duplicate = key.is_some_and(|key| first.contains_key(key));
                    prop_assert_eq!(published.repeated, is_duplicate);
                    prop_assert_eq!((published.position, published.seq), (stored.position, stored.seq));
                    prop_assert_eq!(&message.value, &stored.value);
                    key.map(|key| first.insert(key.clone(), stored));
                }
            }
            prop_assert_eq!(stored.next(), None);
            if restart {
                replica.checkpoint();
                replica.restart();
            }
        }
    }
}

#[test]
fn expiry_work_is_bounded_and_continues_with_the_next_entry() {
    let name = |number: usize| TopicName::parse(&format!("t{number}")).expect("a name");
    let message = NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, None);
    let retention = Retention { max_age_seconds: 1, max_messages: u64::MAX, ..Retention::default() };
    let publish = |number: usize| Command::Publish {
        topic: name(number),
        messages: vec![message.clone(); EXPIRY_STEPS_PER_ENTRY_MAX / 2],
        create: Some(retention.into()),
    };
    let mut replica = Replica::default();
    replica.apply(&entry_at(0, (0..4).map(publish).collect()));

    let left = |replica: &Replica| -> u64 {
        (0..4).filter_map(|number| replica.machine.topic_info(&name(number))).map(|info| info.messages).sum()
    };
    let mut remaining = vec![left(&replica)];
    while replica.machine.next_expiry().is_some() {
        replica.apply(&entry_at(1_000, vec![Command::Tick]));
        remaining.push(left(&replica));
        replica.checkpoint();
        replica.restart();
    }
    let steps_max = EXPIRY_STEPS_PER_ENTRY_MAX as u64;
    assert_eq!(remaining.last(), Some(&0));
    assert!(remaining.len() >= 3, "it took several entries");
    assert!(remaining.windows(2).all(|pair| pair[0] - pair[1] <= steps_max), "{remaining:?}");
}

#[test]
fn the_number_of_members_is_limited_by_topic_and_by_user() {
    let settings = SettingsChange { presence: Some(true), ..SettingsChange::default() };
    let topic = |number: usize| TopicName::parse(&format!("room:{number}")).expect("a name");
    let create = |number| Command::CreateTopic {
        name: topic(number),
        settings: settings.clone(),
        default: DefaultSettings::default(),
    };
    let presence_entry = |room: usize, user: usize| PresenceEntry {
        topic: topic(room),
        user: UserId::parse(&format!("user-{user}")).expect("a user"),
        data: None,
    };
    let mut replica = Replica::default();
    replica.apply(&entry_at(0, (0..=MEMBERSHIPS_PER_USER_MAX).map(create).collect()));
    let mut join_all = |joined| {
        let (outcomes, _) =
            replica.apply(&entry_at(0, vec![Command::UpdatePresence { node: NodeId::new(1), joined, left: vec![] }]));
        let skipped = outcomes.into_iter().map(|outcome| match outcome {
            // The reply to a presence update.
            Ok(Reply::PresenceUpdated { skipped }) => skipped,
            other => panic!("{other:?}"),
        });
        (skipped.sum::<u64>(), replica.machine.member_count())
    };
    let crowd: Vec<_> = (0..MEMBERS_PER_TOPIC_MAX + 2).map(|user| presence_entry(0, user)).collect();
    assert_eq!(join_all(crowd.clone()), (2, MEMBERS_PER_TOPIC_MAX));
    assert_eq!(join_all(crowd), (2, MEMBERS_PER_TOPIC_MAX), "existing members stay");
    let everywhere = (0..=MEMBERSHIPS_PER_USER_MAX).map(|room| presence_entry(room, 0)).collect();
    assert_eq!(join_all(everywhere), (1, MEMBERS_PER_TOPIC_MAX + MEMBERSHIPS_PER_USER_MAX - 1));
}
