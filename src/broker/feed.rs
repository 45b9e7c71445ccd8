//! What a subscription gets of its topics. Subscriptions share a log only if they have the same feed.

use super::Encoding;
use crate::state::Event;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Feed {
    pub(crate) encoding: Encoding,
    /// Whether a topic that loses its last message is reported like a deleted one, as readers of the latest values need.
    pub(crate) reports_emptied_topics: bool,
}

impl Feed {
    /// All feeds, in the order of their numbers. Those with the same encoding are adjacent, so that the producer encodes
    /// an event once for both.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let both = |encoding| [false, true].map(|reports_emptied_topics| Self { encoding, reports_emptied_topics });
        Encoding::ALL.into_iter().flat_map(both)
    }

    pub(super) fn number(self) -> usize {
        2 * self.encoding as usize + usize::from(self.reports_emptied_topics)
    }

    pub(super) fn includes(self, event: &Event) -> bool {
        self.reports_emptied_topics || !matches!(event, Event::TopicEmptied { .. })
    }
}

impl From<Encoding> for Feed {
    fn from(encoding: Encoding) -> Self {
        Self { encoding, reports_emptied_topics: false }
    }
}
