//! The limits of members, tickets, revocations and the hub's subscriptions.
//!
//! The header of an entry, which has the leader's [other limits](super::Quotas), has no room for them. So they are a part of the
//! state, and the leader sets them when its settings differ. Before their format they have their defaults, as in older releases.

use serde::{Deserialize, Serialize};

use super::log::{Outcome, Reply};
use super::{FormatVersion, MEMBERS_MAX, Machine, REVOCATIONS_MAX, TICKETS_MAX};

/// How many of each there may be, or [are](Machine::usage). Lowering a limit removes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    pub(crate) members: u64,
    pub(crate) tickets: u64,
    pub(crate) revocations: u64,
    pub(crate) subscriptions: u64,
}

impl Default for Limits {
    /// These never change: a checkpoint leaves them out.
    fn default() -> Self {
        Self { members: MEMBERS_MAX as u64, tickets: TICKETS_MAX, revocations: REVOCATIONS_MAX, subscriptions: 100_000 }
    }
}

impl Limits {
    pub(crate) fn by_name(self) -> [(&'static str, u64); 4] {
        let Self { members, tickets, revocations, subscriptions } = self;
        [("members", members), ("tickets", tickets), ("revocations", revocations), ("subscriptions", subscriptions)]
    }
}

impl Machine {
    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    /// What counts towards each limit.
    pub(crate) fn usage(&self) -> Limits {
        let subscriptions = self.presence.subscription_count() as u64;
        Limits {
            // In older formats subscriptions take places of members, too.
            members: self.member_count() as u64 - if self.shares_places() { subscriptions } else { 0 },
            tickets: self.access.tickets.len(),
            revocations: self.access.revocations.len(),
            subscriptions,
        }
    }

    /// Whether a limit is reached at which somebody could give way, once the format for that has begun.
    pub(crate) fn needs_to_share_places(&self) -> bool {
        let (usage, limits) = (self.usage(), self.limits);
        !self.shares_places()
            && (usage.members >= limits.members
                || usage.tickets >= limits.tickets
                || usage.subscriptions >= limits.subscriptions)
    }

    /// Whether, at a limit, [whoever holds the most](super::holders) gives way to a newcomer.
    pub(super) fn shares_places(&self) -> bool {
        self.format >= FormatVersion::LIMITS
    }

    pub(super) fn set_limits(&mut self, limits: Limits) -> Outcome {
        self.limits = limits;
        // Users who were left out may have a place now.
        self.presence.count_reset_of_all();
        Ok(Reply::Done)
    }
}
