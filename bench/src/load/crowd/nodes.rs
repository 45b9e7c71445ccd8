//! The timeout, the backoff and the choice of a node, as in `nodes.ts` and `retry.ts` of the TypeScript client.

use std::time::Duration;

use tokio::time::Instant;

/// This and the next two constants are the client's defaults of `timeoutMs`, `backoffMinMs` and `backoffMaxMs`.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// What one client knows about the nodes. A proxy counts as a single node.
#[derive(Debug)]
pub(super) struct Nodes(Box<[Node]>);

#[derive(Clone, Copy, Debug, Default)]
struct Node {
    /// The number of consecutive failures.
    failures: u32,
    not_before: Option<Instant>,
    is_avoided: bool,
}

/// Draws the delay after this many earlier consecutive failures.
pub(super) fn backoff(failures: u32) -> Duration {
    BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures)).min(BACKOFF_MAX).mul_f64(fastrand::f64())
}

impl Nodes {
    pub(super) fn new(count: usize) -> Self {
        Self(vec![Node::default(); count].into())
    }

    /// Draws two available nodes at random, and returns the one with fewer failures.
    ///
    /// # Errors
    /// All nodes are in backoff. The error is the time at which the first becomes available.
    pub(super) fn choose(&self, now: Instant) -> Result<usize, Instant> {
        let mut nodes: Vec<_> = self.0.iter().enumerate().filter(|(_, node)| node.is_available(now)).collect();
        if nodes.iter().any(|(_, node)| !node.is_avoided) {
            nodes.retain(|(_, node)| !node.is_avoided);
        }

        fastrand::shuffle(&mut nodes);
        let chosen = nodes.into_iter().take(2).min_by_key(|(_, node)| node.failures.max(1));
        let first_available = || self.0.iter().filter_map(|node| node.not_before).min().unwrap_or(now);
        chosen.map(|(number, _)| number).ok_or_else(first_available)
    }

    /// Records a failure. The node is not tried again for at least `retry`.
    pub(super) fn failed(&mut self, number: usize, retry: Duration, now: Instant) {
        let Some(node) = self.0.get_mut(number) else { return };
        // Requests that fail together count as one failure.
        if node.is_available(now) {
            node.failures += 1;
        }
        node.not_before = Some(now + retry.max(backoff(node.failures.saturating_sub(1))));
    }

    pub(super) fn succeeded(&mut self, number: usize) {
        if let Some(node) = self.0.get_mut(number) {
            *node = Node::default();
        }
    }

    /// Marks each node as preferred or not. Nodes that aren't preferred are a last resort.
    pub(super) fn prefer(&mut self, preferred: impl IntoIterator<Item = bool>) {
        for (node, is_preferred) in self.0.iter_mut().zip(preferred) {
            node.is_avoided = !is_preferred;
        }
    }
}

impl Node {
    fn is_available(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|time| time <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_and_backoff_match_the_defaults_of_the_typescript_client() {
        let context = include_str!("../../../../clients/ts/src/client/context.ts").replace('_', "");
        let defaults =
            [("timeoutMs = ", RESPONSE_TIMEOUT), ("backoffMinMs = ", BACKOFF_MIN), ("backoffMaxMs = ", BACKOFF_MAX)];
        for (name, time) in defaults {
            assert!(context.contains(&format!("{name}{}", time.as_millis())), "{name}{time:?}");
        }
    }

    #[test]
    fn a_failed_node_is_not_chosen_until_its_retry_delay_has_passed() {
        let mut nodes = Nodes::new(3);
        let now = Instant::now();
        let seconds = Duration::from_secs;
        nodes.prefer([true, true, false]);
        nodes.failed(0, seconds(2), now);
        assert_eq!(nodes.choose(now), Ok(1));
        nodes.failed(1, seconds(1), now);
        assert_eq!(nodes.choose(now), Ok(2), "an avoided node is the last resort");
        nodes.failed(2, seconds(3), now);
        assert_eq!(nodes.choose(now), Err(now + seconds(1)));
        assert_eq!(nodes.choose(now + seconds(1)), Ok(1));
    }
}
