//! The broker's background task. A *flush* releases the pending events of a topic's in-memory buffer (its *log*) to
//! subscribers. A flush *cycle* is the time from one flush to the next.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::registry::Registry;
use super::topic_log::TopicLog;
use super::{BrokerShared, wake_all};

/// Work for the broker's background task. The queue needs no explicit limit: a subscription's waker is in at most one
/// job, and a topic log schedules at most two timers between two flushes.
#[derive(Debug)]
pub(super) enum FlushTimerJob {
    Wake(Vec<Waker>),
    /// Flushes the pending events of `log` to its subscribers after `delay`, unless the log's flush counter has moved
    /// past `flush_cycle` by then. The delay counts from when the task receives the job, because if this task runs
    /// late, so do the subscribers' tasks.
    FlushAfter {
        log: Arc<TopicLog>,
        flush_cycle: u64,
        delay: Duration,
    },
    /// Drops buffered events, because the broker has exceeded its memory budget.
    TrimToBudget,
}

/// The broker's background task. It flushes events that have waited too long for slow subscribers, wakes subscribers
/// in bulk, and enforces the memory budget.
pub(crate) struct FlushTimer {
    shared: Arc<BrokerShared>,
    registry: Arc<Registry>,
    jobs: mpsc::UnboundedReceiver<FlushTimerJob>,
    /// The scheduled flushes, each with its topic log and the number of the cycle (the interval between two flushes)
    /// that it ends. The key is the due time, with a timer id to break ties.
    timers: BTreeMap<(Instant, u64), (Arc<TopicLog>, u64)>,
    last_timer_id: u64,
}

impl FlushTimer {
    pub(super) fn new(
        shared: Arc<BrokerShared>,
        registry: Arc<Registry>,
        jobs: mpsc::UnboundedReceiver<FlushTimerJob>,
    ) -> Self {
        Self { shared, registry, jobs, timers: BTreeMap::new(), last_timer_id: 0 }
    }

    /// Runs until every handle to the broker is dropped. If this future is dropped earlier, flush timeouts no longer
    /// fire.
    pub(crate) async fn run(mut self) {
        loop {
            let due = self.timers.first_key_value().map(|((due, _), _)| *due);
            tokio::select! {
                job = self.jobs.recv() => match job {
                    Some(job) => self.handle(job),
                    None => return,
                },
                () = sleep_until_due(due) => self.flush_due(),
            }
        }
    }

    #[cfg(test)]
    pub(super) fn handle_queued(&mut self) {
        while let Ok(job) = self.jobs.try_recv() {
            self.handle(job);
        }
    }

    fn handle(&mut self, job: FlushTimerJob) {
        match job {
            FlushTimerJob::Wake(wakers) => wake_all(wakers),
            FlushTimerJob::FlushAfter { log, flush_cycle, delay } => {
                let due = Instant::now() + delay;
                self.last_timer_id += 1;
                self.timers.insert((due, self.last_timer_id), (log, flush_cycle));
            }
            FlushTimerJob::TrimToBudget => self.trim_to_budget(),
        }
    }

    fn flush_due(&mut self) {
        let now = Instant::now();
        let mut wakers = Vec::new();
        while let Some(timer) = self.timers.first_entry()
            && timer.key().0 <= now
        {
            let (log, flush_cycle) = timer.remove();
            log.force_flush(flush_cycle, &mut wakers);
        }
        wake_all(wakers);

        self.trim_to_budget();
    }

    /// Enforces the memory budget by dropping the batches of the topic logs that have been quiet the longest. It trims
    /// to three quarters of the budget, so that the walk over all logs is rare.
    fn trim_to_budget(&self) {
        if !self.shared.is_over_budget() {
            return;
        }

        let goal = self.shared.options.budget_bytes_max / 4 * 3;
        // Serial numbers count the events of all logs, so the lowest is the oldest.
        let mut logs: Vec<_> =
            self.registry.logs().into_iter().filter_map(|log| Some((log.last_flushed_serial()?, log))).collect();
        logs.sort_unstable_by_key(|(serial, _)| *serial);

        for (_, log) in logs {
            if self.shared.counters.buffered_bytes() <= goal {
                break;
            }
            log.drop_batches();
        }
    }
}

async fn sleep_until_due(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

impl fmt::Debug for FlushTimer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlushTimer").field("timers", &self.timers.len()).finish_non_exhaustive()
    }
}
