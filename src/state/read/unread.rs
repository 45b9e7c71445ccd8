//! Merges the history of many topics by position.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::domain::{Position, TopicName};
use crate::state::{Machine, MessageRef, View};

/// The maximum number of messages that one call of [`UnreadMessages::take_next_batch`] returns.
const MESSAGES_PER_LOOKUP_MAX: usize = 256;

/// The next unread message of each topic, at 16 bytes per topic. The set can be [truncated](Self::keep_earliest_topics)
/// at any time.
#[derive(Debug, Default)]
pub(crate) struct UnreadMessages {
    pub(crate) next: BinaryHeap<Reverse<(Position, TopicName)>>,
    left_out: Option<DeferredTopics>,
    pub(super) view: View,
}

/// Describes the unread messages that were dropped from the set to save memory. A later scan of the topics has to find
/// them again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeferredTopics {
    pub(crate) after: Position,
    /// The number of topics whose unread messages were left out.
    pub(crate) topics: usize,
}

impl UnreadMessages {
    /// Removes and returns the next messages up to `up_to`, in order. A topic's next message is included even if it is
    /// no longer retained, but its other lost messages are not.
    pub(crate) fn take_next_batch(&mut self, machine: &Machine, up_to: Position) -> VecDeque<MessageRef> {
        let mut located = VecDeque::new();
        while located.len() < MESSAGES_PER_LOOKUP_MAX
            && let Some(Reverse((position, name))) = self.next.pop()
        {
            located.push_back(MessageRef { topic: name.clone(), position });
            let Some(topic) = machine.topics.get(&name) else { continue };

            // Stay with this topic until another topic's message may come first.
            let view = topic.view(self.view);
            let later = view.range(view.seq_after(position)..u64::MAX).map(|meta| meta.position);
            let other = self.next.peek().map(|Reverse((other, _))| *other).or(self.left_out.map(|rest| rest.after));
            for position in later.take_while(|position| *position <= up_to) {
                if located.len() == MESSAGES_PER_LOOKUP_MAX || other.is_some_and(|other| other < position) {
                    self.push(position, name);
                    break;
                }
                located.push_back(MessageRef { topic: name.clone(), position });
            }
        }
        located
    }

    /// A lower bound for the positions of the unread messages, or `None` if there are none.
    pub(crate) fn first(&self) -> Option<Position> {
        self.next.peek().map(|Reverse((position, _))| *position).or(self.left_out.map(|rest| rest.after.next()))
    }

    pub(crate) fn left_out(&self) -> Option<DeferredTopics> {
        self.left_out
    }

    /// Limits memory use by keeping only the `topics` topics whose next messages come first. All later messages are
    /// left for another scan to find.
    pub(crate) fn keep_earliest_topics(&mut self, topics: usize) {
        if self.next.len() <= topics {
            return self.next.shrink_to_fit();
        }

        let mut all = std::mem::take(&mut self.next).into_vec();
        let (_, &mut Reverse((after, _)), _) =
            all.select_nth_unstable_by_key(topics.saturating_sub(1), |Reverse((position, _))| *position);

        let known = all.len() + self.left_out.map_or(0, |rest| rest.topics);
        // Copy into a new vector, because an allocator may not release the memory of a vector that shrinks.
        let mut kept = Vec::with_capacity(topics);
        kept.extend(all.into_iter().filter(|Reverse((position, _))| *position <= after));
        self.left_out = Some(DeferredTopics { after, topics: known - kept.len() });
        self.next = kept.into();
    }

    pub(crate) fn push(&mut self, position: Position, name: TopicName) {
        match &mut self.left_out {
            Some(rest) if rest.after < position => rest.topics += 1,
            Some(_) | None => self.next.push(Reverse((position, name))),
        }
    }
}
