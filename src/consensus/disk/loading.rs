//! Reads the state machine and Raft's metadata from rows.

use super::replica::StoreMetadata;
use super::snapshot::SnapshotError;
use crate::consensus::codec;
use crate::state::{self, Machine, MachineBuilder, RestoreError, Salvage, rows};
use crate::storage::{Row, Store, StoreError};

type Loaded = Result<(Machine, StoreMetadata), SnapshotError>;

/// From a store, without reading its messages.
pub(super) fn load(store: &Store) -> Loaded {
    let before = store.range(&[], &rows::MESSAGE_ROWS.start, false);
    let after = store.range(&rows::MESSAGE_ROWS.end, &[u8::MAX], false);
    read_with(before.chain(after), |mut builder| {
        store.for_each_summary(RestoreError::Read, |key, summary| builder.summary(key, summary))?;
        Ok(builder.finish()?)
    })
}

/// From a store that lacks some of its packed rows: see [`Salvage`]. Reads all the others.
pub(super) fn salvage(store: &Store) -> Loaded {
    let before = store.range(&[], &rows::PACKED_ROWS.start, false);
    let after = store.range(&rows::PACKED_ROWS.end, &[u8::MAX], false);
    read_with(before.chain(after), |builder| {
        let mut salvage = Salvage::default();
        store.for_each_intact_row(RestoreError::Read, |key, value| salvage.add(key, value))?;
        Ok(salvage.finish(builder)?)
    })
}

/// From all rows. Without rows, nothing was applied.
pub(super) fn read(rows: impl Iterator<Item = Result<Row, StoreError>>) -> Loaded {
    read_with(rows, |builder| Ok(builder.finish()?))
}

/// Only Raft's metadata.
pub(super) fn metadata(store: &Store) -> Result<StoreMetadata, SnapshotError> {
    decode_metadata(store.get(&[rows::RESERVED_CONSENSUS])?)
}

fn decode_metadata(row: Option<Vec<u8>>) -> Result<StoreMetadata, SnapshotError> {
    Ok(row.map(|row| codec::decode(&row)).transpose()?.unwrap_or_default())
}

fn read_with(
    rows: impl Iterator<Item = Result<Row, StoreError>>,
    finish: impl FnOnce(MachineBuilder) -> Result<Machine, RestoreError<StoreError>>,
) -> Loaded {
    let mut metadata_row = None;
    let rows = rows.inspect(|row| {
        if let Ok((key, value)) = row
            && *key == [rows::RESERVED_CONSENSUS]
        {
            metadata_row = Some(value.clone());
        }
    });
    let machine = MachineBuilder::read(rows).and_then(finish).map_err(|error| match error {
        RestoreError::Read(error) => SnapshotError::Store(error),
        RestoreError::Row { source: source @ state::CodecError::Version { .. }, .. } => SnapshotError::Version(source),
        error => SnapshotError::Rows(error.to_string()),
    })?;
    Ok((machine, decode_metadata(metadata_row)?))
}
