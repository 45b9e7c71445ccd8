//! Records the topics whose newest outbox row was refused, so that `repl user` can explain the missing message.

use std::collections::{BTreeMap, HashMap};

use super::row::Reason;
use super::table::Waiting;
use crate::domain::TopicName;
use crate::node::Node;
use crate::state::OutboxRow;

/// Records each topic whose last row in `waiting` was refused. `invalid` lists the rows that failed validation.
///
/// Call this after publishing the rows, because a refusal is no longer reported once its topic stores another message.
pub(super) fn record(node: &Node, waiting: &Waiting, invalid: &[(OutboxRow, Option<Reason>)]) {
    let batch = node.outbox_batch();
    let refused =
        batch.rows.iter().filter_map(|(row, refusal)| Some((row.id, Reason::from(refusal.as_ref()?).to_string())));
    let invalid = invalid.iter().filter_map(|(row, reason)| Some((row.id, reason.as_ref()?.to_string())));
    let reasons: HashMap<_, _> = refused.chain(invalid).collect();
    if reasons.is_empty() {
        return;
    }

    let last_rows: BTreeMap<_, _> = waiting.rows().flatten().map(|(row, content)| (content.topic, row.id)).collect();
    for (topic, id) in last_rows {
        if let (Ok(topic), Some(reason)) = (TopicName::parse(topic), reasons.get(&id)) {
            node.record_refused_outbox_row(topic, id, reason);
        }
    }
}
