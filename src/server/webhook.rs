//! Builds the webhook's options from the settings, and reports the webhook's health warnings.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::config::Config;
use crate::domain::{Cursor, Pattern, Selection, Timestamp};
use crate::health::Finding;
use crate::node::{Node, StuckDelivery};
use crate::webhook::Options;

/// The health check reports a webhook that lags by more than this, even if its requests succeed.
const LAG_MAX: Duration = Duration::from_secs(60);

/// How long the health check reports that the webhook has lost messages.
const LOSS_REPORTED_FOR: Duration = Duration::from_secs(60 * 60);

/// Returns the options of the webhook, or `None` if it is disabled.
pub(super) fn options(config: &Config) -> Option<Options> {
    Some(Options {
        url: config.webhook_url.as_ref()?.0.clone(),
        selection: Selection { patterns: topics(config), ..Selection::default() },
        secrets: config.webhook_secret_file.clone()?,
        placeholders: config.placeholders(),
        since: Timestamp::now(),
    })
}

/// The patterns of the topics that the webhook delivers. There are none if it is disabled.
pub(super) fn topics(config: &Config) -> BTreeSet<Pattern> {
    if config.webhook_url.is_some() { config.webhook_match.iter().cloned().collect() } else { BTreeSet::new() }
}

pub(super) fn findings(node: &Node) -> impl Iterator<Item = Finding> + use<> {
    let id = node.cluster().node;
    let status = node.webhook().status();
    let lag = status.lag();

    let failing = match (status.failure, status.stuck) {
        (Some(failure), Some(StuckDelivery { position, topic })) => {
            let stuck = Cursor { epoch: node.epoch(), position };
            Some(Finding::webhook_stuck(
                id,
                lag,
                stuck,
                topic.as_ref(),
                &failure,
                status.receiver_accepts_other_messages,
            ))
        }
        (None, _) if lag <= LAG_MAX => None,
        (failure, _) => Some(Finding::webhook_failing(id, lag, failure)),
    };

    let loss = status.loss.filter(|loss| Timestamp::now().since(loss.at) < LOSS_REPORTED_FOR);
    failing.into_iter().chain(loss.map(|loss| Finding::webhook_messages_lost(id, loss.at, loss.cause)))
}
