//! A semaphore that can be resized, and that allows one extra call as a probe when all running calls are overdue.

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::lookup::RESPONSE_TIMEOUT;

#[derive(Debug)]
pub(super) struct Pool {
    free: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    limit: usize,
    /// The number of slots, free or in use. After the limit was lowered or `try_probe` added a slot, this exceeds
    /// `limit` until enough calls have ended.
    slots: usize,
    last_acquired: Instant,
}

/// One call's place in the pool, which is released on drop.
#[derive(Debug)]
pub(super) struct Slot<'a>(&'a Pool);

impl Pool {
    pub(super) fn new(limit: usize) -> Self {
        Self { free: Semaphore::new(limit), state: State { limit, slots: limit, last_acquired: Instant::now() }.into() }
    }

    pub(super) fn has_free(&self) -> bool {
        self.free.available_permits() > 0
    }

    /// Whether fewer than half of the slots are in use.
    pub(super) fn has_spare(&self) -> bool {
        2 * self.free.available_permits() > self.state.lock().slots
    }

    pub(super) async fn acquire(&self) -> Slot<'_> {
        if !self.try_probe() {
            self.free.acquire().await.expect("the semaphore is never closed").forget();
            self.state.lock().last_acquired = Instant::now();
        }
        Slot(self)
    }

    pub(super) fn resize(&self, limit: usize) {
        let mut state = self.state.lock();
        state.limit = limit;
        self.approach_limit(&mut state);
    }

    fn try_probe(&self) -> bool {
        let mut state = self.state.lock();
        let is_probe = self.free.available_permits() == 0 && state.last_acquired.elapsed() >= RESPONSE_TIMEOUT;
        if is_probe {
            state.slots += 1;
            state.last_acquired = Instant::now();
        }
        is_probe
    }

    /// Adds the missing slots, or removes free slots above the limit.
    fn approach_limit(&self, state: &mut State) {
        if state.slots < state.limit {
            self.free.add_permits(state.limit - state.slots);
            state.slots = state.limit;
        } else {
            state.slots -= self.free.forget_permits(state.slots - state.limit);
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.slots -= 1;
        self.0.approach_limit(&mut state);
    }
}
