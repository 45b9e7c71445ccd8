//! What a stream tells its client about the presence that it watches, apart from the changes that the broker delivers.
//!
//! Presence versions are the same on all nodes. So any node can send only the changes to a client that says which versions it
//! has, whether that client resumes a stream or polls. If the node has forgotten one of the changes, or must keep it private, it
//! sends the whole list.

use std::collections::BTreeMap;

use serde_json::json;

use super::Stream;
use super::shared_list::SharedList;
use crate::broker::frame::{self, Control};
use crate::domain::{Timestamp, TopicName};
use crate::node::PresenceTargets;
use crate::state::{Event, Machine, Roster};

/// Each stream has its own copy of the changes, so they are limited to the size of a page of history. Lists are shared.
const CHANGES_BYTES_MAX: usize = 64 * 1024;

/// The presence that a stream watches.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) targets: PresenceTargets,
    pub(super) known: KnownVersions,
}

/// The presence that a client already has.
#[derive(Clone, Debug)]
pub(crate) enum KnownVersions {
    Nothing,
    /// The version of each member list that the client has kept.
    Lists(BTreeMap<TopicName, u64>),
    /// The client has everything that it watches up to this version.
    All(u64),
}

/// The changes and snapshots that bring a client up to `version`.
struct Update {
    version: u64,
    changes: Vec<Event>,
    /// The topics and users for which the client needs a snapshot instead of changes.
    snapshots: PresenceTargets,
}

impl KnownVersions {
    /// The version of a topic's member list or, without a topic, of the users' status.
    pub(super) fn of(&self, topic: Option<&TopicName>) -> Option<u64> {
        match self {
            Self::Nothing => None,
            Self::Lists(versions) => versions.get(topic?).copied(),
            Self::All(version) => Some(*version),
        }
    }
}

impl Watch {
    /// Computes what the client is missing. `now` is the current cluster time, which is needed because the state's own
    /// time stands still while nothing is written.
    fn update(&self, machine: &Machine, now: Timestamp) -> Update {
        let usable = |topic: Option<&TopicName>| {
            self.known.of(topic).filter(|known| machine.remembers_presence_since(topic, *known))
        };
        let PresenceTargets { topics, users } = &self.targets;
        let mut of_topics: BTreeMap<_, _> =
            topics.iter().filter_map(|topic| Some((topic, usable(Some(topic))?))).collect();
        let mut of_users: BTreeMap<_, _> = users.iter().filter_map(|user| Some((user, usable(None)?))).collect();
        let version = machine.presence_version();
        let oldest = of_topics.values().chain(of_users.values()).copied().fold(version, u64::min);

        let mut changes = Vec::new();
        for (time, event) in machine.presence_events_since(oldest) {
            let is_private = || machine.is_private(event, now.since(*time));
            let is_sent = match event {
                Event::Presence { topic, version, .. } => admit_change(&mut of_topics, topic, *version, is_private),
                Event::Status { user, version, .. } => admit_change(&mut of_users, user, *version, is_private),
                Event::TopicCreated { .. } | Event::TopicDeleted { .. } | Event::Published(_) => false,
            };
            if is_sent {
                changes.push(event.clone());
            }
        }

        let snapshots = PresenceTargets {
            topics: topics.iter().filter(|topic| !of_topics.contains_key(topic)).cloned().collect(),
            users: users.iter().filter(|user| !of_users.contains_key(user)).cloned().collect(),
        };
        Update { version, changes, snapshots }
    }
}

impl Stream {
    /// Brings the client up to date. The broker may repeat some changes afterwards, which clients skip by their versions.
    pub(super) fn announce_presence(&mut self) {
        let Some(mut watch) = self.watch.take() else { return };
        let now = self.node.leader_time();
        let update = self.node.inner.consensus.replica().read(|machine| watch.update(machine, now));
        match self.encode_changes(&update.changes) {
            Some(changes) => {
                if !changes.is_empty() {
                    self.push_messages(changes.as_bytes().into());
                }
                self.announce_snapshots(&update.snapshots);
            }
            None => self.announce_snapshots(&watch.targets),
        }

        // Other streams get their changes from the broker, and don't keep track of the versions.
        watch.known = if self.is_poll() { KnownVersions::All(update.version) } else { KnownVersions::Nothing };
        self.watch = Some(watch);
    }

    /// Encodes the changes as events. Returns `None` if they exceed [`CHANGES_BYTES_MAX`].
    fn encode_changes(&self, changes: &[Event]) -> Option<String> {
        changes.iter().filter_map(control_of).try_fold(String::new(), |mut encoded, control| {
            frame::control(&control, self.cursor(), &mut encoded);
            (encoded.len() <= CHANGES_BYTES_MAX).then_some(encoded)
        })
    }

    fn announce_snapshots(&mut self, targets: &PresenceTargets) {
        for topic in &targets.topics {
            match SharedList::of(&self.node, topic) {
                Some(list) => self.announce_shared_list(list),
                None => self.announce_short_list(topic),
            }
        }
        for user in &targets.users {
            let (since, version) = self.node.online_since(user);
            self.push_control(&Control::status(user, version, since));
        }
    }

    fn announce_shared_list(&mut self, list: SharedList) {
        if let Some(poll) = self.poll_mut() {
            poll.end_soon();
        }
        if !self.ending.has_ended() {
            let mut head = String::new();
            frame::event_head("repl.presence", self.cursor(), &mut head);
            self.pending.push_list(head.as_bytes().into(), list);
        }
    }

    fn announce_short_list(&mut self, topic: &TopicName) {
        let read = |machine: &Machine| (machine.roster(topic, None, usize::MAX), machine.presence_version());
        // An empty list needs the current version too, or a client would keep the members that it has.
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

/// Returns whether a client gets a change of a topic or a user. If it has missed a private change, its known version is
/// discarded, so that it gets a snapshot in place of this change and all later ones.
fn admit_change<T: Ord>(
    known: &mut BTreeMap<&T, u64>,
    target: &T,
    version: u64,
    is_private: impl FnOnce() -> bool,
) -> bool {
    let is_missed = known.get(target).is_some_and(|known| *known < version);
    if is_missed && is_private() {
        known.remove(target);
        return false;
    }
    is_missed
}

fn control_of(event: &Event) -> Option<Control<'_>> {
    match event {
        Event::Presence { topic, version, change, .. } => Some(Control::presence(topic, *version, change)),
        Event::Status { user, version, since, .. } => Some(Control::status(user, *version, *since)),
        Event::TopicCreated { .. } | Event::TopicDeleted { .. } | Event::Published(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{LogIndex, NodeId, UserId};
    use crate::state::log::{Command, Entry};
    use crate::state::{DedupWindow, PresenceEntry, Quotas};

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
            key_window: DedupWindow::default(),
            quotas: Quotas::default(),
            commands: vec![Command::JoinMissing { node: NodeId::new(1), joined }],
        };
        machine.apply_entry(LogIndex::new(1), entry, &mut Vec::new());
        machine.presence_version()
    }

    #[test]
    fn only_a_client_that_has_missed_a_change_of_over_a_minute_ago_gets_a_snapshot() {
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
            let watch = Watch { targets, known: KnownVersions::All(known) };
            let Update { changes, snapshots, .. } = watch.update(&machine, Timestamp::from_millis(millis));
            assert_eq!((changes.len(), snapshots.topics.len(), snapshots.users.len()), expected, "{known} at {millis}");
        }
    }
}
