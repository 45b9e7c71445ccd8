//! Makes a subscription start at the moment when it was created, even if connecting takes a long time.
//!
//! A node interprets "now", "10 minutes ago" and "the last N messages" (a *tail*) relative to the arrival of the
//! request, so messages that are published while the client connects could be missed. The client therefore asks for
//! some extra history, computes its start in cluster time from the response's `Repl-Time` header, and skips older
//! messages. The machine's wall clock is never used.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

use super::Event;

/// How much extra history a request asks for, to cover its way to the node. If the response takes longer than this,
/// messages may be missing, so the stream is opened again.
const MARGIN: Duration = Duration::from_secs(1);

/// If the first request for a tail is answered within this time, its messages are delivered unfiltered. Filtering by
/// time could mistake a batch from just before the start for new messages, and deliver more than the tail's length.
const TAIL_TOLERANCE: Duration = Duration::from_millis(100);

/// The point at which a subscription begins. It is needed only until the stream has reached that point.
#[derive(Debug)]
pub(crate) struct Start {
    created: Instant,
    /// How long before `created` the subscription begins.
    ago: Duration,
    /// How many messages from before the start to deliver for each topic.
    tail: Option<u64>,
    /// How much earlier than the start a request begins. It becomes zero if a gateway hides the `Repl-Time`
    /// header, since the extra messages then couldn't be skipped.
    margin: Duration,
    /// The estimated start in cluster time. It is never too late, and too early by at most the return trip of a response.
    time: Option<Timestamp>,
    /// Whether `time` must no longer change. Set once the tail has been delivered up to `time`, and the stream is
    /// reopened from there. Moving `time` forward would then skip messages.
    is_fixed: bool,
    requests: u64,
    requested_at: Instant,
    /// The value of `time` when the latest request was sent.
    requested_time: Option<Timestamp>,
}

/// What to do with an event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Skip,
    Deliver,
    /// The stream has reached the start: deliver this event and all later ones.
    Arrived,
    /// Open the stream again, without a cursor.
    Reopen,
}

impl Start {
    /// Starts this long before now.
    pub(crate) fn ago(ago: Duration) -> Self {
        let now = Instant::now();
        Self {
            created: now,
            ago,
            tail: None,
            margin: MARGIN,
            time: None,
            is_fixed: false,
            requests: 0,
            requested_at: now,
            requested_time: None,
        }
    }

    /// Starts now, but first delivers the last `count` messages of each topic.
    pub(crate) fn tail(count: u64) -> Self {
        Self { tail: Some(count), ..Self::ago(Duration::ZERO) }
    }

    /// The query parameter for a request that is sent now.
    pub(super) fn parameter(&mut self) -> (&'static str, String) {
        self.requests += 1;
        self.requested_at = Instant::now();
        self.requested_time = self.time;
        match (self.tail, self.time) {
            (Some(count), _) => ("tail", count.to_string()),
            (None, Some(time)) => ("after", time.to_string()),
            (None, None) => ("after", format!("{}ms", (self.age() + self.margin).as_millis())),
        }
    }

    /// Updates the estimate of the start from the cluster time of a response. Returns false if the stream must be opened
    /// again, because it may begin at the wrong place.
    pub(super) fn accept_response(&mut self, cluster_time: Option<Timestamp>) -> bool {
        let is_prompt_tail = self.tail.is_some() && self.requests == 1 && self.age() <= TAIL_TOLERANCE;
        if is_prompt_tail {
            return true;
        }

        if !self.is_fixed {
            // Each response gives a lower bound for the start, so the highest bound is the best estimate.
            self.time = self.time.max(cluster_time.and_then(|now| self.estimate_start(now)));
        }

        if self.tail.is_some() || self.requested_time.is_some() {
            true
        } else if self.time.is_some() {
            // A request that was slower than the margin may have missed the first messages.
            self.requested_at.elapsed() < self.margin
        } else {
            // The response has no time, so the request is repeated once, without a margin.
            let had_margin = !self.margin.is_zero();
            self.margin = Duration::ZERO;
            !had_margin
        }
    }

