//! Merges consecutive polls into one stream in a user's history, since a polling client opens up to two streams a
//! second.

use std::ops::Range;

use super::{Coverage, Event};

/// The range of stream ids that mark a record as a series of merged polls. Ordinary ids never get this high. A new
/// field would be a simpler marker, but would change the protocol between nodes.
pub(crate) const POLL_SERIES: Range<u64> = 1_000_000_000_000..10_000_000_000_000;

impl Event {
    /// Merges `earlier` into this event if both are of the same kind and in the same series of polls. Returns whether
    /// it did, in which case the caller drops `earlier`.
    pub(super) fn absorb_poll(&mut self, earlier: &Self) -> bool {
        let is_poll = self.stream().is_some_and(|stream| POLL_SERIES.contains(&stream));
        if !is_poll || self.stream() != earlier.stream() {
            return false;
        }

        match (self, earlier) {
            (Self::Ended { coverage, .. }, Self::Ended { coverage: earlier, .. })
                if coverage.reads == earlier.reads =>
            {
                coverage.include(earlier);
                true
            }
            // The earlier gap can be dropped, since `Coverage::holes_until` still shows that messages may be missing.
            (Self::Gap { .. }, Self::Gap { .. }) => true,
            _ => false,
        }
    }
}

impl Coverage {
    /// Whether `self` covers a series of polls that `poll` continues: `poll` reads the same topics, and starts at the
    /// position where the series stopped.
    pub(super) fn is_continued_by(&self, poll: &Self) -> bool {
        POLL_SERIES.contains(&self.stream) && self.reads == poll.reads && poll.after == Some(self.written)
    }

    fn include(&mut self, earlier: &Self) {
        // If the cursor has advanced since the earlier poll, other nodes served the client in between. They may have
        // reported gaps, so that range counts as possibly incomplete.
        let served_elsewhere = self.after.filter(|after| *after > earlier.written).unwrap_or_default();
        self.holes_until = self.holes_until.max(earlier.holes_until).max(served_elsewhere);
        self.skips |= earlier.skips;
        self.opened = earlier.opened;
        self.after = earlier.after;
    }
}
