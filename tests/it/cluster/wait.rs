//! Waiting for a condition, with a deadline.

use std::time::Duration;

use tokio::time::{interval, timeout};

/// Longer than anything that a test waits for takes, even on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(90);

/// For conditions that can only be polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Polls until there is a result.
pub(crate) async fn wait_until<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let mut polls = interval(POLL_INTERVAL);
    let result = async {
        loop {
            polls.tick().await;
            if let Some(result) = poll().await {
                return result;
            }
        }
    };
    with_timeout(what, result).await
}

/// Waits for a future until the deadline.
pub(crate) async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.unwrap_or_else(|_| panic!("not within {} s: {what}", DEADLINE.as_secs()))
}
