//! Merges the history of many topics by position.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::domain::{Position, TopicName};
use crate::state::{Machine, MessageRef};

/// Messages that are located at a time.
const LOCATED_MAX: usize = 256;

/// The next message of each topic that has one to read, at 16 bytes each. It can be [cut short](Self::keep_first) at any time.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    pub(crate) next: BinaryHeap<Reverse<(Position, TopicName)>>,
    left_out: Option<LeftOut>,
}

/// The messages that another survey has to find.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeftOut {
    pub(crate) after: Position,
    /// How many topics have some.
    pub(crate) topics: usize,
}

impl Unread {
    /// Takes the next messages up to a position, in order. Of those that are gone by now, it includes the first of each topic.
    pub(crate) fn locate(&mut self, machine: &Machine, up_to: Position) -> VecDeque<MessageRef> {
        let mut located = VecDeque::new();
        while located.len() < LOCATED_MAX
            && let Some(Reverse((position, name))) = self.next.pop()
        {
            located.push_back(MessageRef { topic: name.clone(), position });
            let Some(topic) = machine.topics.get(&name) else { continue };
            let later = topic.retained.range(topic.seq_after(position)..u64::MAX).map(|meta| meta.position);
            let other = self.next.peek().map(|Reverse((other, _))| *other).or(self.left_out.map(|rest| rest.after));
            for position in later.take_while(|position| *position <= up_to) {
                if located.len() == LOCATED_MAX || other.is_some_and(|other| other < position) {
                    self.push(position, name);
                    break;
                }
                located.push_back(MessageRef { topic: name.clone(), position });
            }
        }
        located
    }

    /// No unread message comes before this position.
    pub(crate) fn first(&self) -> Option<Position> {
        self.next.peek().map(|Reverse((position, _))| *position).or(self.left_out.map(|rest| rest.after.next()))
    }

    pub(crate) fn left_out(&self) -> Option<LeftOut> {
        self.left_out
    }

    /// Keeps the topics whose messages come first, and leaves out all messages after the last of those.
    pub(crate) fn keep_first(&mut self, topics: usize) {
        if self.next.len() <= topics {
            return self.next.shrink_to_fit();
        }
        let mut all = std::mem::take(&mut self.next).into_vec();
        let (_, &mut Reverse((after, _)), _) =
            all.select_nth_unstable_by_key(topics.saturating_sub(1), |Reverse((position, _))| *position);
        let known = all.len() + self.left_out.map_or(0, |rest| rest.topics);
        // A new vector, since an allocator may keep the room that one gives back.
        let mut kept = Vec::with_capacity(topics);
        kept.extend(all.into_iter().filter(|Reverse((position, _))| *position <= after));
        self.left_out = Some(LeftOut { after, topics: known - kept.len() });
        self.next = kept.into();
    }

    pub(crate) fn push(&mut self, position: Position, name: TopicName) {
        match &mut self.left_out {
            Some(rest) if rest.after < position => rest.topics += 1,
            Some(_) | None => self.next.push(Reverse((position, name))),
        }
    }
}
