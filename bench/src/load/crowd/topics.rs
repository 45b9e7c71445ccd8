//! The topics of a crowd, and the values that are published to them.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::load::text;

const GROUPS_MAX: usize = 10_000;

/// With it, a value has about the 130 bytes of a chat message.
static TEXT: LazyLock<String> = LazyLock::new(|| text::generate(95));

/// Topics are numbered: first one for each user, then one for each group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Topics {
    pub(crate) users: usize,
    pub(super) groups: usize,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Payload {
    pub(super) topic: usize,
    /// Counts the messages of the topic, from 1.
    pub(super) number: u64,
    text: String,
}

impl Topics {
    pub(crate) fn new(users: usize) -> Self {
        Self { users, groups: GROUPS_MAX.min(users) }
    }

    pub(super) fn count(self) -> usize {
        self.users + self.groups
    }

    /// A user's own topic, and that of their group.
    pub(super) fn of(self, user: usize) -> [usize; 2] {
        [user, self.users + user % self.groups]
    }

    pub(super) fn name(self, topic: usize) -> String {
        match topic.checked_sub(self.users) {
            None => format!("user:{topic}"),
            Some(group) => format!("group:{group}"),
        }
    }
}

impl Payload {
    pub(super) fn new(topic: usize, number: u64) -> Self {
        Self { topic, number, text: TEXT.clone() }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.text == *TEXT
    }
}