    /// Decides whether an event belongs to the subscription. `None` stands for an event that only moves the cursor.
    pub(super) fn judge(&mut self, event: Option<&Event>) -> Verdict {
        let Some(time) = self.time else { return Verdict::Arrived };
        let is_old = |created_at: &str| created_at.parse().is_ok_and(|created_at: Timestamp| created_at < time);

        match event {
            Some(Event::Ready) => Verdict::Arrived,
            // The tail contains a message from after the start. Since a tail has only the last N messages, other new
            // messages may be missing from it. Reopen the stream to get all messages since the start.
            Some(Event::Message(message)) if self.tail.is_some() && !is_old(&message.created_at) => {
                self.tail = None;
                self.is_fixed = true;
                Verdict::Reopen
            }
            _ if self.tail.is_some() => Verdict::Deliver,
            Some(Event::Message(message)) if !is_old(&message.created_at) => Verdict::Arrived,
            Some(Event::Message(_)) | None => Verdict::Skip,
            // A node also replays deletions from before the start. Skipping a deletion hides no loss: if it has removed
            // messages from after the start, a gap reports that.
            Some(Event::Deleted(_)) if self.ago.is_zero() => Verdict::Skip,
            // The request began earlier than the start, so this event may concern only older messages. Reopen the
            // stream at the start time, so that the node reports only losses after the start.
            Some(Event::Gap(..) | Event::Deleted(_)) if self.requested_time < self.time => Verdict::Reopen,
            Some(_) => Verdict::Deliver,
        }
    }

    /// Computes the start from the cluster time `now`, rounded down to milliseconds like the time of a message.
    fn estimate_start(&self, now: Timestamp) -> Option<Timestamp> {
        let start = now.checked_sub(self.age()).ok()?;
        Timestamp::from_millisecond(start.as_millisecond().max(0)).ok()
    }

    /// The time that has passed since the start.
    fn age(&self) -> Duration {
        self.ago + self.created.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::time::advance;

    use super::*;

    fn at(millis: i64) -> Option<Timestamp> {
        Timestamp::from_millisecond(millis).ok()
    }

    fn message(millis: i64) -> Event {
        let time = at(millis).expect("a time").to_string();
        let message = json!({ "id": "a-1", "topic": "a", "seq": 1, "value": 1, "headers": {}, "createdAt": time });
        Event::Message(serde_json::from_value(message).expect("a message"))
    }

    #[tokio::test(start_paused = true)]
    async fn messages_and_gaps_from_before_the_start_are_not_delivered() {
        let mut start = Start::ago(Duration::ZERO);
        let gap = Event::Gap(String::new(), Value::Null);
        assert_eq!(start.parameter().1, "1000ms");
        advance(Duration::from_millis(300)).await;
        assert!(start.accept_response(at(5_300)));
        assert_eq!(start.judge(Some(&message(4_999))), Verdict::Skip);
        assert_eq!(start.judge(Some(&Event::Deleted("a".to_owned()))), Verdict::Skip);
        assert_eq!(start.judge(Some(&gap)), Verdict::Reopen);
        assert_eq!(start.parameter().1, "1970-01-01T00:00:05Z");
        assert_eq!(start.judge(Some(&gap)), Verdict::Deliver);
        assert_eq!(start.judge(Some(&message(5_000))), Verdict::Arrived);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tail_subscription_that_opens_promptly_needs_no_second_request() {
        let mut start = Start::tail(1);
        start.parameter();
        assert!(start.accept_response(at(5_000)));
        assert_eq!(start.judge(Some(&message(5_000))), Verdict::Arrived);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tail_with_a_message_newer_than_the_start_time_reopens_the_stream_and_delivers_it_there() {
        let mut start = Start::tail(1);
        start.parameter();
        advance(Duration::from_millis(200)).await;
        assert!(start.accept_response(at(5_200)));
        assert_eq!(start.judge(Some(&message(5_001))), Verdict::Reopen);
        start.parameter();
        assert!(start.accept_response(at(5_202)));
        assert_eq!(start.judge(Some(&message(5_001))), Verdict::Arrived);
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscription_by_start_time_is_retried_once_if_the_response_is_slow_or_lacks_cluster_time() {
        for (cluster_time, after) in [(at(8_000), "1970-01-01T00:00:05Z"), (None, "3000ms")] {
            let mut start = Start::ago(Duration::ZERO);
            start.parameter();
            advance(Duration::from_secs(3)).await;
            assert!(!start.accept_response(cluster_time));
            assert_eq!(start.parameter().1, after);
            assert!(start.accept_response(cluster_time));
        }
    }
}
