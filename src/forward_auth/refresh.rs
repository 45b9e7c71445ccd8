//! Asks the application again before a request is rejected, since the user may just have been given the permission.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::lookup::{Attempt, Lookup};
use super::{ForwardAuth, Identity, PENDING_MAX, Session, Unavailable};

/// The shortest time between two refreshes of one session.
const INTERVAL: Duration = Duration::from_secs(1);

/// Limit on the requests that wait for one refresh.
const WAITING_MAX: usize = 64;

/// The latest refresh of a session. It is kept until the next one may begin.
#[derive(Debug)]
pub(super) struct Refresh {
    lookup: Lookup,
    /// The call begins no earlier than this.
    due: Instant,
    waiting: usize,
}

impl ForwardAuth {
    /// Identifies a session by a call that begins after its request has arrived. A call that began earlier won't do, since the
    /// application may have granted the permission in between.
    pub(crate) async fn refresh(self: &Arc<Self>, session: &Session) -> Identity {
        match self.join_refresh(session) {
            Some((lookup, own_attempt)) => self.wait_for(session, &lookup, own_attempt).await,
            None => Identity::without_call(Err(Unavailable::Overloaded)),
        }
    }

    /// Joins the session's next refresh, or schedules one. Returns the lookup to wait for, with an `Attempt` if this
    /// request scheduled it. Returns `None` if too many requests or refreshes are waiting.
    fn join_refresh(self: &Arc<Self>, session: &Session) -> Option<(Lookup, Option<Attempt>)> {
        let mut state = self.state.lock();
        let is_full = state.refreshes.len() >= PENDING_MAX;
        let due = match state.refreshes.get_mut(&session.key) {
            Some(refresh) if refresh.due >= session.arrived => {
                refresh.waiting += 1;
                if refresh.waiting > WAITING_MAX {
                    return None;
                }
                return Some((refresh.lookup.clone(), None));
            }
            Some(previous) => Instant::now().max(previous.due + INTERVAL),
            None if is_full => return None,
            None => Instant::now(),
        };

        let lookup = Lookup::default();
        state.refreshes.insert(session.key, Refresh { lookup: lookup.clone(), due, waiting: 1 });
        self.call_thread.spawn(Arc::clone(self).run_refresh(session.clone(), lookup.clone(), due));
        Some((lookup, Some(Attempt::Refresh)))
    }

    async fn run_refresh(self: Arc<Self>, session: Session, lookup: Lookup, due: Instant) {
        let key = session.key;
        // A refresh is for a request that is about to be rejected, and clients don't retry rejected requests.
        let will_retry = false;
        sleep_until(due).await;
        Arc::clone(&self).look_up(session, lookup, Attempt::Refresh, will_retry).await;

        sleep_until(due + INTERVAL).await;
        let mut state = self.state.lock();
        if state.refreshes.get(&key).is_some_and(|latest| latest.due == due) {
            state.refreshes.remove(&key);
        }
    }
}
