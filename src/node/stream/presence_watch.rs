//! What a stream tells its client about the presence that it watches, apart from the changes that the broker delivers.
//!
//! Presence versions are the same on all nodes. So any node can send only the changes to a client that says which
//! versions it has, whether that client resumes a stream or polls. If the node has forgotten one of the changes, or
//! must keep it private, it sends the whole list.

use std::collections::BTreeMap;

use serde_json::json;

use super::Stream;
use super::shared_list::SharedMemberList;
use crate::broker::frame::{self, Control};
use crate::domain::{Timestamp, TopicName};
use crate::node::PresenceTargets;
use crate::state::{Event, Machine, Roster};

/// The most bytes of missed presence changes that a stream sends. Beyond that, it sends whole member lists, whose
/// memory streams can share.
const CHANGES_BYTES_MAX: usize = 64 * 1024;

/// The presence that a stream watches.
#[derive(Debug)]
pub(super) struct PresenceWatch {
    pub(super) targets: PresenceTargets,
    pub(super) known_versions: KnownVersions,
}

/// The versions of presence that a client already has, so that it can be sent only the later changes.
#[derive(Clone, Debug)]
pub(crate) enum KnownVersions {
    Nothing,
    /// The client has these versions of the topics' member lists from an earlier stream.
    Lists(BTreeMap<TopicName, u64>),
    /// The client has everything that it watches up to this version.
    All(u64),
}

/// The changes and snapshots that bring a client up to `version`.
struct PresenceCatchUp {
    version: u64,
    changes: Vec<Event>,
    /// The topics and users for which the client needs a snapshot instead of changes.
    snapshots: PresenceTargets,
}

impl KnownVersions {
    /// The version that the client has of a topic's member list or, if `topic` is `None`, of the watched users' online
    /// status.
    pub(super) fn of(&self, topic: Option<&TopicName>) -> Option<u64> {
        match self {
            Self::Nothing => None,
            Self::Lists(versions) => versions.get(topic?).copied(),
            Self::All(version) => Some(*version),
        }
    }
}

impl PresenceWatch {
    /// Computes the presence changes and member lists that the client lacks. `now` is the current cluster time, which
    /// determines whether a change is too old to be revealed.
    fn catch_up_for_client(&self, machine: &Machine, now: Timestamp) -> PresenceCatchUp {
        let usable = |topic: Option<&TopicName>| {
            self.known_versions.of(topic).filter(|known| machine.remembers_presence_since(topic, *known))
        };
        let PresenceTargets { topics, users } = &self.targets;
        let mut of_topics: BTreeMap<_, _> =
            topics.iter().filter_map(|topic| Some((topic, usable(Some(topic))?))).collect();
        let mut of_users: BTreeMap<_, _> = users.iter().filter_map(|user| Some((user, usable(None)?))).collect();
        let version = machine.presence_version();
        let oldest = of_topics.values().chain(of_users.values()).copied().fold(version, u64::min);

        let mut changes = Vec::new();
        for (time, event) in machine.presence_events_since(oldest) {
            let is_withheld = || machine.is_withheld_from_replay(event, now.since(*time));
            let is_sent = match event {
                Event::Presence { topic, version, .. } => {
                    should_send_change(&mut of_topics, topic, *version, is_withheld)
                }
                Event::Status { user, version, .. } => should_send_change(&mut of_users, user, *version, is_withheld),
                Event::TopicCreated { .. }
                | Event::TopicDeleted { .. }
                | Event::TopicEmptied { .. }
                | Event::Published(_) => false,
            };
            if is_sent {
                changes.push(event.clone());
            }
        }

        let snapshots = PresenceTargets {
            topics: topics.iter().filter(|topic| !of_topics.contains_key(topic)).cloned().collect(),
            users: users.iter().filter(|user| !of_users.contains_key(user)).cloned().collect(),
        };
        PresenceCatchUp { version, changes, snapshots }
    }
}

impl Stream {
    /// Sends the presence changes or member lists that the client lacks. The broker may repeat some changes afterwards,
    /// which clients recognize by their versions.
    pub(super) fn announce_presence(&mut self) {
        let Some(mut watch) = self.presence_watch.take() else { return };
        let now = self.node.leader_time();
        let update = self.node.inner.consensus.replica().read(|machine| watch.catch_up_for_client(machine, now));
        match self.encode_changes(&update.changes) {
            Some(changes) => {
                if !changes.is_empty() {
                    self.push_messages(changes.as_bytes().into());
                }
                self.send_presence_snapshots(&update.snapshots);
            }
            None => self.send_presence_snapshots(&watch.targets),
        }

        // Only a poll tracks the client's presence version. Other streams get further changes straight from the broker,
        // so a saved version would become stale.
        watch.known_versions = if self.is_poll() { KnownVersions::All(update.version) } else { KnownVersions::Nothing };
        self.presence_watch = Some(watch);
    }

