//! The recent records of all users of a node, within a fixed amount of memory.
//!
//! When the history is full, it drops the oldest records of any user. A per-user limit keeps one user from filling it.

use std::collections::BTreeMap;

use super::{Coverage, Event, Horizon, Record};
use crate::domain::{Timestamp, UserId};

/// The memory limit per user, which is enough to record the start and end of about a hundred streams.
pub(super) const USER_BYTES_MAX: usize = 32 * 1024;

/// The estimated memory of a user's entries in the two B-trees, whose nodes may be half empty.
const USER_OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub(crate) struct UserHistory {
    users: BTreeMap<UserId, User>,
    /// The users, keyed by the serial number of their oldest record.
    by_age: BTreeMap<u64, UserId>,
    /// How many records were ever added.
    added: u64,
    bytes: usize,
    bytes_max: usize,
    /// How far back the history is complete for a user with no records.
    horizon: Horizon,
}

#[derive(Debug)]
struct User {
    /// The user's records with their serial numbers, oldest first. The vector is kept without spare capacity.
    records: Vec<(u64, Record)>,
    bytes: usize,
    horizon: Horizon,
}

impl UserHistory {
    /// Creates an empty history. A `bytes_max` of 0 disables it.
    pub(crate) fn new(bytes_max: usize, now: Timestamp) -> Self {
        let horizon = Horizon::new(bytes_max > 0, now);
        Self { users: BTreeMap::new(), by_age: BTreeMap::new(), added: 0, bytes: 0, bytes_max, horizon }
    }

    pub(crate) fn add(&mut self, id: &UserId, record: Record) {
        if self.horizon == Horizon::Off {
            return;
        }

        let mut user = self.remove(id).unwrap_or_else(|| User::new(id, self.horizon));
        self.added += 1;
        user.push(self.added, record);
        while user.bytes > USER_BYTES_MAX && user.records.len() > 1 {
            user.drop_oldest();
        }
        self.insert(id.clone(), user);

        // Drop the oldest records of all users until the history fits its limit.
        while self.bytes > self.bytes_max
            && let Some((_, id)) = self.by_age.pop_first()
            && let Some(mut user) = self.remove(&id)
        {
            user.drop_oldest();
            self.insert(id, user);
        }
    }

    /// Returns a user's records, oldest first, and how far back they are complete.
    pub(crate) fn of(&self, id: &UserId) -> (Vec<Record>, Horizon) {
        let Some(user) = self.users.get(id) else { return (Vec::new(), self.horizon) };
        (user.records.iter().map(|(_, record)| record.clone()).collect(), user.horizon)
    }

    /// If `poll` resumes where the user's earlier polls ended, returns the stream id under which those polls are
    /// recorded.
    pub(crate) fn series_before(&self, id: &UserId, poll: &Coverage) -> Option<u64> {
        let is_continued =
            |event: &&Event| matches!(event, Event::Ended { coverage, .. } if coverage.is_continued_by(poll));
        self.users.get(id)?.records.iter().map(|(_, record)| &record.event).rfind(is_continued)?.stream()
    }

    /// Stores a user's history. An empty history is dropped instead, and `self.horizon` advances to show that records
    /// up to that user's horizon may be missing.
    fn insert(&mut self, id: UserId, mut user: User) {
        let Some((oldest, _)) = user.records.first() else {
            self.horizon = self.horizon.after_dropping(user.horizon.time().unwrap_or_default());
            return;
        };

        self.by_age.insert(*oldest, id.clone());
        self.bytes += user.bytes;
        user.records.shrink_to_fit();
        self.users.insert(id, user);
    }

    fn remove(&mut self, id: &UserId) -> Option<User> {
        let user = self.users.remove(id)?;
        self.by_age.remove(&user.records.first()?.0);
        self.bytes -= user.bytes;
        Some(user)
    }
}

impl User {
    fn new(id: &UserId, horizon: Horizon) -> Self {
        Self { records: Vec::new(), bytes: USER_OVERHEAD_BYTES + id.as_str().len(), horizon }
    }

    /// Appends a record. To save space, a refused request is merged with an equal earlier one, and a poll with the poll
    /// that it continues.
    fn push(&mut self, number: u64, mut record: Record) {
        if let Event::Refused { refusal, count, first } = &mut record.event {
            let is_equal = |old: &Record| matches!(&old.event, Event::Refused { refusal: old, .. } if old == refusal);
            if let Some(index) = self.records.iter().rposition(|(_, old)| is_equal(old))
                && let Event::Refused { count: earlier_count, first: earlier_first, .. } = self.take(index).event
            {
                *count = earlier_count.saturating_add(*count);
                *first = earlier_first;
            }
        } else {
            for (index, (_, old)) in self.records.iter().enumerate().rev() {
                let is_merged = record.event.absorb_poll(&old.event);
                if is_merged {
                    self.take(index);
                    break;
                }
            }
        }

        self.bytes += size_of::<u64>() + record.bytes();
        self.records.reserve_exact(1);
        self.records.push((number, record));
    }

    fn drop_oldest(&mut self) {
        let oldest = self.take(0);
        self.horizon = self.horizon.after_dropping(oldest.time);
    }

    fn take(&mut self, index: usize) -> Record {
        let (_, record) = self.records.remove(index);
        self.bytes -= size_of::<u64>() + record.bytes();
        record
    }
}
