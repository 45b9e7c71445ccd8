//! When topics lost their last retained message, so that readers of the latest values can drop those values.
//!
//! This record is not replicated, and never affects the result of a command. For a topic that was emptied before a
//! restart, or before the last [`EMPTIED_TOPICS_MAX`] others, only an upper bound is known.

use std::collections::{BTreeMap, VecDeque};

use crate::domain::{Position, Timestamp, TopicName};

/// A reader that has missed more than this many searches all of its topics, and is told of each that is empty.
const EMPTIED_TOPICS_MAX: usize = 10_000;

/// Each position is that of the cluster's newest message when a topic was emptied.
#[derive(Debug, Default)]
pub(in crate::state) struct EmptiedTopics {
    oldest_first: VecDeque<(Position, TopicName)>,
    by_name: BTreeMap<TopicName, Position>,
    /// An upper bound for the topics that aren't listed.
    unknown_up_to: Position,
    /// When a topic was last emptied, or an upper bound.
    pub(in crate::state) last_time: Timestamp,
}

impl EmptiedTopics {
    /// Starts the record after a restore at this time and position.
    pub(in crate::state) fn unknown_up_to(time: Timestamp, position: Position) -> Self {
        Self { unknown_up_to: position, last_time: time, ..Self::default() }
    }

    pub(in crate::state) fn add(&mut self, name: TopicName, time: Timestamp, position: Position) {
        self.last_time = time;
        self.oldest_first.push_back((position, name.clone()));
        self.by_name.insert(name, position);

        if self.oldest_first.len() > EMPTIED_TOPICS_MAX
            && let Some((position, name)) = self.oldest_first.pop_front()
        {
            self.unknown_up_to = position;
            let was_emptied_again = self.by_name.get(&name) != Some(&position);
            if !was_emptied_again {
                self.by_name.remove(&name);
            }
        }
    }

    /// The position at which a topic that is empty now was emptied, or an upper bound.
    pub(in crate::state) fn position_of(&self, name: &TopicName) -> Position {
        self.by_name.get(name).copied().unwrap_or(self.unknown_up_to)
    }

    /// The topics that were emptied at `cursor` or later, or `None` if they aren't all known.
    pub(in crate::state) fn since(&self, cursor: Position) -> Option<impl ExactSizeIterator<Item = &TopicName>> {
        let first = self.oldest_first.partition_point(|(position, _)| *position < cursor);
        let names = self.oldest_first.range(first..).map(|(_, name)| name);
        (self.unknown_up_to < cursor).then_some(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_is_no_longer_listed_has_an_upper_bound() {
        let name = |number: u64| TopicName::parse(&format!("t{number}")).unwrap();
        let newest = EMPTIED_TOPICS_MAX as u64 + 3;
        let mut emptied = EmptiedTopics::default();
        for number in 1..newest {
            emptied.add(name(number), Timestamp::default(), Position::new(number));
        }
        emptied.add(name(3), Timestamp::default(), Position::new(newest));

        assert_eq!([1, 3, 4].map(|number| emptied.position_of(&name(number)).get()), [3, newest, 4]);
        assert_eq!(emptied.by_name.len(), EMPTIED_TOPICS_MAX);
        assert!(emptied.since(Position::new(3)).is_none());
        assert_eq!(emptied.since(Position::new(4)).unwrap().len(), EMPTIED_TOPICS_MAX);
    }
}
