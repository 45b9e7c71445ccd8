//! Stream tickets.

use tokio::time::{Instant, timeout};

use super::Node;
use super::housekeeping::replicate_configured_limits;
use super::stream::LEADER_TIMEOUT;
use super::write::WriteError;
use crate::domain::{TicketId, Timestamp};
use crate::state::{Command, Ticket};

impl Node {
    /// Creates a ticket, which is valid on every node that has applied this write.
    ///
    /// # Errors
    /// The write is refused if there are too many tickets, or if the token has been revoked meanwhile. See
    /// [`WriteError`] for other errors.
    pub(crate) async fn create_ticket(
        &self,
        id: TicketId,
        ticket: Ticket,
        expires_at: Timestamp,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        // A new leader may not have replicated `--max-tickets` yet, against which this write is checked.
        replicate_configured_limits(self.writer()).await;

        // Convert the ticket's times to cluster time, which may differ from this machine's clock.
        let ticket = Ticket { identity: self.with_issue_time_in_cluster_time(&ticket.identity), ..ticket };
        let expires_at = self.inner.consensus.clock().to_log_time(expires_at);
        self.write(&Command::CreateTicket { id, ticket, expires_at }, deadline).await.map(|_| ())
    }

    /// Looks up a ticket and its expiry time. Returns `Some(None)` if there is no such ticket, and `None` if that can't
    /// be determined now. A ticket that this node doesn't know may have been created elsewhere a moment ago, so the
    /// node first catches up with the leader.
    pub(crate) async fn ticket(&self, id: TicketId) -> Option<Option<(Ticket, Timestamp)>> {
        let look_up = || {
            let consensus = &self.inner.consensus;
            let found = consensus.replica().read(|machine| machine.ticket(id).map(|(ticket, at)| (ticket.clone(), at)));
            found.map(|(ticket, expires_at)| (ticket, consensus.clock().to_wall_time(expires_at)))
        };
        if let Some(found) = look_up() {
            return Some(Some(found));
        }

        let committed = self.writer().fetch_commit_progress().await?;
        timeout(LEADER_TIMEOUT, self.writer().wait_until_applied(committed.index)).await.ok()?;
        Some(look_up())
    }
}
