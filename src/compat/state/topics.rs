//! Topics and policies with the settings that they were released with.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::domain::{Expiry, NewMessage, Pattern, Position, Seq, Timestamp, TopicName, TopicPolicy, TopicSettings};
use crate::state::log::codec;
use crate::state::{Machine, Search, topics};

/// The settings and statistics of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicInfo {
    pub name: TopicName,
    pub settings: TopicSettings,
    /// Not sent in replies between nodes, whose wire format predates it.
    #[serde(skip)]
    pub expiry: Expiry,
    /// Whether a final message has closed the topic. Not sent between nodes either.
    #[serde(skip)]
    pub ended: bool,
    pub created_at: Timestamp,
    /// The number of retained messages.
    pub messages: u64,
    /// The size of the retained messages, as [`crate::domain::Message::size_bytes`] counts them.
    pub bytes: u64,
    /// The sequence number of the oldest retained message, or [`Self::next_seq`] if there is none.
    pub first_seq: Seq,
    pub next_seq: Seq,
    /// The position of the newest message, even if it was evicted. Zero if there was none.
    pub last_position: Position,
}

impl From<topics::TopicInfo> for TopicInfo {
    fn from(info: topics::TopicInfo) -> Self {
        let topics::TopicInfo {
            name,
            settings,
            ended,
            created_at,
            messages,
            bytes,
            first_seq,
            next_seq,
            last_position,
            ..
        } = info;
        let (settings, expiry) = ((&settings).into(), settings.expiry);
        Self { name, settings, expiry, ended, created_at, messages, bytes, first_seq, next_seq, last_position }
    }
}

impl Machine {
    #[must_use]
    pub fn topic(&self, name: &TopicName) -> Option<TopicInfo> {
        self.topic_info(name).map(Into::into)
    }

    /// The topics whose names start with `prefix` and are greater than `after`, sorted by name, at most `limit`.
    #[must_use]
    pub fn topics(&self, prefix: &str, after: Option<&TopicName>, limit: usize) -> Vec<TopicInfo> {
        self.topic_infos(prefix, after, limit).into_iter().map(Into::into).collect()
    }

    /// The topics that match a pattern, sorted by name.
    pub fn matching(&self, pattern: &Pattern) -> impl Iterator<Item = TopicInfo> {
        let (mut search, mut found) = (Search::new([pattern.clone()]), Vec::new());
        while !search.is_done() {
            search.step(self, |name| {
                found.extend(self.topic(name));
                ControlFlow::Continue(())
            });
        }
        found.into_iter()
    }

    /// The index of the first message over the topic's byte limit, and that limit. `create` holds the settings for a missing topic.
    #[must_use]
    pub fn find_too_large(
        &self,
        topic: &TopicName,
        messages: &[NewMessage],
        create: Option<TopicSettings>,
    ) -> Option<(usize, u64)> {
        self.first_oversized_message(topic, messages, create.map(Into::into))
    }

    /// The policy for topics of this name: the most specific one that matches.
    ///
    /// The state holds no value of this type to lend, so each distinct one that is returned stays in memory.
    #[must_use]
    pub fn policy(&self, topic: &TopicName) -> Option<&TopicPolicy> {
        static LENT: Mutex<BTreeMap<Vec<u8>, &TopicPolicy>> = Mutex::new(BTreeMap::new());
        let policy = TopicPolicy::from(self.policy_for(topic)?);
        let mut lent = LENT.lock();
        Some(lent.entry(codec::encode_unversioned(&policy)).or_insert_with(|| Box::leak(Box::new(policy))))
    }

    /// All policies, sorted by pattern.
    #[must_use]
    pub fn policies(&self) -> Vec<(Pattern, TopicPolicy)> {
        self.policy_rows().into_iter().map(|row| (row.pattern, (&row.policy).into())).collect()
    }
}
