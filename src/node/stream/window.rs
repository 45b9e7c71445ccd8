//! The topics that a stream holds in memory while it catches up, and the node's budget for them.
//!
//! To send history in order, a stream needs the next message of each topic. Its *window* holds only the topics whose
//! messages come first. After sending those messages, the stream searches the topics again. A search takes as long for
//! a small window as for a large one, so windows grow with what the client has read: the third window can hold a
//! million topics. For more than [`UNRESERVED_TOPICS_MAX`] topics, a stream must queue for a share of the budget.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::sleep;

use crate::domain::Position;
use crate::node::{CpuAccount, Node};
use crate::state::{MessageRef, Search, UnreadMessages};

/// How many topics a replaying stream may hold in memory without reserving any of the node's budget. They take 64 KiB,
/// like a page of history.
pub(super) const UNRESERVED_TOPICS_MAX: usize = 4 * 1024;

/// How many topics one user's replaying streams may reserve memory for in total. They take 16 MiB.
const RESERVED_TOPICS_PER_USER_MAX: usize = 1024 * 1024;

/// How many topics all replaying streams of a node may reserve memory for in total. They take 64 MiB.
const RESERVED_TOPICS_PER_NODE_MAX: usize = 4 * RESERVED_TOPICS_PER_USER_MAX;

/// For each message that a stream has read from one window (the topics that it holds in memory), its next window may
/// hold this many topics. Only clients that really read get much memory.
const WINDOW_GROWTH_FACTOR: usize = 16;

/// How long a replaying stream may keep its reserved memory while other streams wait for some. That is several times as
/// long as a search of a million topics.
const RESERVATION_TIME_SLICE: Duration = Duration::from_secs(5);

/// How often to check whether other streams are waiting for memory that a stream has held beyond its time slice.
const CONTENTION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The topics whose stored messages a stream sends next. The mutex lets another task reclaim their memory, since the
/// stream itself may be stuck in a write.
#[derive(Debug, Default)]
pub(super) struct ReplayTopicWindow(Arc<Mutex<WindowContents>>);

#[derive(Debug, Default)]
struct WindowContents {
    unread: UnreadMessages,
    reservation: Option<MemoryReservation>,
    /// How many messages were taken from these topics. It determines how many topics the stream may hold next.
    messages_taken: usize,
}

/// A reservation from the node's memory budget, which lets a replaying stream hold `topics` topics in memory.
#[derive(Debug)]
pub(super) struct MemoryReservation {
    pub(super) topics: usize,
    permits: Vec<(Arc<TopicPermitPool>, OwnedSemaphorePermit)>,
}

#[derive(Debug)]
pub(in crate::node) struct ReplayMemoryBudget {
    node_pool: Arc<TopicPermitPool>,
    user_pools: Mutex<HashMap<u64, Weak<TopicPermitPool>>>,
}

#[derive(Debug)]
struct TopicPermitPool {
    topics: Arc<Semaphore>,
    /// Each waiting stream holds a clone, so the reference count shows whether any stream is waiting.
    waiter_refcount: Arc<()>,
}

impl ReplayTopicWindow {
    pub(super) fn new(node: &Node, unread: UnreadMessages, reservation: Option<MemoryReservation>) -> Self {
        let has_reservation = reservation.is_some();
        let contents = Arc::new(Mutex::new(WindowContents { unread, reservation, messages_taken: 0 }));
        if has_reservation {
            node.inner.tasks.spawn("window timeout", release_when_contended(Arc::downgrade(&contents)));
        }
        Self(contents)
    }

    /// Removes and returns the topics and positions of the next unread messages up to `up_to`, in order.
    pub(super) fn take_next_messages(&self, node: &Node, up_to: Position) -> VecDeque<MessageRef> {
        let mut contents = self.0.lock();
        let messages_taken =
            node.inner.consensus.replica().read(|machine| contents.unread.take_next_batch(machine, up_to));
        contents.messages_taken += messages_taken.len();
        messages_taken
    }

    /// A lower bound for the position of the next unread message.
    pub(super) fn next_position_min(&self) -> Option<Position> {
        self.0.lock().unread.first()
    }

    /// Returns the position after which the stream must search for more topics to replay, and how many it may then
    /// hold. Returns `None` if no messages remain.
    pub(super) fn into_next_start_and_size(self) -> Option<(Position, usize)> {
        let contents = self.0.lock();
        let rest = contents.unread.left_out()?;
        let topics = rest.topics.min(WINDOW_GROWTH_FACTOR * contents.messages_taken).min(RESERVED_TOPICS_PER_USER_MAX);
        Some((rest.after, topics))
    }
}

/// Reclaims the memory that a replaying stream has reserved, once its time slice is over and other streams are waiting.
async fn release_when_contended(window: Weak<Mutex<WindowContents>>) {
    sleep(RESERVATION_TIME_SLICE).await;
    while let Some(window) = window.upgrade() {
        {
            let mut contents = window.lock();
            if let Some(_share) = contents.reservation.take_if(|reservation| reservation.is_contended()) {
                return contents.unread.keep_earliest_topics(UNRESERVED_TOPICS_MAX);
            }
        }
        drop(window);
        sleep(CONTENTION_CHECK_INTERVAL).await;
    }
}

