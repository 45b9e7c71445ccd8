//! Lets the commit index travel with the next entry instead of in a request of its own.
//!
//! After each commit, openraft sends every follower an append without entries. While entries follow each other closely,
//! that doubles the requests, although the next entry carries the same index a moment later. So the leader briefly
//! holds such an append back, but only if the last one was followed by an entry that soon, and if no follower has
//! forwarded a write lately. Subscribers and reads on followers may then see a message up to 2 ms later.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// How long an append that carries only the commit index is delayed, in case a new entry can carry it instead. The
/// timer may add another millisecond.
const EMPTY_APPEND_DELAY_MAX: Duration = Duration::from_millis(1);

/// For this long after a follower has forwarded a write, commits are announced without delay, since the follower's
/// client is waiting. If a commit takes longer, the delay is negligible.
const PAUSE_AFTER_FORWARDED_WRITE: Duration = Duration::from_millis(100);

/// Briefly delays commit notifications, so that the next entry can carry them. The connections to all followers share
/// it.
#[derive(Clone, Debug, Default)]
pub(in crate::consensus) struct CommitPiggyback {
    paused_until: Arc<Mutex<Option<Instant>>>,
}

impl CommitPiggyback {
    /// Stops holding back commit notifications for a while. Call this when a follower forwards a write, because the
    /// follower answers its client only once it has learnt of the commit.
    pub(in crate::consensus) fn pause(&self) {
        *self.paused_until.lock() = Some(Instant::now() + PAUSE_AFTER_FORWARDED_WRITE);
    }

    fn is_paused(&self) -> bool {
        self.paused_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Filters the stream of appends to one follower. Under load, it drops an empty append if the next append follows
    /// within [`EMPTY_APPEND_DELAY_MAX`].
    pub(in crate::consensus) fn filter<T>(
        &self,
        appends: impl Stream<Item = T> + Unpin,
        is_empty: fn(&T) -> bool,
    ) -> impl Stream<Item = T> {
        stream::unfold((appends.fuse(), WriteLoad::Light), move |(mut appends, load)| async move {
            let began = Instant::now();
            let mut append = appends.next().await?;
            let is_busy =
                load == WriteLoad::Busy || load == WriteLoad::JustCommitted && began.elapsed() < EMPTY_APPEND_DELAY_MAX;

            if is_empty(&append)
                && load == WriteLoad::Busy
                && !self.is_paused()
                && let Ok(Some(next)) = timeout(EMPTY_APPEND_DELAY_MAX, appends.next()).await
            {
                append = next;
            }

            let load = match (is_empty(&append), is_busy) {
                (true, _) => WriteLoad::JustCommitted,
                (false, true) => WriteLoad::Busy,
                (false, false) => WriteLoad::Light,
            };
            Some((append, (appends, load)))
        })
    }
}

/// The load as estimated from the last appends, which predicts whether another entry will follow soon.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteLoad {
    Light,
    /// The last append had no entries, as when it only announces a commit. The time until the next entry decides
    /// whether the load is `Light` or `Busy`.
    JustCommitted,
    /// An entry followed the last commit within [`EMPTY_APPEND_DELAY_MAX`].
    Busy,
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    const ENTRY: &str = "entry";
    const COMMIT: &str = "commit";

    /// Feeds in appends at the given times, in milliseconds. Returns those that are sent, and when.
    async fn sent(piggyback: &CommitPiggyback, appends: &[(u64, &'static str)]) -> Vec<(u64, &'static str)> {
        let start = Instant::now();
        let appends = stream::iter(appends).then(|(ms, append)| async move {
            sleep_until(start + Duration::from_millis(*ms)).await;
            *append
        });
        let sent = piggyback.filter(Box::pin(appends), |append| *append == COMMIT);
        sent.map(|append| (u64::try_from(start.elapsed().as_millis()).expect("small"), append)).collect().await
    }

    const BURST: [(u64, &str); 8] =
        [(0, ENTRY), (2, COMMIT), (2, ENTRY), (4, COMMIT), (4, ENTRY), (6, COMMIT), (50, ENTRY), (52, COMMIT)];

    #[tokio::test(start_paused = true)]
    async fn during_a_burst_the_commit_index_is_sent_with_the_entries_and_soon_after_the_last_one() {
        let expected = [(0, ENTRY), (2, COMMIT), (2, ENTRY), (4, ENTRY), (7, COMMIT), (50, ENTRY), (52, COMMIT)];
        assert_eq!(sent(&CommitPiggyback::default(), &BURST).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn commits_of_occasional_entries_are_not_delayed() {
        let appends = [(0, COMMIT), (5, ENTRY), (6, COMMIT), (10, ENTRY), (11, COMMIT), (20, ENTRY)];
        assert_eq!(sent(&CommitPiggyback::default(), &appends).await, appends);
    }

    #[tokio::test(start_paused = true)]
    async fn commits_are_not_delayed_while_followers_forward_writes() {
        let piggyback = CommitPiggyback::default();
        piggyback.pause();
        assert_eq!(sent(&piggyback, &BURST).await, BURST);
        tokio::time::advance(PAUSE_AFTER_FORWARDED_WRITE).await;
        assert_ne!(sent(&piggyback, &BURST).await, BURST);
    }
}
