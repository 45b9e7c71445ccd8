//! The records of a segment.
//!
//! ```text
//! crc32c u32 │ body length u32 │ synced_len u64 │ kind u8 │ body          (little endian)
//! ```
//!
//! The CRC covers everything after it and starts from the segment's random salt, so that neither a record of another
//! segment nor bytes in a message can be mistaken for a record.
//!
//! `synced_len` is the length up to which the segment was known to be on disk when the record was written. It proves
//! that everything before that offset was fsynced. Recovery thus tells damage from a torn, unacknowledged write.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::domain::LogIndex;

/// One change to the Raft log, as it is appended to a segment file.
#[derive(Clone, Debug)]
pub(super) enum Record {
    Entry {
        index: LogIndex,
        payload: Bytes,
    },
    Vote(Bytes),
    Committed(Bytes),
    /// Removes the entries from this index on.
    Truncate {
        from: LogIndex,
    },
    /// Removes the entries up to this index. `log_id` identifies the last of them.
    Purge {
        upto: LogIndex,
        log_id: Bytes,
    },
}

// These tags identify the kind of a record on disk. None is zero, so that the zeros that a file system may leave after
// a crash never form a valid record.
const KIND_ENTRY: u8 = 1;
const KIND_VOTE: u8 = 2;
const KIND_COMMITTED: u8 = 3;
const KIND_TRUNCATE: u8 = 4;
const KIND_PURGE: u8 = 5;

/// The length of a record's header: its checksum, its body's length, the segment's synced length, and its kind.
pub(super) const HEADER_BYTES: usize = 4 + 4 + 8 + 1;

impl Record {
    /// The maximum length of a record's body. It is far more than any entry needs, so a longer body means a bug or
    /// damage.
    pub(super) const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

    /// The bytes that an entry takes on disk in addition to its payload.
    pub(super) const ENTRY_OVERHEAD_BYTES: usize = HEADER_BYTES + 8;

    /// The length of the record on disk.
    pub(super) fn encoded_bytes(&self) -> usize {
        HEADER_BYTES + self.body_bytes()
    }

    pub(super) fn body_bytes(&self) -> usize {
        match self {
            Self::Entry { payload: bytes, .. } | Self::Purge { log_id: bytes, .. } => 8 + bytes.len(),
            Self::Vote(bytes) | Self::Committed(bytes) => bytes.len(),
            Self::Truncate { .. } => 8,
        }
    }

    pub(super) fn encode(&self, salt: u32, synced_len: u64, out: &mut Vec<u8>) {
        let (kind, index, bytes): (u8, Option<LogIndex>, &[u8]) = match self {
            Self::Entry { index, payload } => (KIND_ENTRY, Some(*index), payload),
            Self::Vote(vote) => (KIND_VOTE, None, vote),
            Self::Committed(id) => (KIND_COMMITTED, None, id),
            Self::Truncate { from } => (KIND_TRUNCATE, Some(*from), &[]),
            Self::Purge { upto, log_id } => (KIND_PURGE, Some(*upto), log_id),
        };
        let body_bytes = u32::try_from(self.body_bytes()).expect("bounded by BODY_BYTES_MAX");
        let index = index.map(|index| index.get().to_le_bytes());
        let index = index.as_ref().map_or(&[][..], |index| &index[..]);

        let mut header = [0; HEADER_BYTES - 4];
        let (length, rest) = header.split_at_mut(4);
        length.copy_from_slice(&body_bytes.to_le_bytes());
        let (synced, tag) = rest.split_at_mut(8);
        synced.copy_from_slice(&synced_len.to_le_bytes());
        tag.fill(kind);

        let crc = [&header[..], index, bytes].into_iter().fold(salt, crc32c::crc32c_append);
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(index);
        out.extend_from_slice(bytes);
    }
}

/// Whether `bytes`, which fail their checksum, are exactly the record of the entry `index`. This is assumed if the
/// length, kind and index fields all match.
pub(super) fn is_damaged_entry(bytes: &[u8], index: LogIndex) -> bool {
    let Some((&[_, _, _, _, l0, l1, l2, l3, .., kind], body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return false;
    };
    kind == KIND_ENTRY
        && u32::try_from(body.len()) == Ok(u32::from_le_bytes([l0, l1, l2, l3]))
        && body.starts_with(&index.get().to_le_bytes())
}

/// A record with a valid checksum that is not decoded yet.
#[derive(Debug)]
pub(super) struct RawRecord<'a> {
    /// The length up to which the segment had been fsynced when this record was written.
    pub(super) synced_len: u64,
    /// The length of the record on disk.
    pub(super) encoded_bytes: usize,
    kind: u8,
    body: &'a [u8],
}

