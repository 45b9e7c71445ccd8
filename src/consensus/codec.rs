//! Encoding of this module's types, on disk and on the wire: [postcard](https://postcard.jamesmunns.com/wire-format).
//!
//! Raft entries have their own format, in the log and in append requests:
//!
//! ```text
//! kind u8 · term u64 big-endian · payload
//! kind 0  blank
//! kind 1  normal: an encoded `state::Entry`, not copied when decoded
//! kind 2  membership, postcard
//! ```
//!
//! The index is not part of the bytes: the log and the append request know it.

use std::io;

use std::convert::Infallible;

use bytes::{BufMut, Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use postcard::{DeserializerError, UnexpectedEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

use super::types::{LogId, Proposal, RaftEntry};
use crate::state::{Command, Entry};

/// The bytes can't be decoded.
#[derive(Debug, Error)]
#[error("the data is corrupt, or was encoded by an incompatible version")]
pub struct CodecError(#[source] pub(super) Option<DeserializerError<UnexpectedEnd, Infallible>>);

pub(crate) fn encode<T: Serialize>(message: &T) -> Bytes {
    postcard::to_vec(message).expect("messages hold nothing that postcard can't write").into()
}

/// Decodes a message. Trailing bytes are ignored, because a later version may have added fields.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_first(bytes).map(|(message, _)| message)
}

/// Decodes the message at the start of `bytes`, and also returns the remaining bytes.
pub(crate) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CodecError> {
    postcard::take_from_bytes(bytes).map_err(|error| CodecError(Some(error)))
}

/// Deserializes the last field of a message. Returns the default if the sender has omitted it.
pub(crate) fn default_if_absent<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    field: D,
) -> Result<T, D::Error> {
    T::deserialize(field).or_else(|_| Ok(T::default()))
}

/// The commands in an entry of the log. Raft's own entries have none.
pub(crate) fn decode_commands(index: u64, bytes: &Bytes) -> io::Result<Vec<Command>> {
    match decode_entry(index, bytes)?.payload {
        EntryPayload::Normal(proposal) => Ok(Entry::decode(&proposal.0).map_err(io::Error::other)?.commands),
        EntryPayload::Blank | EntryPayload::Membership(_) => Ok(Vec::new()),
    }
}

const ENTRY_KIND_BLANK: u8 = 0;
const ENTRY_KIND_NORMAL: u8 = 1;
const ENTRY_KIND_MEMBERSHIP: u8 = 2;

const ENTRY_HEADER_LEN: usize = 1 + size_of::<u64>();

pub(super) fn encode_entry(entry: &RaftEntry) -> Bytes {
    let term = *entry.log_id.leader_id;
    let (kind, payload) = match &entry.payload {
        EntryPayload::Blank => (ENTRY_KIND_BLANK, Bytes::new()),
        EntryPayload::Normal(proposal) => (ENTRY_KIND_NORMAL, proposal.0.clone()),
        EntryPayload::Membership(membership) => (ENTRY_KIND_MEMBERSHIP, encode(membership)),
    };

    let mut bytes = BytesMut::with_capacity(ENTRY_HEADER_LEN + payload.len());
    bytes.put_u8(kind);
    bytes.put_u64(term);
    bytes.put(payload);
    bytes.freeze()
}

/// Decodes the Raft entry that is stored under `index`.
///
/// # Errors
/// The bytes are not an entry. Their checksum was right, so another version of the program wrote them.
pub(super) fn decode_entry(index: u64, bytes: &Bytes) -> io::Result<RaftEntry> {
    let term = bytes.get(1..ENTRY_HEADER_LEN).and_then(|term| <[u8; 8]>::try_from(term).ok());
    let term = term.ok_or_else(|| io::Error::other(format!("entry {index} is too short")))?;
    let log_id = LogId { leader_id: u64::from_be_bytes(term).into(), index };

    let payload = bytes.slice(ENTRY_HEADER_LEN..);
    let payload = match bytes.first() {
        Some(&ENTRY_KIND_BLANK) => EntryPayload::Blank,
        Some(&ENTRY_KIND_NORMAL) => EntryPayload::Normal(Proposal(payload)),
        Some(&ENTRY_KIND_MEMBERSHIP) => EntryPayload::Membership(decode(&payload).map_err(io::Error::other)?),
        _ => return Err(io::Error::other(format!("entry {index} is of a kind that this version doesn't know"))),
    };
    Ok(RaftEntry::new(log_id, payload))
}
