//! The messages of a topic, as one kind of reader sees them.

use std::ops::Range;

use super::topic::{LastEvictedMessage, MessageMeta, Topic};
use crate::domain::{Position, Timestamp};

/// Which of the messages that a topic keeps are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum View {
    /// Those within the topic's retention, which is what clients get.
    #[default]
    Retained,
    /// Also the older ones that the topic [holds for the webhook](crate::state::webhook).
    WithBacklog,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::state) struct TopicView<'a> {
    topic: &'a Topic,
    first_seq: u64,
}

impl Topic {
    pub(in crate::state) fn view(&self, view: View) -> TopicView<'_> {
        let hidden = match view {
            View::Retained => self.held().messages,
            View::WithBacklog => 0,
        };
        TopicView { topic: self, first_seq: self.kept.numbers().start + hidden }
    }

    pub(in crate::state) fn retained(&self) -> TopicView<'_> {
        self.view(View::Retained)
    }
}

impl<'a> TopicView<'a> {
    /// The seqs of the messages. The range ends at the seq of the next message.
    pub(in crate::state) fn seqs(self) -> Range<u64> {
        self.first_seq..self.topic.kept.numbers().end
    }

    pub(in crate::state) fn len(self) -> u64 {
        self.seqs().end - self.first_seq
    }

    pub(in crate::state) fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub(in crate::state) fn get(self, seq: u64) -> Option<&'a MessageMeta> {
        self.topic.kept.get(seq).filter(|_| seq >= self.first_seq)
    }

    pub(in crate::state) fn newest(self) -> Option<&'a MessageMeta> {
        self.topic.kept.newest().filter(|_| !self.is_empty())
    }

    /// The message at a position.
    pub(in crate::state) fn at(self, position: Position) -> Option<&'a MessageMeta> {
        self.get(self.partition_point(|meta| meta.position < position)).filter(|meta| meta.position == position)
    }

    /// The messages with these seqs, oldest first. Seqs outside the view are ignored.
    pub(in crate::state) fn range(
        self,
        seqs: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = &'a MessageMeta> + use<'a> {
        self.topic.kept.range(seqs.start.max(self.first_seq)..seqs.end.max(self.first_seq))
    }

    /// Finds by binary search the seq of the first message for which `is_before` is false.
    pub(in crate::state) fn partition_point(self, is_before: impl FnMut(&MessageMeta) -> bool) -> u64 {
        self.topic.kept.partition_point(is_before).max(self.first_seq)
    }

    /// The seq of the first message after a position.
    pub(in crate::state) fn seq_after(self, position: Position) -> u64 {
        self.partition_point(|meta| meta.position <= position)
    }

    /// The newest message before the view.
    pub(in crate::state) fn evicted(self) -> LastEvictedMessage {
        self.topic.kept.get(self.first_seq.saturating_sub(1)).map_or(self.topic.dropped, LastEvictedMessage::of)
    }

    /// The position of the first message that was published at `time` or later. If the newest evicted message is also
    /// that recent, its position is returned instead.
    pub(in crate::state) fn first_since(self, time: Timestamp) -> Option<Position> {
        let evicted = self.evicted();
        if evicted.position > Position::ZERO && evicted.created_at >= time {
            return Some(evicted.position);
        }
        Some(self.get(self.partition_point(|meta| meta.created_at < time))?.position)
    }
}
