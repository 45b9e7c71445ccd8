//! Builds the outbox's options from the settings, and reports the outbox's health warnings.

use std::time::Duration;

use crate::config::Config;
use crate::domain::NodeId;
use crate::health::Finding;
use crate::outbox::{Options, Outbox};

/// How long the `outbox_held` finding lasts after rows last waited for the webhook. With a slow receiver, the outbox
/// alternates between waiting and publishing, and the finding must not flap.
const HELD_REPORTED_FOR: Duration = Duration::from_secs(2);

/// Returns the options of the outbox, or `None` if it is disabled.
pub(super) fn options(config: &Config) -> Option<Options> {
    Some(Options {
        url: config.outbox_url_file.clone()?,
        ca: config.outbox_ca.clone(),
        table: config.outbox_table.clone(),
        poll: config.outbox_poll,
        publish: config.outbox_publish.clone(),
        webhook: super::webhook::options(config).map(|webhook| webhook.selection).unwrap_or_default(),
        message_bytes_max: config.message_bytes_max.bytes(),
        write_timeout: config.publish_timeout,
    })
}

pub(super) fn findings(outbox: &Outbox, node: NodeId) -> impl Iterator<Item = Finding> + use<> {
    let findings = outbox.status().leading.map(|leading| {
        let held = leading.held.filter(|held| held.at.elapsed() < HELD_REPORTED_FOR);
        [
            leading.failure.map(|cause| Finding::outbox_failing(node, cause)),
            held.map(|held| Finding::outbox_held(node, held.waited, &held.topic)),
            leading.refused_rows.map(|rows| Finding::outbox_rows_refused(node, rows.count, rows.newest)),
        ]
    });
    findings.into_iter().flatten().flatten()
}
