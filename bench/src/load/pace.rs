//! The timing of publishes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::message::Clock;
use super::window::Window;

/// What a publisher waits for before its next message, besides the response to its previous one.
#[derive(Clone, Debug)]
pub(crate) enum Pace {
    /// The publisher sends its next message as soon as it has that response.
    ClosedLoop,
    /// The publisher waits for a free slot in the window of undelivered messages.
    Window(Arc<Window>),
    /// A fixed rate in messages per second, over all publishers.
    ///
    /// This is an open loop. Latencies count from when a message *should* have been sent, so that a server doesn't look
    /// fast because it held up its publishers.
    Rate(f64),
}

/// Starts a thread that sends the publishers, in turn, the times at which their messages are due. A thread's sleep is
/// accurate to 0.1 ms, while tokio's timers are accurate to 1 ms.
pub(crate) fn start(
    rate: f64,
    publishers: usize,
    clock: Clock,
    stopping: Arc<AtomicBool>,
) -> Result<Vec<UnboundedReceiver<u64>>> {
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..publishers).map(|_| mpsc::unbounded_channel()).unzip();
    let start = clock.now();
    let send_times = move || {
        for (number, publisher) in (1_u32..).zip(senders.iter().cycle()) {
            let due = start + Duration::from_secs_f64(f64::from(number) / rate);
            #[expect(clippy::disallowed_methods, reason = "sleeps until a deadline, not for a condition")]
            thread::sleep(due.saturating_sub(clock.now()));

            let due_us = u64::try_from(due.as_micros()).unwrap_or(u64::MAX);
            if stopping.load(Ordering::Relaxed) || publisher.send(due_us).is_err() {
                return;
            }
        }
    };

    thread::Builder::new().name("pace".to_owned()).spawn(send_times).context("can't spawn the pacing thread")?;
    Ok(receivers)
}
