//! The durations that several controllers share. Each is derived from, or checked against, those that it depends on.

use std::time::Duration;

/// How often a node asks each of the others for its status.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the cluster state is published. A new node and a leader that can't commit are also polled this often.
pub(crate) const TICK_INTERVAL: Duration = POLL_INTERVAL.checked_div(5).expect("the divisor is not zero");

/// The timeout of a status request. A connection to a distant node takes several round trips to open: with a shorter
/// timeout, every attempt would be closed before its first reply.
pub(crate) const POLL_TIMEOUT: Duration = POLL_INTERVAL.saturating_mul(2);

/// A node that has not responded for this long is suspect, and its last status no longer holds.
pub(super) const SUSPECT_AFTER: Duration = POLL_TIMEOUT.saturating_add(TICK_INTERVAL);

/// A node that has sent nothing at all for this long is down.
pub(crate) const DOWN_AFTER: Duration = POLL_TIMEOUT.saturating_add(POLL_INTERVAL);

/// If two ticks are further apart than this, the node was paused.
pub(crate) const PAUSED_AFTER: Duration = POLL_INTERVAL;

/// How long a client may take to return if its connection was closed: the longest backoff of our clients.
pub(crate) const RETURN_SHORT: Duration = Duration::from_secs(15);

/// How long our clients wait for a silent node: two heartbeats at the default `--keep-alive`.
pub(super) const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long a client may take to return if a node is silent: it may back off, wait for that node, and back off again.
pub(crate) const RETURN_LONG: Duration = CLIENT_SILENCE_MAX.saturating_add(RETURN_SHORT.saturating_mul(2));

/// [`RETURN_LONG`] for a node that sends heartbeats at this interval.
pub(crate) fn long_return_time(keep_alive: Duration) -> Duration {
    RETURN_LONG + (2 * keep_alive).saturating_sub(CLIENT_SILENCE_MAX)
}

/// How long a client may take to return after its requests have gone unserved for `disruption`. Its backoff grows with
/// each failure, so only a long disruption needs `longest`.
pub(crate) fn return_time_after(disruption: Duration, longest: Duration) -> Duration {
    // A backoff is about as long as all earlier ones together. If the client then tries a dead node, the next one is
    // twice as long.
    (3 * disruption).min(longest).max(RETURN_SHORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number that follows `prefix` in the source of a client.
    fn constant(source: &str, prefix: &str) -> u64 {
        let digits = source.split_once(prefix).expect(prefix).1.chars().filter(|digit| *digit != '_');
        digits.take_while(char::is_ascii_digit).collect::<String>().parse().expect(prefix)
    }

    #[test]
    fn the_timeouts_of_our_clients_let_them_reconnect_before_their_presence_expires() {
        let typescript = |name| constant(include_str!("../../clients/ts/src/client/context.ts"), name) / 1_000;
        let python_backoff =
            constant(include_str!("../../clients/python/src/repl_broker/_backoff.py"), "\nBACKOFF_MAX = ");
        let python_keep_alive =
            constant(include_str!("../../clients/python/src/repl_broker/_client.py"), "keep_alive: float = ");
        assert!(typescript("backoffMaxMs = ").max(python_backoff) <= RETURN_SHORT.as_secs());
        assert!(2 * typescript("keepAliveMs = ").max(python_keep_alive) <= CLIENT_SILENCE_MAX.as_secs());

        // `repl sub` notices the silence, tries the same node once more, and backs off.
        let command =
            constant(include_str!("../client/subscription.rs"), "IDLE_TIMEOUT: Duration = Duration::from_secs(")
                + constant(include_str!("../client/mod.rs"), "SILENCE_MAX: Duration = Duration::from_secs(")
                + constant(include_str!("../client/failover.rs"), "max: Duration::from_secs(");
        assert!(command <= RETURN_LONG.as_secs());
    }
}
