//! Builds the outbox's options from the settings, and reports the outbox's health warnings.

use crate::config::Config;
use crate::domain::NodeId;
use crate::health::Finding;
use crate::outbox::{Options, Outbox};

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
        [
            leading.failure.map(|cause| Finding::outbox_failing(node, cause)),
            leading.refused_rows.map(|rows| Finding::outbox_rows_refused(node, rows.count, rows.newest)),
        ]
    });
    findings.into_iter().flatten().flatten()
}
