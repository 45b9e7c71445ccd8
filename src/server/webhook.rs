//! Setup of the webhook, and its finding.

use std::time::Duration;

use crate::config::Config;
use crate::domain::{NodeId, Selection, Timestamp};
use crate::health::Finding;
use crate::webhook::{Options, Webhook};

/// A webhook that is further behind is reported, even if its requests succeed.
const LAG_MAX: Duration = Duration::from_secs(60);

/// `None` if the webhook is off.
pub(super) fn options(config: &Config) -> Option<Options> {
    Some(Options {
        url: config.webhook_url.as_ref()?.0.clone(),
        selection: Selection { patterns: config.webhook_match.iter().cloned().collect(), ..Selection::default() },
        secret_file: config.webhook_secret_file.clone()?,
        since: Timestamp::now(),
    })
}

pub(super) fn finding(webhook: &Webhook, node: NodeId) -> Option<Finding> {
    let status = webhook.status();
    let lag = status.lag();
    (status.failure.is_some() || lag > LAG_MAX).then(|| Finding::webhook_failing(node, lag, status.failure))
}
