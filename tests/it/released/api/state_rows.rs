//! `repl::state::rows` as released in 64f7c26. This file never changes: see [`super`].

use std::fmt::Debug;
use std::ops::RangeInclusive;

use repl::domain::{Message, Position, TopicName};
use repl::state::rows::{RESERVED_CONSENSUS, RowChange, decode_messages, message_row};
use repl::state::{CodecError, TopicId};

const _: u8 = RESERVED_CONSENSUS;
const _: fn(&TopicName, &[u8], &[u8]) -> Result<Vec<Message>, CodecError> = decode_messages;
const _: fn(TopicId, Position) -> RangeInclusive<Vec<u8>> = message_row;

variants! { RowChange {
    Put { key: Vec<u8>, value: Vec<u8> }, Delete { key: Vec<u8> },
    DeleteRange { keys: RangeInclusive<Vec<u8>>, keep_last: bool },
} }
implements! { RowChange: Send + Sync + Debug + Clone + Eq }
