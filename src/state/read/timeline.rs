//! Turns a time into a position, so that a stream that starts at a time needn't visit idle topics.
//!
//! The timeline is not replicated, and never affects the result of a command. A restart rebuilds it from the last
//! message of each topic.

use crate::domain::{Position, Timestamp};

/// The samples are thinned out when there are this many. Fewer than 400 remain, even if they span all positions.
const SAMPLES_MAX: usize = 512;

/// Limits the precision lost by dropping samples: the position found for a time may be too low by one message for every this
/// many newer messages.
const NEWER_MESSAGES_PER_MESSAGE_OF_ERROR: u64 = 4;

/// Maps times to message positions, using samples that are sorted by position and become sparser with age.
#[derive(Debug, Default)]
pub(in crate::state) struct Timeline {
    samples: Vec<Sample>,
}

/// The messages up to `position` were published at `time` or before.
#[derive(Clone, Copy, Debug)]
struct Sample {
    time: Timestamp,
    position: Position,
    /// The number of messages up to `position`.
    messages: u64,
}

impl Timeline {
    /// Records that the `messages` up to a position were published by this time. Positions may come in any order.
    pub(in crate::state) fn add(&mut self, time: Timestamp, position: Position, messages: u64) {
        if let Err(index) = self.samples.binary_search_by_key(&position, |sample| sample.position) {
            self.samples.insert(index, Sample { time, position, messages });
        }
        if self.samples.len() >= SAMPLES_MAX {
            self.thin_out_samples();
        }
    }

    /// Returns a position up to which all messages were published before `time`. It may not be the highest such
    /// position.
    pub(super) fn last_before(&self, time: Timestamp) -> Position {
        self.samples.iter().rfind(|sample| sample.time < time).map_or(Position::ZERO, |sample| sample.position)
    }

    /// Drops each sample whose neighbours are close to each other, compared with their distance from the newest one.
    fn thin_out_samples(&mut self) {
        let Some(&newest) = self.samples.last() else { return };
        let mut kept: Vec<Sample> = Vec::with_capacity(SAMPLES_MAX);
        for (sample, next) in self.samples.iter().zip(self.samples.iter().skip(1)) {
            let error = next.messages.saturating_sub(kept.last().map_or(0, |previous| previous.messages));
            let later_messages = newest.messages.saturating_sub(next.messages);
            if error > later_messages / NEWER_MESSAGES_PER_MESSAGE_OF_ERROR {
                kept.push(*sample);
            }
        }

        kept.push(newest);
        self.samples = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_by_time_never_skips_a_message_and_returns_at_most_a_quarter_more_than_needed() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut in_order = Vec::new();
        let mut newest = 0;
        for millis in 0..10_000 {
            newest += if rng.u8(..) == 0 { 100_000 } else { 1 };
            in_order.push((millis, newest));
        }
        let mut shuffled = in_order.clone();
        rng.shuffle(&mut shuffled);

        for entries in [in_order, shuffled] {
            let mut timeline = Timeline::default();
            for &(millis, position) in &entries {
                timeline.add(Timestamp::from_millis(millis), Position::new(position), position);
                assert!(timeline.samples.len() < SAMPLES_MAX);
            }
            for (millis, exact) in entries {
                let found = timeline.last_before(Timestamp::from_millis(millis + 1)).get();
                assert!(found <= exact && exact - found <= (newest - exact) / 4, "{found} for {exact} of {newest}");
            }
        }
    }
}
