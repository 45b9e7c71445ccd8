//! The ids that the Mercure hub assigns to updates: cursors encoded as UUIDs, so that resuming is a seek on any node.
//!
//! UUID version 8 (RFC 9562, section 5.8): the first 40 bits are the cluster's epoch, the last 62 the message position.
//! The epoch is the id of the cluster's history.

use uuid::{Builder, Uuid};

use crate::domain::{Cursor, Epoch, Position};

/// Reserved id: resume from the oldest retained update.
pub(crate) const EARLIEST: &str = "earliest";

const POSITION_MASK: u64 = u64::MAX >> 2;

pub(crate) fn format(cursor: Cursor) -> String {
    let bits = Uuid::from_u64_pair(cursor.epoch.bits() << 24, cursor.position.get());
    Builder::from_custom_bytes(bits.into_bytes()).into_uuid().urn().to_string()
}

/// The position encoded in an id, if this cluster issued it. Also accepts plain cursors, which are the ids of
/// the broker's own SSE events (`repl.*`).
pub(crate) fn parse(id: &str, epoch: Epoch) -> Option<Position> {
    if let Ok(cursor) = Cursor::parse(id) {
        return (cursor.epoch == epoch).then_some(cursor.position);
    }

    let (_, low) = Uuid::try_parse(id).ok()?.as_u64_pair();
    let position = Position::new(low & POSITION_MASK);
    (format(Cursor { epoch, position }) == id).then_some(position)
}
