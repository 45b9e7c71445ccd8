//! The topics of a crowd, and the values that are published to them.

use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::load::message::Clock;
use crate::load::text;

const GROUPS_MAX: usize = 10_000;

/// The text of every value. With it, a value has about the 130 bytes of a chat message.
static TEXT: LazyLock<String> = LazyLock::new(|| text::generate(77));

/// The clock of the times in values.
static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::start);

/// Topics are numbered: first one for each user, then one for each group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Topics {
    pub(crate) users: usize,
    pub(super) groups: usize,
    /// Whether a group's topic is a *room*, which has presence instead of the users' own topics. Users with a session then
    /// read only that topic, so a node can serve them as guests if the room is public.
    pub(crate) has_room: bool,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Payload {
    pub(super) topic: usize,
    /// The message's number within its topic, counted from 1.
    pub(super) number: u64,
    /// When the message should have been sent.
    due_us: u64,
    text: String,
}

impl Topics {
    pub(crate) fn new(users: usize) -> Self {
        Self { users, groups: GROUPS_MAX.min(users), has_room: false }
    }

    pub(crate) fn with_one_group(users: usize, has_room: bool) -> Self {
        Self { users, groups: 1, has_room }
    }

    pub(super) fn count(self) -> usize {
        self.users + self.groups
    }

    /// A user's own topic, and that of their group.
    pub(super) fn of(self, user: usize) -> [usize; 2] {
        [user, self.users + user % self.groups]
    }

    /// The topic in which a user is present.
    pub(super) fn with_presence_of(self, user: usize) -> usize {
        let [own, group] = self.of(user);
        if self.has_room { group } else { own }
    }

    pub(super) fn name(self, topic: usize) -> String {
        match topic.checked_sub(self.users) {
            None => format!("user:{topic}"),
            Some(group) => format!("group:{group}"),
        }
    }
}

impl Payload {
    /// Creates a message that was due `delay` ago.
    pub(super) fn new(topic: usize, number: u64, delay: Duration) -> Self {
        let due_us = u64::try_from(CLOCK.now().saturating_sub(delay).as_micros()).unwrap_or(u64::MAX);
        Self { topic, number, due_us, text: TEXT.clone() }
    }

    pub(super) fn age_us(&self) -> u64 {
        CLOCK.now_us().saturating_sub(self.due_us)
    }

    pub(super) fn is_intact(&self) -> bool {
        self.text == *TEXT
    }
}
