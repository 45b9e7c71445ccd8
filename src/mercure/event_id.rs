//! The ids that the hub gives to updates: cursors in the form of UUIDs, so that resuming is a seek on any node.
//!
//! The UUID has version 8 (RFC 9562, section 5.8). Its first 40 bits are the epoch, its last 62 the position.

use uuid::{Builder, Uuid};

use crate::domain::{Cursor, Epoch, Position};

/// In place of an id: before the oldest update that is kept.
pub(crate) const EARLIEST: &str = "earliest";

const POSITION_MASK: u64 = u64::MAX >> 2;

pub(crate) fn format(cursor: Cursor) -> String {
    let bits = Uuid::from_u64_pair(cursor.epoch.bits() << 24, cursor.position.get());
    Builder::from_custom_bytes(bits.into_bytes()).into_uuid().urn().to_string()
}

/// The position that an id stands for, if this cluster has made it. Control events have plain cursors as their ids.
pub(crate) fn parse(id: &str, epoch: Epoch) -> Option<Position> {
    if let Ok(cursor) = Cursor::parse(id) {
        return (cursor.epoch == epoch).then_some(cursor.position);
    }
    let (_, low) = Uuid::try_parse(id).ok()?.as_u64_pair();
    let position = Position::new(low & POSITION_MASK);
    (format(Cursor { epoch, position }) == id).then_some(position)
}
