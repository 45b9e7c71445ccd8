//! Tickets, and revocations of tokens and tickets.

use serde::{Deserialize, Serialize};

use super::log::{Outcome, Refusal, Reply};
use super::persist::expiring_map::{ExpiringMap, Item};
use super::{Machine, Quotas};
use crate::domain::{MemberData, Pattern, RevocationTarget, TicketId, Timestamp, TokenIdentity};

/// The default limit on tickets in the cluster. Each ticket takes a few kilobytes at most.
pub(crate) const TICKETS_MAX: u64 = 50_000;

/// The default limit on revocations in force. A revocation is never evicted, because that would restore access.
pub(crate) const REVOCATIONS_MAX: u64 = 10_000;

/// Temporary read access, for clients that can't send a token. It is revoked together with the token that created it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// The identity of the token that created this ticket.
    pub(crate) identity: TokenIdentity,
    pub(crate) subscribe: Vec<Pattern>,
    pub(crate) presence: Vec<Pattern>,
    /// Presence data, shown to other users in the member lists of topics.
    pub(crate) data: Option<MemberData>,
}

impl Ticket {
    /// The subject and the id of the ticket's token. The ticket counts towards the quota of the first of these that is
    /// present.
    fn subject_and_token_id(&self) -> [Option<&str>; 2] {
        [self.identity.subject.as_deref(), self.identity.token.as_deref()]
    }
}

/// When a revocation was applied, in cluster time. Revoking a subject doesn't affect its tokens that are issued later.
pub(super) type RevokedAt = Timestamp;

pub(super) type TicketItem = Item<TicketId, Ticket>;
pub(super) type RevocationItem = Item<RevocationTarget, RevokedAt>;

/// A revocation of a token or a subject that is in force.
#[derive(Clone, Debug)]
pub(crate) struct Revocation {
    pub(crate) target: RevocationTarget,
    pub(crate) revoked_at: Timestamp,
    pub(crate) expires_at: Timestamp,
}

impl From<&RevocationItem> for Revocation {
    fn from(Item { key, value, expires_at }: &RevocationItem) -> Self {
        Self { target: key.clone(), revoked_at: *value, expires_at: *expires_at }
    }
}

#[derive(Debug)]
pub(super) struct Access {
    pub(super) tickets: ExpiringMap<TicketId, Ticket>,
    pub(super) revocations: ExpiringMap<RevocationTarget, RevokedAt>,
    /// Increases with each applied revocation, so that callers can tell when to check access again. It is not
    /// replicated.
    revocations_applied: u64,
}

impl Access {
    pub(super) fn starting_at(next_ticket: u64, next_revocation: u64) -> Self {
        let tickets = ExpiringMap::starting_at(next_ticket, Ticket::subject_and_token_id);
        let revocations = ExpiringMap::starting_at(next_revocation, |_| [None; 2]);
        Self { tickets, revocations, revocations_applied: 0 }
    }

    /// Completes a restore by counting the loaded revocations as applied, because a count of zero means that nothing is
    /// revoked.
    pub(super) fn finish_restore(mut self) -> Self {
        self.revocations_applied = self.revocations.len();
        self
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        self.tickets.expire(now);
        self.revocations.expire(now);
    }

    pub(super) fn next_expiry_time(&self) -> Option<Timestamp> {
        self.tickets.next_expiry_time().into_iter().chain(self.revocations.next_expiry_time()).min()
    }

    /// The number of key-value records that the next checkpoint will write or delete.
    pub(super) fn changed_rows(&self) -> usize {
        self.tickets.rows.changed_rows() + self.revocations.rows.changed_rows()
    }

    fn is_revoked(&self, identity: &TokenIdentity) -> bool {
        let TokenIdentity { subject, token, issued_at, ticket } = identity;
        if let Some(ticket) = ticket {
            // Revoking a token or subject deletes its tickets, so a ticket that still exists has not been revoked.
            return self.tickets.get(ticket).is_none();
        }

        let by_token =
            token.clone().is_some_and(|token| self.revocations.get(&RevocationTarget::Token(token)).is_some());
        let by_subject = subject.clone().and_then(|subject| self.revocations.get(&RevocationTarget::Subject(subject)));
        // A token without an issue time (`iat`) counts as revoked, because it may be older than the revocation.
        by_token || by_subject.is_some_and(|revoked| issued_at.is_none_or(|issued_at| issued_at <= revoked.value))
    }
}

impl Machine {
    pub(super) fn create_ticket(
        &mut self,
        key: TicketId,
        ticket: Ticket,
        expires_at: Timestamp,
        quotas: Quotas,
    ) -> Outcome {
        // The token may have been revoked since the command was proposed.
        if self.access.is_revoked(&ticket.identity) {
            return Err(Refusal::Revoked);
        }

        let is_new = self.access.tickets.get(&key).is_none();
        let is_full = is_new && self.access.tickets.len() >= self.limits.tickets;
        let evicted = if is_full && self.evicts_fairly() {
            self.access.tickets.eviction_victim_for(&ticket).copied()
        } else {
            None
        };
        if is_full && evicted.is_none() {
            return Err(Refusal::TicketsFull);
        }
        if is_new && self.access.tickets.count_for_owner(&ticket) >= quotas.subject_tickets {
            return Err(Refusal::SubjectTicketsFull);
        }

        if let Some(evicted) = evicted {
            self.access.tickets.remove(&evicted);
        }
        self.access.tickets.insert(Item { key, value: ticket, expires_at });
        Ok(Reply::TicketCreated)
    }

    pub(super) fn revoke(&mut self, key: RevocationTarget, until: Timestamp) -> Outcome {
        let known = self.access.revocations.get(&key).map(|known| known.expires_at);

        // A revoked ticket is simply deleted, so it needs no revocation record.
        let needs_record = !matches!(key, RevocationTarget::Ticket(_));
        if needs_record && known.is_none() && self.access.revocations.len() >= self.limits.revocations {
            return Err(Refusal::RevocationsFull);
        }

        match &key {
            RevocationTarget::Ticket(ticket) => self.access.tickets.remove(ticket),
            RevocationTarget::Token(id) => {
                self.access.tickets.remove_named(id, |ticket| ticket.identity.token.as_ref() == Some(id));
            }
            RevocationTarget::Subject(subject) => {
                self.access.tickets.remove_named(subject, |ticket| ticket.identity.subject.as_ref() == Some(subject));
            }
        }

        if needs_record {
            let expires_at = known.map_or(until, |known| known.max(until));
            self.access.revocations.insert(Item { key, value: self.time, expires_at });
        }
        self.access.revocations_applied += 1;
        Ok(Reply::Revoked)
    }

    /// A ticket and its expiry.
    pub(crate) fn ticket(&self, id: TicketId) -> Option<(&Ticket, Timestamp)> {
        self.access.tickets.get(&id).map(|item| (&item.value, item.expires_at))
    }

    /// Whether a token or ticket that was accepted earlier has been revoked.
    pub(crate) fn is_revoked(&self, identity: &TokenIdentity) -> bool {
        self.access.is_revoked(identity)
    }

    pub(crate) fn revocation(&self, target: &RevocationTarget) -> Option<Revocation> {
        self.access.revocations.get(target).map(Revocation::from)
    }

    /// All revocations in force, oldest first.
    pub(crate) fn all_revocations(&self) -> Vec<Revocation> {
        self.access.revocations.rows.values().map(Revocation::from).collect()
    }

    /// Increases with each revocation that is applied. Zero means that nothing is revoked.
    pub(crate) fn revocations(&self) -> u64 {
        self.access.revocations_applied
    }
}
