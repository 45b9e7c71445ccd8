//! Which subscriber gets which message.

use serde::Serialize;

use super::message::SequenceTag;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Audience {
    /// All subscribers read one topic.
    #[default]
    Everyone,
    /// Each subscriber reads a topic of its own, and [`Self::SHARED_TOPICS`] shared topics that get no messages.
    OneUser,
}

/// Which of each publisher's messages go to one topic. Requests are assigned round-robin, both to publishers and to
/// topics.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    /// For each publisher, the number of its first message to the topic, if it ever sends one.
    first: Vec<Option<u64>>,
    /// A publisher returns to a topic after this many messages.
    period: u64,
}

impl Audience {
    pub(crate) const SHARED_TOPICS: usize = 2;

    /// The number of topics that are published to.
    pub(crate) fn topics(self, subscribers: usize) -> usize {
        match self {
            Self::Everyone => 1,
            Self::OneUser => subscribers,
        }
    }
}

impl Share {
    pub(crate) fn new(topic: usize, topics: usize, publishers: usize) -> Self {
        let period = (1..topics).find(|requests| (requests * publishers).is_multiple_of(topics)).unwrap_or(topics);
        let first_request =
            |publisher| (0..period).find(|request| (publisher + request * publishers) % topics == topic);
        let first =
            (0..publishers).map(|publisher| first_request(publisher).map(|request| request as u64 + 1)).collect();
        Self { first, period: period as u64 }
    }

    /// Numbers a message among those that its publisher sent to this topic. Returns `None` if it is for another topic.
    #[inline]
    pub(crate) fn renumber(&self, tag: SequenceTag) -> Option<SequenceTag> {
        // If each publisher always uses the same topic, the numbers don't change. This shortcut saves a division for
        // each delivery.
        if self.period == 1 {
            return self.first.get(tag.publisher)?.map(|_| tag);
        }

        let first = (*self.first.get(tag.publisher)?)?;
        let since = tag.number.checked_sub(first)?;
        since.is_multiple_of(self.period).then_some(SequenceTag { number: since / self.period + 1, ..tag })
    }

    /// How many of each publisher's messages were for this topic.
    pub(crate) fn of(&self, published: &[u64]) -> Vec<u64> {
        let count = |first: Option<u64>, last: u64| Some(last.checked_sub(first?)? / self.period + 1);
        self.first.iter().zip(published).map(|(first, last)| count(*first, *last).unwrap_or(0)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_robin_messages_are_renumbered_per_topic_without_sequence_gaps() {
        for (topics, publishers) in [(1, 3), (4, 4), (6, 4), (7, 3), (2, 8)] {
            for topic in 0..topics {
                let share = Share::new(topic, topics, publishers);
                let (mut published, mut received) = (vec![0; publishers], vec![0; publishers]);
                for request in 0..100 {
                    let publisher = request % publishers;
                    published[publisher] += 1;
                    let expected = (request % topics == topic).then(|| {
                        received[publisher] += 1;
                        SequenceTag { publisher, number: received[publisher] }
                    });
                    assert_eq!(share.renumber(SequenceTag { publisher, number: published[publisher] }), expected);
                    assert_eq!(share.of(&published), received);
                }
            }
        }
    }
}
