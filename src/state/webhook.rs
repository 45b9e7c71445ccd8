//! The webhook's part of the state: its topics, its cursor, and the limit of its backlog.
//!
//! When a selected topic evicts a message by number or size before the receiver has acknowledged it, the topic *holds*
//! that message. It stays where it is, in the topic's index and rows, but only the webhook [sees](super::View) it. So
//! it is stored, copied to other nodes, repaired, expired and deleted like any other. All held messages together are the
//! *backlog*.

use std::collections::BTreeSet;

use super::{DedupWindow, Machine};
use crate::domain::{Cursor, Epoch, Pattern, Position, TopicName};

/// The limit of the [backlog's size](super::topics::backlog::Held::size_bytes). Beyond it, the oldest messages are lost.
const BACKLOG_BYTES_MAX: u64 = if cfg!(test) { 4 * 1024 } else { 32 * 1024 * 1024 };

/// The size from which the backlog counts as full, and the outbox waits. The rest is for the outbox's last batch, and for
/// other publishers, which never wait.
const BACKLOG_FULL_BYTES: u64 = BACKLOG_BYTES_MAX / 4 * 3;

/// How many topics one entry frees of acknowledged messages. This many take a few milliseconds.
const RELEASES_PER_ENTRY_MAX: usize = if cfg!(test) { 2 } else { 2_000 };

#[derive(Debug, Default)]
pub(super) struct Webhook {
    /// The topics that hold messages for the webhook. It is empty if the cluster has no webhook.
    pub(super) topics: BTreeSet<Pattern>,
    /// The cursor after which the webhook still needs messages, or `None` if the cluster has never had a webhook.
    pub(super) cursor: Option<(Epoch, Position)>,
}

impl Webhook {
    /// The position after which a topic holds its evicted messages, or `None` if the webhook doesn't select it.
    pub(super) fn holds_after(&self, topic: &TopicName) -> Option<Position> {
        self.topics.iter().any(|pattern| pattern.matches(topic)).then(|| self.position())
    }

    fn position(&self) -> Position {
        self.cursor.map_or(Position::ZERO, |(_, position)| position)
    }
}

impl Machine {
    /// The cursor after which the webhook still needs messages, or `None` if the cluster has never had a webhook.
    pub(crate) fn webhook_cursor(&self) -> Option<Cursor> {
        self.webhook.cursor.map(|(epoch, position)| Cursor { epoch, position })
    }

    pub(crate) fn webhook_topics(&self) -> &BTreeSet<Pattern> {
        &self.webhook.topics
    }

    pub(crate) fn webhook_backlog_bytes(&self) -> u64 {
        self.topics.backlog().total().size_bytes()
    }

    pub(crate) fn is_webhook_backlog_full(&self) -> bool {
        self.webhook_backlog_bytes() > BACKLOG_FULL_BYTES
    }

    pub(super) fn advance_webhook(&mut self, epoch: Epoch, to: Position) {
        self.webhook.cursor = Some((epoch, to.min(self.position).max(self.webhook.position())));
    }

    /// Drops held messages that the webhook no longer needs, and then those that exceed the limit.
    pub(super) fn shrink_backlog(&mut self, window: DedupWindow) {
        let unneeded_up_to = self.backlog_unneeded_up_to();
        for _ in 0..RELEASES_PER_ENTRY_MAX {
            let Some((_, id)) = self.topics.backlog().oldest().filter(|(oldest, _)| *oldest <= unneeded_up_to) else {
                break;
            };
            self.topics.update(id, window, |topic| topic.drop_held_up_to(unneeded_up_to, &mut self.payloads));
        }

        while self.webhook_backlog_bytes() > BACKLOG_BYTES_MAX
            && let Some((_, id)) = self.topics.backlog().oldest()
        {
            let excess_bytes = self.webhook_backlog_bytes() - BACKLOG_BYTES_MAX;
            self.topics.update(id, window, |topic| topic.drop_held_bytes(excess_bytes, &mut self.payloads));
        }
    }

    /// Whether the last entry has left messages in the backlog that the webhook no longer needs.
    pub(super) fn has_unneeded_backlog(&self) -> bool {
        self.topics.backlog().oldest().is_some_and(|(oldest, _)| oldest <= self.backlog_unneeded_up_to())
    }

    fn backlog_unneeded_up_to(&self) -> Position {
        if self.webhook.topics.is_empty() { self.position } else { self.webhook.position() }
    }
}
