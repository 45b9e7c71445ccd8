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

/// Appends the fields that a later format version added. Defaults are omitted, so that the old encoding is unchanged.
pub(in crate::state) fn append_extension<T: Serialize + Default + PartialEq>(bytes: Vec<u8>, added: &T) -> Vec<u8> {
    if *added == T::default() { bytes } else { append(bytes, added) }
}

/// Reads a value without a version, and the fields that [`append_extension`] appended.
pub(in crate::state) fn decode_extended<T: DeserializeOwned, U: DeserializeOwned + Default>(
    bytes: &[u8],
) -> Result<(T, U), CodecError> {
    let (value, rest) = take(bytes)?;
    Ok((value, if rest.is_empty() { U::default() } else { decode_unversioned(rest)? }))
}

/// Appends the fields that two successive format versions added. Trailing defaults are omitted, so that the older
/// encodings are unchanged.
pub(in crate::state) fn append_two_extensions<T, U>(bytes: Vec<u8>, earlier: &T, later: &U) -> Vec<u8>
where
    T: Serialize + Default + PartialEq,
    U: Serialize + Default + PartialEq,
{
    if *later == U::default() { append_extension(bytes, earlier) } else { append(append(bytes, earlier), later) }
}

/// Reads a value without a version, and the fields that [`append_two_extensions`] appended.
pub(in crate::state) fn decode_with_two_extensions<T, U, V>(bytes: &[u8]) -> Result<(T, U, V), CodecError>
where
    T: DeserializeOwned,
    U: DeserializeOwned + Default,
    V: DeserializeOwned + Default,
{
    let (value, rest) = take(bytes)?;
    let (earlier, later) = if rest.is_empty() { Default::default() } else { decode_extended(rest)? };
    Ok((value, earlier, later))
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
