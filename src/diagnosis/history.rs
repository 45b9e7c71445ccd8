//! The recent records of all users of a node, within a fixed amount of memory.
//!
//! A user who needs more room loses their own oldest records. Only to give someone their first few, a full history forgets
//! the user to whom nothing has happened for the longest time.

use std::collections::BTreeMap;

use super::{Event, Horizon, Record};
use crate::domain::{Timestamp, UserId};

/// The starts and ends of about a hundred streams.
pub(super) const USER_BYTES_MAX: usize = 32 * 1024;

/// What a user may take from a history that is full.
pub(super) const USER_BYTES_GUARANTEED: usize = 2 * 1024;

/// A user's entries in both maps, whose nodes may be half empty.
const USER_OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub(crate) struct UserHistory {
    users: BTreeMap<UserId, User>,
    /// By [`User::newest`].
    by_activity: BTreeMap<u64, UserId>,
    /// How many records were ever added.
    added: u64,
    bytes: usize,
    bytes_max: usize,
    /// That of users without records.
    horizon: Horizon,
}

#[derive(Debug)]
struct User {
    /// Oldest first, without spare capacity.
    records: Vec<Record>,
    /// The number of their newest record among all that were added.
    newest: u64,
    bytes: usize,
    horizon: Horizon,
}

impl UserHistory {
    /// With 0 bytes it keeps nothing.
    pub(crate) fn new(bytes_max: usize, now: Timestamp) -> Self {
        let horizon = if bytes_max == 0 { Horizon::Off } else { Horizon::Started(now) };
        Self { users: BTreeMap::new(), by_activity: BTreeMap::new(), added: 0, bytes: 0, bytes_max, horizon }
    }

    pub(crate) fn add(&mut self, id: &UserId, record: Record) {
        if self.horizon == Horizon::Off {
            return;
        }
        let mut user = self.remove(id).unwrap_or_else(|| User::new(id, self.horizon));
        user.push(record);
        user.shrink_to((self.bytes_max - self.bytes).clamp(USER_BYTES_GUARANTEED, USER_BYTES_MAX));
        self.added += 1;
        user.newest = self.added;
        self.bytes += user.bytes;
        self.by_activity.insert(user.newest, id.clone());
        self.users.insert(id.clone(), user);
        while self.bytes > self.bytes_max
            && let Some((_, idlest)) = self.by_activity.pop_first()
        {
            if let Some(last) = self.remove(&idlest).and_then(|mut user| user.records.pop()) {
                self.horizon = without(self.horizon, &last);
            }
        }
    }

    /// A user's records, oldest first.
    pub(crate) fn of(&self, id: &UserId) -> (Vec<Record>, Horizon) {
        self.users.get(id).map_or((Vec::new(), self.horizon), |user| (user.records.clone(), user.horizon))
    }

    fn remove(&mut self, id: &UserId) -> Option<User> {
        let user = self.users.remove(id)?;
        self.by_activity.remove(&user.newest);
        self.bytes -= user.bytes;
        Some(user)
    }
}

impl User {
    fn new(id: &UserId, horizon: Horizon) -> Self {
        Self { records: Vec::new(), newest: 0, bytes: USER_OVERHEAD_BYTES + id.as_str().len(), horizon }
    }

    /// A refusal takes the place of an equal one.
    fn push(&mut self, mut record: Record) {
        if let Event::Refused { refusal, count, first } = &mut record.event {
            let is_equal = |old: &Record| matches!(&old.event, Event::Refused { refusal: old, .. } if old == refusal);
            if let Some(index) = self.records.iter().rposition(is_equal)
                && let Event::Refused { count: before, first: since, .. } = self.take(index).event
            {
                (*count, *first) = (before.saturating_add(*count), since);
            }
        }
        self.bytes += record.bytes();
        self.records.reserve_exact(1);
        self.records.push(record);
    }

    /// Keeps the newest record, whatever its size.
    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.records.len() > 1 {
            let oldest = self.take(0);
            self.horizon = without(self.horizon, &oldest);
        }
        self.records.shrink_to_fit();
    }

    fn take(&mut self, index: usize) -> Record {
        let record = self.records.remove(index);
        self.bytes -= record.bytes();
        record
    }
}

/// The horizon once a record is dropped. It never moves back, even if the clock does.
fn without(horizon: Horizon, dropped: &Record) -> Horizon {
    Horizon::Dropped(dropped.time.max(horizon.time().unwrap_or_default()))
}
