//! Versioned encoding: a version byte, then [postcard](https://postcard.jamesmunns.com/wire-format).

use std::convert::Infallible;

use postcard::{DeserializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// Bytes that this program can't read. A node that finds them in its log must stop: skipping an entry would make its
/// state diverge.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum CodecError {
    #[error("format version {found} is not known to this program, which reads version {expected}")]
    Version { found: u8, expected: u8 },
    #[error("no bytes")]
    Empty,
    #[error("the bytes are damaged")]
    Malformed(#[source] Option<DeserializerError<UnexpectedEnd, Infallible>>),
    #[error("{bytes} bytes follow the end of the value")]
    Trailing { bytes: usize },
}

pub(crate) fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    append(vec![version], value)
}

/// Encodes a value without a version byte. A checkpoint's rows use this, because it stores its version only once.
pub(crate) fn encode_unversioned<T: Serialize>(value: &T) -> Vec<u8> {
    // 128 bytes are enough for most rows. Growing the buffer in steps would take longer than the encoding itself.
    append(Vec::with_capacity(128), value)
}

/// Reads what [`encode_unversioned`] has written.
pub(crate) fn decode_unversioned<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, rest) = take(bytes)?;
    expect_end(rest)?;
    Ok(value)
}

/// A row to which later format versions have added fields, in the order of those versions. Trailing defaults are
/// omitted, so that the older encodings are unchanged.
pub(in crate::state) struct ExtendedRow {
    bytes: Vec<u8>,
    /// The length without the trailing defaults.
    needed_bytes: usize,
}

impl ExtendedRow {
    pub(in crate::state) fn new(bytes: Vec<u8>) -> Self {
        Self { needed_bytes: bytes.len(), bytes }
    }

    pub(in crate::state) fn with<T: Serialize + Default + PartialEq>(self, added: &T) -> Self {
        let bytes = append(self.bytes, added);
        let needed_bytes = if *added == T::default() { self.needed_bytes } else { bytes.len() };
        Self { bytes, needed_bytes }
    }

    pub(in crate::state) fn finish(mut self) -> Vec<u8> {
        self.bytes.truncate(self.needed_bytes);
        self.bytes
    }
}

/// Reads the next fields of an [`ExtendedRow`], and moves `rest` past them.
pub(in crate::state) fn take_extension<T: DeserializeOwned + Default>(rest: &mut &[u8]) -> Result<T, CodecError> {
    if rest.is_empty() {
        return Ok(T::default());
    }
    let (added, remaining) = take(rest)?;
    *rest = remaining;
    Ok(added)
}

/// Reads an [`ExtendedRow`] that has no version, and was extended once.
pub(in crate::state) fn decode_extended<T: DeserializeOwned, U: DeserializeOwned + Default>(
    bytes: &[u8],
) -> Result<(T, U), CodecError> {
    let (value, mut rest) = take(bytes)?;
    let added = take_extension(&mut rest)?;
    expect_end(rest)?;
    Ok((value, added))
}

pub(in crate::state) fn append<T: Serialize>(mut bytes: Vec<u8>, value: &T) -> Vec<u8> {
    postcard::to_extend(value, &mut bytes).expect("our types can be serialised, and a vector can grow");
    bytes
}

/// Reads a value, and returns the bytes after it.
pub(in crate::state) fn take<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CodecError> {
    postcard::take_from_bytes(bytes).map_err(|error| CodecError::Malformed(Some(error)))
}

/// Checks that no bytes are left.
pub(in crate::state) fn expect_end(rest: &[u8]) -> Result<(), CodecError> {
    if rest.is_empty() { Ok(()) } else { Err(CodecError::Trailing { bytes: rest.len() }) }
}