    /// Encodes the changes as events. Returns `None` if they exceed [`CHANGES_BYTES_MAX`].
    fn encode_changes(&self, changes: &[Event]) -> Option<String> {
        changes.iter().filter_map(to_control_event).try_fold(String::new(), |mut encoded, control| {
            frame::control(&control, self.cursor(), &mut encoded);
            (encoded.len() <= CHANGES_BYTES_MAX).then_some(encoded)
        })
    }

    fn send_presence_snapshots(&mut self, targets: &PresenceTargets) {
        for topic in &targets.topics {
            match SharedMemberList::of(&self.node, topic) {
                Some(list) => self.send_shared_member_list(list),
                None => self.send_short_member_list(topic),
            }
        }
        for user in &targets.users {
            let (since, version) = self.node.online_since(user);
            self.push_control(&Control::status(user, version, since));
        }
    }

    fn send_shared_member_list(&mut self, list: SharedMemberList) {
        if let Some(poll) = self.poll_mut() {
            poll.end_soon();
        }
        if !self.end_state.has_ended() {
            let mut head = String::new();
            frame::event_head("repl.presence", self.cursor(), &mut head);
            self.output_queue.push_member_list(head.as_bytes().into(), list);
            self.early_heartbeat = self.early_heartbeat.after_event();
        }
    }

    fn send_short_member_list(&mut self, topic: &TopicName) {
        let read = |machine: &Machine| (machine.roster(topic, None, usize::MAX), machine.presence_version());
        // Even an empty member list needs the current version, or the client would ignore it as outdated.
        let (roster, version) = self.node.inner.consensus.replica().read(read);
        if roster.is_none() && self.node.is_presence_off(topic) {
            let mut event = String::new();
            let list = json!({ "topic": topic, "version": version, "members": [], "off": true });
            frame::event("repl.presence", &list, self.cursor(), &mut event);
            self.queue(event.as_bytes().into());
        } else {
            self.push_control(&Control::roster(topic, &Roster { version, ..roster.unwrap_or_default() }));
        }
    }
}

/// Returns whether to send a presence change of `target`, a topic or a user. If the client has missed a change that may
/// no longer be revealed, `target` is removed from `known`, so that the client gets its current state instead.
fn should_send_change<T: Ord>(
    known: &mut BTreeMap<&T, u64>,
    target: &T,
    version: u64,
    is_withheld: impl FnOnce() -> bool,
) -> bool {
    let is_missed = known.get(target).is_some_and(|known| *known < version);
    if is_missed && is_withheld() {
        known.remove(target);
        return false;
    }
    is_missed
}

fn to_control_event(event: &Event) -> Option<Control<'_>> {
    match event {
        Event::Presence { topic, version, change, .. } => Some(Control::presence(topic, *version, change)),
        Event::Status { user, version, since, .. } => Some(Control::status(user, *version, *since)),
        Event::TopicCreated { .. } | Event::TopicDeleted { .. } | Event::TopicEmptied { .. } | Event::Published(_) => {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{LogIndex, NodeId, UserId};
    use crate::state::{Command, DedupWindow, Entry, PresenceEntry, Quotas};

    fn room() -> TopicName {
        TopicName::parse("room").expect("a name")
    }

    fn user(id: &str) -> UserId {
        UserId::parse(id).expect("a user")
    }

    /// Returns the version after the join.
    fn join(machine: &mut Machine, id: &str, millis: u64) -> u64 {
        let joined = vec![PresenceEntry { topic: room(), user: user(id), data: None }];
        let entry = Entry {
            time: Timestamp::from_millis(millis),
            dedup_window: DedupWindow::default(),
            quotas: Quotas::default(),
            commands: vec![Command::JoinMissingTopics { node: NodeId::new(1), joined }],
        };
        machine.apply(LogIndex::new(1), entry, &mut Vec::new());
        machine.presence_version()
    }

    #[test]
    fn catch_up_sends_a_presence_snapshot_only_if_the_client_missed_a_change_over_a_minute_old() {
        let mut machine = Machine::new();
        let with_ada = join(&mut machine, "ada", 0);
        let with_bob = join(&mut machine, "bob", 30_000);

        // The numbers of changes, of member lists, and of snapshots of a user.
        for (known, millis, expected) in [
            (0, 60_000, (4, 0, 0)),
            (0, 60_001, (1, 1, 1)),
            (with_ada, 60_001, (2, 0, 0)),
            (with_ada, 90_001, (0, 1, 1)),
            (with_bob, 900_000, (0, 0, 0)),
        ] {
            let targets = PresenceTargets { topics: [room()].into(), users: ["ada", "bob"].map(user).into() };
            let watch = PresenceWatch { targets, known_versions: KnownVersions::All(known) };
            let PresenceCatchUp { changes, snapshots, .. } =
                watch.catch_up_for_client(&machine, Timestamp::from_millis(millis));
            assert_eq!((changes.len(), snapshots.topics.len(), snapshots.users.len()), expected, "{known} at {millis}");
        }
    }
}
