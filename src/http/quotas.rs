//! Charges what a write adds to the cluster to the daily quotas of its user.

use std::time::Duration;

use tokio::time::timeout;

use super::access::Caller;
use super::limits::{Limit, RateLimitKey};
use super::requester::Requester;
use super::reserve::Reservation;
use super::{App, ErrorCode, Problem};
use crate::domain::{Timestamp, TopicName};
use crate::node::{CreationLock, Stored, WriteGrowth};
use crate::state::TopicMessages;

/// What a write has taken from its user's quotas. If the request is dropped, the write may still happen, so nothing is
/// refunded.
#[derive(Debug)]
#[must_use = "settle it with the outcome of the write"]
pub(super) struct QuotaCharge<'a> {
    app: &'a App,
    /// The user who was charged, or `None` if the requester has no quotas.
    user: Option<RateLimitKey>,
    estimated_growth: WriteGrowth,
    _reservation: Option<Reservation<'a>>,
}

impl App {
    /// Waits for other writes that are creating these missing topics, so that only one is charged for each. Call it
    /// before the limits on creations are checked, and keep the result until the write has ended.
    pub(super) async fn lock_topic_creation(
        &self,
        requester: &Requester,
        topics: Vec<TopicName>,
    ) -> Option<CreationLock<'_>> {
        if topics.is_empty() || requester.limit_key().is_none() {
            return None;
        }
        // The wait for the lock is bounded. Without a leader, each holder keeps it until its write times out, and these
        // delays would add up.
        timeout(self.options.write_timeout / 2, self.node.lock_topic_creation(topics)).await.ok()
    }

    /// Charges the bytes and topics that a user's write adds to their daily quotas, if it leaves the backends' reserve
    /// alone. Call it just before the write.
    pub(super) fn charge_daily_quotas(
        &self,
        requester: &Requester,
        messages_by_topic: &[TopicMessages<'_>],
    ) -> Result<QuotaCharge<'_>, Problem> {
        let estimated_growth = self.node.growth().estimate_growth(messages_by_topic);
        if !is_user(&requester.caller, messages_by_topic) {
            return Ok(QuotaCharge { app: self, user: None, estimated_growth, _reservation: None });
        }

        let reservation = self.admit_outside_reserve(requester, messages_by_topic, &estimated_growth)?;
        let user = requester.limit_key();
        if let Some(user) = &user {
            let reject = |limit, wait| {
                self.metrics.record_limit_refusal(limit, requester);
                Problem::quota_exceeded(limit, wait, Timestamp::now())
            };
            let bytes = &self.options.publish_rates.quota;
            bytes.take(user, estimated_growth.bytes()).map_err(|wait| reject(Limit::DailyBytes, wait))?;
            self.options.creation_rates.quota.take(user, estimated_growth.topics()).map_err(|wait| {
                bytes.give_back(user, estimated_growth.bytes());
                reject(Limit::DailyTopics, wait)
            })?;
        }
        Ok(QuotaCharge { app: self, user, estimated_growth, _reservation: Some(reservation) })
    }
}

impl QuotaCharge<'_> {
    /// Refunds the charge if the publish has certainly failed. After a success, refunds the bytes of messages that
    /// turned out to be duplicates.
    pub(super) fn settle_publish(self, outcome: Result<&[Stored], &Problem>) {
        if let (Some(user), Ok(stored)) = (&self.user, outcome) {
            let new_bytes = stored.iter().filter(|one| !one.repeated).map(|one| one.message.size_bytes()).sum();
            self.app
                .options
                .publish_rates
                .quota
                .give_back(user, self.estimated_growth.bytes().saturating_sub(new_bytes));
        }
        self.record_or_refund(outcome.err());
    }

    /// Gives the charge back if the write has certainly failed, so that retries during an election cost nothing.
    pub(super) fn settle<T>(self, outcome: Result<T, Problem>) -> Result<T, Problem> {
        self.record_or_refund(outcome.as_ref().err());
        outcome
    }

    fn record_or_refund(self, problem: Option<&Problem>) {
        let Self { app, user, estimated_growth, .. } = self;
        if problem.is_none_or(|problem| problem.error_code() == ErrorCode::OutcomeUnknown) {
            app.node.growth().record(user.map(|user| user.to_string()).as_deref(), &estimated_growth);
        } else if let Some(user) = user {
            app.options.publish_rates.quota.give_back(&user, estimated_growth.bytes());
            app.options.creation_rates.quota.give_back(&user, estimated_growth.topics());
        }
    }
}

impl Problem {
    /// Builds the error for an exhausted daily quota. `wait` is the time until the request fits, or `None` if it
    /// exceeds the whole quota.
    pub(super) fn quota_exceeded(limit: Limit, wait: Option<Duration>, now: Timestamp) -> Self {
        let problem = |advice: &str| {
            let detail = format!(
                "Nothing was stored: this exceeds the quota for one user (`--{}`). {advice} A backend needs a token with \
                 `repl.service`.",
                limit.setting()
            );
            Self::new(ErrorCode::QuotaExceeded, detail).with("setting", limit.setting())
        };
        let Some(wait) = wait else { return problem("It is more than a whole day allows, so send less.") };
        let at = now.plus(wait + Duration::from_millis(1)).to_string();
        problem(&format!("Try again at {at}.")).with("retryAt", at)
    }
}

/// Whether a write is that of a user or a guest. None is on a node without authentication, which can't tell users from
/// backends.
fn is_user(caller: &Caller, messages_by_topic: &[TopicMessages<'_>]) -> bool {
    match caller {
        Caller::Unrestricted => false,
        Caller::Anonymous(_) | Caller::UnusableCookies(..) => true,
        Caller::Authenticated(credential) => {
            !credential.acts_for_all_users() || messages_by_topic.iter().any(|(topic, _)| credential.is_guest_in(topic))
        }
    }
}
