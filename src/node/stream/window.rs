//! The topics that a stream holds in memory while it catches up, and the node's budget for them.
//!
//! To send history in order, a stream needs the next message of each topic. Its *window* holds only the topics whose
//! messages come first. After sending those messages, the stream surveys the topics again. A survey takes as long for a
//! small window as for a large one, so windows grow with what the client has read: the third window can hold a million
//! topics. For more than [`BASE_TOPICS`] topics, a stream must queue for a share of the budget.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::sleep;

use crate::domain::Position;
use crate::node::{Node, Payer};
use crate::state::{MessageRef, Search, Unread};

/// How many topics a window may hold without a share of the budget. They take 64 KiB, like a page of history.
pub(super) const BASE_TOPICS: usize = 4 * 1024;

/// How many topics the large windows of one user may hold together. They take 16 MiB.
const USER_TOPICS: usize = 1024 * 1024;

/// How many topics all large windows of a node may hold together. They take 64 MiB.
const NODE_TOPICS: usize = 4 * USER_TOPICS;

/// A window may hold this many topics for each message that was read from the previous window.
const GROWTH_FACTOR: usize = 16;

/// How long a stream keeps its share while others wait. That is several times as long as a survey of a million topics.
const TIME_SLICE: Duration = Duration::from_secs(5);

/// How often a window whose time slice is over checks whether other streams are waiting.
const CONTENTION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The topics whose messages a stream sends next. A separate task shrinks the window after its time slice, since the
/// stream may be stuck in a write.
#[derive(Debug, Default)]
pub(super) struct Window(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    unread: Unread,
    share: Option<Share>,
    /// How many messages were taken from the window.
    located: usize,
}

/// A share of the budget, which permits a window to hold `topics` topics.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) topics: usize,
    permits: Vec<(Arc<Pool>, OwnedSemaphorePermit)>,
}

#[derive(Debug)]
pub(in crate::node) struct WindowBudget {
    node: Arc<Pool>,
    users: Mutex<HashMap<u64, Weak<Pool>>>,
}

#[derive(Debug)]
struct Pool {
    topics: Arc<Semaphore>,
    /// Each waiting stream holds a clone, so the reference count shows whether any stream is waiting.
    waiting: Arc<()>,
}

impl Window {
    pub(super) fn new(node: &Node, unread: Unread, share: Option<Share>) -> Self {
        let has_share = share.is_some();
        let contents = Arc::new(Mutex::new(Contents { unread, share, located: 0 }));
        if has_share {
            node.inner.tasks.spawn("window timeout", release_when_contended(Arc::downgrade(&contents)));
        }
        Self(contents)
    }

    /// See [`Unread::locate`].
    pub(super) fn locate(&self, node: &Node, up_to: Position) -> VecDeque<MessageRef> {
        let mut contents = self.0.lock();
        let located = node.inner.consensus.replica().read(|machine| contents.unread.locate(machine, up_to));
        contents.located += located.len();
        located
    }

    /// See [`Unread::first`].
    pub(super) fn first(&self) -> Option<Position> {
        self.0.lock().unread.first()
    }

    /// Returns the position after which the next window begins and how many topics it may hold, or `None` if this
    /// window left out no messages.
    pub(super) fn into_next(self) -> Option<(Position, usize)> {
        let contents = self.0.lock();
        let rest = contents.unread.left_out()?;
        let topics = rest.topics.min(GROWTH_FACTOR * contents.located).min(USER_TOPICS);
        Some((rest.after, topics))
    }
}

/// Shrinks a window and releases its share once its time slice is over and other streams are waiting.
async fn release_when_contended(window: Weak<Mutex<Contents>>) {
    sleep(TIME_SLICE).await;
    while let Some(window) = window.upgrade() {
        {
            let mut contents = window.lock();
            if let Some(_share) = contents.share.take_if(|share| share.is_contended()) {
                return contents.unread.keep_first(BASE_TOPICS);
            }
        }
        drop(window);
        sleep(CONTENTION_CHECK_INTERVAL).await;
    }
}

