//! The limits that a publish has to pass, whichever route it arrives on.
//!
//! They apply in this order: the user's rate of messages, their rate of new topics, the cluster's free space, the
//! backends' [reserve](super::reserve), and the user's daily quotas. A route validates its messages between these steps, and finally reports the outcome of its
//! write.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::limits::Limit;
use super::quotas::QuotaCharge;
use super::requester::Requester;
use super::{App, ErrorCode, Problem};
use crate::domain::TopicName;
use crate::node::{CreationLock, ReservedBytes, Stored};
use crate::state::TopicMessages;

/// Tracks what one publish has charged to rate limits and quotas, so that a failure can be refunded. Dropping it
/// refunds nothing, because the write of a cancelled request may still happen.
#[must_use = "settle it with the outcome of the publish"]
pub(super) struct PublishAdmission<'a> {
    app: &'a App,
    pub(super) requester: &'a Requester,
    message_count: usize,
    creation_lock: Option<CreationLock<'a>>,
    reserved_bytes: Option<ReservedBytes<'a>>,
    quota_charge: Option<QuotaCharge<'a>>,
}

/// A message that would create its topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicToCreate<'a> {
    /// The index of the message in its request.
    pub(super) index: usize,
    pub(super) topic: &'a TopicName,
}

impl<'a> PublishAdmission<'a> {
    /// Charges the messages to the requester's publish rate limit, and fails if they exceed it.
    pub(super) fn begin(app: &'a App, requester: &'a Requester, message_count: usize) -> Result<Self, Problem> {
        let rates = &app.options.publish_rates;
        if rates.take(|| requester.limit_key(), message_count) {
            return Ok(Self {
                app,
                requester,
                message_count,
                creation_lock: None,
                reserved_bytes: None,
                quota_charge: None,
            });
        }

        app.metrics.record_limit_refusal(Limit::PublishRate, requester);
        let detail = "This attempt has stored nothing, but an earlier one may have: send it again with the same keys. \
                      Publish more slowly: this exceeds the limit for one user (`--max-publish-rate`), which counts \
                      each message of earlier batches, too. A backend needs a token with `repl.service`.";
        Err(Problem::new(ErrorCode::PublishRate, detail)
            .retry_after(rates.time_until_available(requester.limit_key(), message_count)))
    }

    /// Charges the new topics to the requester's creation rate limit: either all of them, or none. An error includes
    /// the first topic over the limit.
    pub(super) async fn admit_creations<'t>(
        &mut self,
        mut creations: Vec<TopicToCreate<'t>>,
    ) -> Result<(), (TopicToCreate<'t>, Problem)> {
        let Self { app, requester, .. } = *self;
        let topics = creations.iter().map(|creation| creation.topic.clone()).collect();
        self.creation_lock = app.lock_topic_creation(requester, topics).await;

        // The previous holder of the lock may have created some of the topics.
        let mut seen = BTreeSet::new();
        creations.retain(|&TopicToCreate { topic, .. }| {
            seen.insert(topic) && !app.node.knows_topic(topic) && app.counts_as_creation(&requester.caller, topic)
        });

        let rates = &app.options.creation_rates;
        if let Some(max) = rates.burst_size(requester.limit_key().as_ref())
            && let Some(creation) = creations.get(max)
        {
            app.metrics.record_limit_refusal(Limit::CreationRate, requester);
            let detail =
                format!("Nothing was stored. Create at most {max} topics in one request (`--max-creation-rate`).");
            return Err((*creation, Problem::new(ErrorCode::TooLarge, detail)));
        }

        for (taken, creation) in creations.iter().enumerate() {
            if let Err(problem) = app.check_creation_rate(requester) {
                // Refund the tokens taken so far. Otherwise each retry would drain the bucket again, and it would never
                // hold enough for all topics.
                rates.give_back(requester.limit_key(), taken);
                return Err((
                    *creation,
                    problem.retry_after(rates.time_until_available(requester.limit_key(), creations.len())),
                ));
            }
        }
        Ok(())
    }

    /// Checks the cluster's free space, and charges the daily quotas. Call it just before the write.
    pub(super) async fn admit_bytes(
        &mut self,
        messages_by_topic: &[TopicMessages<'_>],
        deadline: Instant,
    ) -> Result<(), Problem> {
        self.admit_bytes_without_quota(messages_by_topic, deadline).await?;
        self.quota_charge = Some(self.app.charge_daily_quotas(self.requester, messages_by_topic)?);
        Ok(())
    }

    /// Checks that the cluster has space for the messages, without charging daily quotas. Mercure publishers have no
    /// quotas.
    pub(super) async fn admit_bytes_without_quota(
        &mut self,
        messages_by_topic: &[TopicMessages<'_>],
        deadline: Instant,
    ) -> Result<(), Problem> {
        self.reserved_bytes = Some(self.app.node.disk_capacity().reserve_space(messages_by_topic, deadline).await?);
        Ok(())
    }

    /// Records the outcome of the publish in the metrics. For messages that were certainly not stored, it refunds the
    /// quotas and any rate-limit debt, so that a retry isn't delayed.
    pub(super) fn settle(self, outcome: Result<&[Stored], &Problem>) {
        if let Some(quota_charge) = self.quota_charge {
            quota_charge.settle_publish(outcome);
        }

        let unused = match outcome {
            Ok(stored) => {
                let repeated = stored.iter().filter(|stored| stored.repeated).count();
                self.app.metrics.messages_published(stored.len() - repeated, repeated);
                repeated
            }
            Err(problem) if matches!(problem.error_code(), ErrorCode::OutcomeUnknown | ErrorCode::Internal) => 0,
            Err(_) => self.message_count,
        };
        if unused > 0 {
            self.app.options.publish_rates.refund_token_debt(self.requester.limit_key(), self.message_count, unused);
        }
    }
}