impl Node {
    /// Requests memory for replaying `topics` topics. Dropping the receiver cancels the request. The client is first
    /// charged for the coming search, so that it doesn't hold the memory while it is throttled.
    pub(super) fn request_replay_memory(
        &self,
        cpu_account: CpuAccount,
        topics: usize,
        search_cost: usize,
    ) -> oneshot::Receiver<MemoryReservation> {
        let (mut sender, receiver) = oneshot::channel();
        let node = self.clone();
        let reservation = async move {
            for _ in 0..search_cost.div_ceil(Search::NAMES_PER_STEP) {
                node.charge_cpu_time(cpu_account, Search::NAMES_PER_STEP).await;
            }
            node.inner.replay_memory_budget.reserve(cpu_account, topics).await
        };

        self.inner.tasks.spawn("window request", async move {
            tokio::select! {
                reservation = reservation => drop(sender.send(reservation)),
                () = sender.closed() => {}
            }
        });
        receiver
    }
}

impl ReplayMemoryBudget {
    /// Reserves memory for `topics` topics from the user's budget and then from the node's. This order keeps one user's
    /// streams from filling the node's queue.
    async fn reserve(&self, cpu_account: CpuAccount, topics: usize) -> MemoryReservation {
        let count = u32::try_from(topics).expect("no more than a user's");
        let mut permits = Vec::new();
        for pool in
            [cpu_account.0.map(|user| self.user_pool(user)), Some(Arc::clone(&self.node_pool))].into_iter().flatten()
        {
            let _waiting = Arc::clone(&pool.waiter_refcount);
            let permit = Arc::clone(&pool.topics).acquire_many_owned(count).await.expect("it is never closed");
            permits.push((pool, permit));
        }
        MemoryReservation { topics, permits }
    }

    fn user_pool(&self, user: u64) -> Arc<TopicPermitPool> {
        let mut user_pools = self.user_pools.lock();
        user_pools.get(&user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pool = TopicPermitPool::with_permits(RESERVED_TOPICS_PER_USER_MAX);
            user_pools.retain(|_, other| other.strong_count() > 0);
            user_pools.insert(user, Arc::downgrade(&pool));
            pool
        })
    }
}

impl Default for ReplayMemoryBudget {
    fn default() -> Self {
        Self { node_pool: TopicPermitPool::with_permits(RESERVED_TOPICS_PER_NODE_MAX), user_pools: Mutex::default() }
    }
}

impl TopicPermitPool {
    fn with_permits(topics: usize) -> Arc<Self> {
        Arc::new(Self { topics: Arc::new(Semaphore::new(topics)), waiter_refcount: Arc::default() })
    }
}

impl MemoryReservation {
    fn is_contended(&self) -> bool {
        self.permits.iter().any(|(pool, _)| Arc::strong_count(&pool.waiter_refcount) > 1)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;
    use crate::domain::TopicName;

    fn whole_reservation(budget: &ReplayMemoryBudget, user: u64) -> Option<MemoryReservation> {
        budget.reserve(CpuAccount(Some(user)), RESERVED_TOPICS_PER_USER_MAX).now_or_never()
    }

    /// A window of 5,000 topics whose stream reads nothing.
    fn stalled(reservation: Option<MemoryReservation>) -> ReplayTopicWindow {
        let mut unread = UnreadMessages::default();
        (1..=5_000).for_each(|position| unread.push(Position::new(position), TopicName::hub()));
        let contents = Arc::new(Mutex::new(WindowContents { unread, reservation, messages_taken: 0 }));
        tokio::spawn(release_when_contended(Arc::downgrade(&contents)));
        ReplayTopicWindow(contents)
    }

    #[tokio::test]
    async fn one_user_can_reserve_at_most_a_quarter_of_the_replay_memory() {
        let budget = ReplayMemoryBudget::default();
        let shares = [1, 1, 2, 3, 4, 5].map(|user| whole_reservation(&budget, user));
        assert_eq!(shares.each_ref().map(Option::is_some), [true, false, true, true, true, false]);
        drop(shares);
        assert!(whole_reservation(&budget, 6).is_some());
        assert_eq!(budget.user_pools.lock().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_stream_yields_its_replay_memory_to_a_waiting_one_after_its_time_slice() {
        let (budget, begun) = (ReplayMemoryBudget::default(), Instant::now());
        let [own, other] = [1, 2].map(|user| stalled(whole_reservation(&budget, user)));
        let _next = budget.reserve(CpuAccount(Some(1)), 5_000).await;
        assert_eq!(begun.elapsed(), RESERVATION_TIME_SLICE);
        sleep(10 * RESERVATION_TIME_SLICE).await;
        assert_eq!([&own, &other].map(|window| window.0.lock().unread.next.len()), [UNRESERVED_TOPICS_MAX, 5_000]);
        assert_eq!(own.into_next_start_and_size().map(|(after, _)| after.get()), Some(UNRESERVED_TOPICS_MAX as u64));

        let _services = [(); 2].map(|()| budget.reserve(CpuAccount(None), RESERVED_TOPICS_PER_USER_MAX).now_or_never());
        budget.reserve(CpuAccount(None), RESERVED_TOPICS_PER_USER_MAX).await;
        assert_eq!(other.0.lock().unread.next.len(), UNRESERVED_TOPICS_MAX);
    }
}