impl<'a> RawRecord<'a> {
    /// The record at the start of `bytes`, if it is valid.
    pub(super) fn parse(bytes: &'a [u8], salt: u32) -> Option<Self> {
        Self::parse_with_synced_len(bytes, salt, &(0..=u64::MAX))
    }

    /// Scans a segment from the offset `from` for a valid record that was written after at least `synced_len_min` bytes
    /// had been fsynced. Returns the offset of the first such record.
    pub(super) fn search(segment: &'a [u8], salt: u32, from: usize, synced_len_min: u64) -> Option<usize> {
        (from..segment.len()).find(|&offset| {
            // Each record stores how much of the file was fsynced before it was written, which can't exceed its own
            // offset.
            let synced_lens = synced_len_min..=offset as u64;
            Self::parse_with_synced_len(segment.get(offset..).unwrap_or_default(), salt, &synced_lens).is_some()
        })
    }

    /// Parses the record at the start of `bytes`, if it is valid and its `synced_len` field is within `synced_lens`.
    /// The CRC is checked last, since that is expensive.
    fn parse_with_synced_len(bytes: &'a [u8], salt: u32, synced_lens: &RangeInclusive<u64>) -> Option<Self> {
        let (crc, covered) = bytes.split_first_chunk()?;
        let (length, rest) = covered.split_first_chunk()?;
        let (synced_len, rest) = rest.split_first_chunk()?;
        let (&kind, rest) = rest.split_first()?;
        let synced_len = u64::from_le_bytes(*synced_len);
        if !(KIND_ENTRY..=KIND_PURGE).contains(&kind) || !synced_lens.contains(&synced_len) {
            return None;
        }

        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        let body = rest.get(..length)?;
        let covered = covered.get(..HEADER_BYTES - 4 + length)?;
        if crc32c::crc32c_append(salt, covered) != u32::from_le_bytes(*crc) {
            return None;
        }

        Some(Self { synced_len, encoded_bytes: HEADER_BYTES + length, kind, body })
    }

    /// Decodes the record. Returns `None` if it is malformed.
    pub(super) fn decode(&self) -> Option<Record> {
        let indexed = || {
            let (index, rest) = self.body.split_first_chunk()?;
            Some((LogIndex::new(u64::from_le_bytes(*index)), Bytes::copy_from_slice(rest)))
        };
        match self.kind {
            KIND_ENTRY => indexed().map(|(index, payload)| Record::Entry { index, payload }),
            KIND_VOTE => Some(Record::Vote(Bytes::copy_from_slice(self.body))),
            KIND_COMMITTED => Some(Record::Committed(Bytes::copy_from_slice(self.body))),
            KIND_TRUNCATE => indexed().map(|(from, _)| Record::Truncate { from }),
            KIND_PURGE => indexed().map(|(upto, log_id)| Record::Purge { upto, log_id }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: u32 = 7;

    fn samples() -> Vec<Record> {
        let bytes = Bytes::from_static(b"some bytes");
        vec![
            Record::Entry { index: LogIndex::new(7), payload: bytes.clone() },
            Record::Entry { index: LogIndex::new(u64::MAX), payload: Bytes::new() },
            Record::Vote(bytes.clone()),
            Record::Committed(Bytes::new()),
            Record::Truncate { from: LogIndex::new(0) },
            Record::Purge { upto: LogIndex::new(3), log_id: bytes },
        ]
    }

    fn encoded(record: &Record) -> Vec<u8> {
        let mut bytes = Vec::new();
        record.encode(SALT, 42, &mut bytes);
        bytes
    }

    #[test]
    fn a_record_survives_encoding() {
        for record in samples() {
            let bytes = encoded(&record);
            assert_eq!(bytes.len(), record.encoded_bytes());
            let followed = [&bytes[..], b"what follows"].concat();
            let raw_record = RawRecord::parse(&followed, SALT).expect("intact");
            assert_eq!((raw_record.encoded_bytes, raw_record.synced_len), (bytes.len(), 42));
            assert_eq!(format!("{:?}", raw_record.decode()), format!("{:?}", Some(record)));
        }
    }

    #[test]
    fn truncated_and_changed_records_are_invalid() {
        for bytes in samples().iter().map(encoded) {
            for length in 0..bytes.len() {
                assert!(RawRecord::parse(&bytes[..length], SALT).is_none());
            }
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(RawRecord::parse(&flipped, SALT).is_none(), "bit {bit}");
            }
        }
    }

    #[test]
    fn a_record_of_another_segment_is_invalid() {
        let bytes = encoded(&samples()[0]);
        assert!(RawRecord::parse(&bytes, SALT + 1).is_none());
    }

    #[test]
    fn zeros_are_not_a_record() {
        for salt in [0, SALT] {
            assert!(RawRecord::parse(&[0; 64], salt).is_none());
        }
    }
}
