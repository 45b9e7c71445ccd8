//! Packs consecutive records (messages or idempotency keys) of one topic into one row (key-value pair) of the
//! checkpoint store.
//!
//! A row costs the store a system call to read and 30 bytes of memory, however short it is. So a topic's new records
//! since the last checkpoint are packed into as few rows as possible. Rows are never appended to. A row is deleted when
//! the last of its records has been removed.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::state::log::codec::{self, CodecError};

/// The size limit of a row, which only a row with a single record may exceed. Reading one message reads its whole row.
const ROW_BYTES_MAX: usize = 8192;

/// An upper bound on the rows needed to pack `records` messages, which belong to `topics` topics and total `bytes`.
pub(in crate::state) fn row_count_upper_bound(records: usize, topics: usize, bytes: u64) -> usize {
    // Any two consecutive rows of a topic together exceed `ROW_BYTES_MAX`.
    let full = usize::try_from(bytes).unwrap_or(usize::MAX) / ROW_BYTES_MAX;
    records.min(full.saturating_mul(2).saturating_add(topics))
}

/// Packs numbered records, in order, into rows. Each row comes with the number of its first record; the other records
/// are preceded by the delta from the previous number.
pub(super) fn pack<T: Serialize>(records: impl Iterator<Item = (u64, T)>) -> impl Iterator<Item = (u64, Vec<u8>)> {
    let mut records = records.peekable();
    std::iter::from_fn(move || {
        let (first, record) = records.next()?;
        let mut row = codec::encode_unversioned(&record);
        let mut last = first;

        while let Some((number, record)) = records.peek() {
            let encoded = codec::encode_unversioned(&(number - last, record));
            if row.len() + encoded.len() > ROW_BYTES_MAX {
                break;
            }

            row.extend_from_slice(&encoded);
            last = *number;
            records.next();
        }
        Some((first, row))
    })
}

/// Decodes a packed row into its messages or idempotency keys, each with its position or number. Doesn't check their
/// order.
pub(super) fn unpack<T: DeserializeOwned>(first: u64, row: &[u8]) -> Result<Vec<(u64, T)>, CodecError> {
    let (record, mut rest) = codec::take(row)?;
    let mut records = vec![(first, record)];
    let mut last = first;

    while !rest.is_empty() {
        let ((delta, record), remaining): ((u64, T), _) = codec::take(rest)?;
        last = last.saturating_add(delta);
        records.push((last, record));
        rest = remaining;
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_are_packed_into_as_few_rows_as_possible(
            first in 0..u64::MAX / 2,
            lengths in prop::collection::vec((1_u64..1_000_000, 0_usize..3 * ROW_BYTES_MAX), 0..40),
        ) {
            let mut last = first;
            let records: Vec<_> = lengths
                .into_iter()
                .map(|(delta, length)| {
                    last += delta;
                    (last, "x".repeat(length))
                })
                .collect();
            let rows: Vec<_> = pack(records.iter().cloned()).collect();
            let unpacked = rows.iter().map(|(first, row)| unpack::<String>(*first, row).expect("just packed"));
            prop_assert_eq!(unpacked.clone().flatten().collect::<Vec<_>>(), records.clone());
            for ((_, row), records) in rows.iter().zip(unpacked) {
                prop_assert!(row.len() <= ROW_BYTES_MAX || records.len() == 1);
            }
            prop_assert!(rows.windows(2).all(|two| two[0].1.len() + two[1].1.len() + 10 > ROW_BYTES_MAX));
            let bytes: usize = rows.iter().map(|(_, row)| row.len() + 10).sum();
            prop_assert!(rows.len() <= row_count_upper_bound(records.len(), 1, bytes as u64));
        }
    }
}