impl Node {
    /// Queues for a share, until the result is dropped. The client first pays for the work of its survey, so that it doesn't hold
    /// the share while it is [paced](Self::pace).
    pub(super) fn request_share(&self, payer: Payer, topics: usize, work: usize) -> oneshot::Receiver<Share> {
        let (mut sender, receiver) = oneshot::channel();
        let node = self.clone();
        let share = async move {
            for _ in 0..work.div_ceil(Search::STEP_NAMES) {
                node.pace(payer, Search::STEP_NAMES).await;
            }
            node.inner.windows.share(payer, topics).await
        };

        self.inner.tasks.spawn("window request", async move {
            tokio::select! {
                share = share => drop(sender.send(share)),
                () = sender.closed() => {}
            }
        });
        receiver
    }
}

impl WindowBudget {
    /// Acquires a share from the user's pool and then from the node's, so that only a few of one user's streams are in
    /// the node's queue.
    async fn share(&self, payer: Payer, topics: usize) -> Share {
        let count = u32::try_from(topics).expect("no more than a user's");
        let mut permits = Vec::new();
        for pool in [payer.0.map(|user| self.pool_of(user)), Some(Arc::clone(&self.node))].into_iter().flatten() {
            let _waiting = Arc::clone(&pool.waiting);
            let permit = Arc::clone(&pool.topics).acquire_many_owned(count).await.expect("it is never closed");
            permits.push((pool, permit));
        }
        Share { topics, permits }
    }

    fn pool_of(&self, user: u64) -> Arc<Pool> {
        let mut users = self.users.lock();
        users.get(&user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pool = Pool::of(USER_TOPICS);
            users.retain(|_, other| other.strong_count() > 0);
            users.insert(user, Arc::downgrade(&pool));
            pool
        })
    }
}

impl Default for WindowBudget {
    fn default() -> Self {
        Self { node: Pool::of(NODE_TOPICS), users: Mutex::default() }
    }
}

impl Pool {
    fn of(topics: usize) -> Arc<Self> {
        Arc::new(Self { topics: Arc::new(Semaphore::new(topics)), waiting: Arc::default() })
    }
}

impl Share {
    fn is_contended(&self) -> bool {
        self.permits.iter().any(|(pool, _)| Arc::strong_count(&pool.waiting) > 1)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;
    use crate::domain::TopicName;

    fn whole_share(budget: &WindowBudget, user: u64) -> Option<Share> {
        budget.share(Payer(Some(user)), USER_TOPICS).now_or_never()
    }

    /// A window of 5,000 topics whose stream reads nothing.
    fn stalled(share: Option<Share>) -> Window {
        let mut unread = Unread::default();
        (1..=5_000).for_each(|position| unread.push(Position::new(position), TopicName::hub()));
        let contents = Arc::new(Mutex::new(Contents { unread, share, located: 0 }));
        tokio::spawn(release_when_contended(Arc::downgrade(&contents)));
        Window(contents)
    }

    #[tokio::test]
    async fn a_user_gets_a_quarter_of_the_budget() {
        let budget = WindowBudget::default();
        let shares = [1, 1, 2, 3, 4, 5].map(|user| whole_share(&budget, user));
        assert_eq!(shares.each_ref().map(Option::is_some), [true, false, true, true, true, false]);
        drop(shares);
        assert!(whole_share(&budget, 6).is_some());
        assert_eq!(budget.users.lock().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_stream_gives_its_share_back_after_its_turn_to_one_that_waits_for_it() {
        let (budget, begun) = (WindowBudget::default(), Instant::now());
        let [own, other] = [1, 2].map(|user| stalled(whole_share(&budget, user)));
        let _next = budget.share(Payer(Some(1)), 5_000).await;
        assert_eq!(begun.elapsed(), TIME_SLICE);
        sleep(10 * TIME_SLICE).await;
        assert_eq!([&own, &other].map(|window| window.0.lock().unread.next.len()), [BASE_TOPICS, 5_000]);
        assert_eq!(own.into_next().map(|(after, _)| after.get()), Some(BASE_TOPICS as u64));

        let _services = [(); 2].map(|()| budget.share(Payer(None), USER_TOPICS).now_or_never());
        budget.share(Payer(None), USER_TOPICS).await;
        assert_eq!(other.0.lock().unread.next.len(), BASE_TOPICS);
    }
}
