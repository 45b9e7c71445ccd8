//! Tickets, which allow reading for a short time, and revocations.

use tokio::time::{Instant, timeout};

use super::stream::LEADER_TIMEOUT;
use super::{Node, WriteError};
use crate::domain::{Bearer, ClockOffset, Revoked, TicketId, Timestamp};
use crate::state::{Command, Ticket};

impl Node {
    /// Creates a ticket, which is valid on every node that has applied this.
    ///
    /// # Errors
    /// Refused if there are too many, or if its bearer has been revoked in the meantime; see [`WriteError`] for the rest.
    pub async fn create_ticket(
        &self,
        id: TicketId,
        ticket: Ticket,
        expires_at: Timestamp,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        let ticket = Ticket { bearer: self.dated_by_log(&ticket.bearer), ..ticket };
        let expires_at = self.inner.consensus.clock().to_log_time(expires_at);
        // Repeating it has no effect.
        self.write(&Command::CreateTicket { id, ticket, expires_at }, true, deadline).await.map(|_| ())
    }

    /// Revokes tokens until the given time. A node that has applied this sends nothing more to their bearers. This one has
    /// when the call returns.
    ///
    /// # Errors
    /// Refused if there are too many; see [`WriteError`] for the rest.
    pub async fn revoke(&self, revoked: Revoked, until: Timestamp, deadline: Instant) -> Result<(), WriteError> {
        // Repeated for a subject, it would also revoke the tokens issued between the two.
        let repeatable = !matches!(revoked, Revoked::Subject(_));
        let until = self.inner.consensus.clock().to_log_time(until);
        self.write(&Command::Revoke { whom: revoked, until }, repeatable, deadline).await.map(|_| ())
    }

    /// A ticket, and when it expires. `Some(None)` if there is none, `None` if that can't be determined now. A ticket that
    /// this node doesn't know may have been created elsewhere a moment ago, so it first catches up with the leader.
    pub async fn ticket(&self, id: TicketId) -> Option<Option<(Ticket, Timestamp)>> {
        let peek = || {
            let consensus = &self.inner.consensus;
            let found = consensus.replica().read(|machine| machine.ticket(id).map(|(ticket, at)| (ticket.clone(), at)));
            found.map(|(ticket, expires_at)| (ticket, consensus.clock().to_wall_time(expires_at)))
        };
        if let Some(found) = peek() {
            return Some(Some(found));
        }
        let committed = self.committed().await?;
        timeout(LEADER_TIMEOUT, self.applied(committed.index)).await.ok()?;
        Some(peek())
    }

    /// Whether the token or ticket of a bearer has been revoked.
    #[must_use]
    pub fn is_revoked(&self, bearer: &Bearer) -> bool {
        let replica = self.inner.consensus.replica();
        // Usually there are no revocations, and then this takes no lock that apply holds.
        if bearer.ticket.is_none() && *replica.revocations().borrow() == 0 {
            return false;
        }
        let bearer = self.dated_by_log(bearer);
        replica.read(|machine| machine.is_revoked(&bearer))
    }

    /// While the time of the log is ahead, revocations are dated ahead too, and would lock out users who sign in after them. So a
    /// token that was issued after the last revocation gets the present time of the log.
    fn dated_by_log(&self, bearer: &Bearer) -> Bearer {
        let (consensus, now) = (&self.inner.consensus, Timestamp::now());
        let last_revocation = now.minus(consensus.replica().last_revocation().elapsed());
        // A token from the future means that this machine's clock is behind, not that the log is ahead.
        let since_then = last_revocation..=now.plus(ClockOffset::TOLERANCE);
        let is_newer = bearer.issued_at.is_some_and(|issued_at| since_then.contains(&issued_at));
        let issued_at =
            if is_newer && consensus.clock().is_ahead() { Some(consensus.clock().now()) } else { bearer.issued_at };
        Bearer { issued_at, ..bearer.clone() }
    }
}
