//! Reads the state machine and Raft's metadata from rows.

use std::iter;
use std::path::Path;

use super::replica::StoreMetadata;
use super::snapshot::SnapshotError;
use crate::consensus::codec;
use crate::state::{self, Contents, Machine, MachineBuilder, RestoreError, Salvage, rows};
use crate::storage::{Row, Store, StoreError, exported_rows};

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

/// Checks that an exported file is whole, and that a node could start from its rows. Takes bounded memory, unless the file is a pipe.
pub(super) fn check(file: &Path) -> Result<(Contents, StoreMetadata), SnapshotError> {
    let mut metadata_row = None;
    let mut rows = exported_rows(file)?.inspect(|row| keep_metadata(row, &mut metadata_row)).peekable();
    let contents = if file.is_file() {
        Machine::check(rows, || exported_rows(file))
    } else {
        // A pipe can be read only once, so the rows up to the last topic are kept.
        let is_head = |(key, _): &Row| key.as_slice() < rows::PACKED_ROWS.start.as_slice();
        let head = iter::from_fn(|| rows.next_if(|row| row.as_ref().is_ok_and(is_head)));
        let head: Vec<Row> = head.collect::<Result<_, _>>()?;
        let reread = || head.iter().cloned().map(Ok);
        Machine::check(reread().chain(rows), || Ok(reread()))
    };
    Ok((contents.map_err(snapshot_error)?, decode_metadata(metadata_row)?))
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
    let rows = rows.inspect(|row| keep_metadata(row, &mut metadata_row));
    let machine = MachineBuilder::read(rows).and_then(finish).map_err(snapshot_error)?;
    Ok((machine, decode_metadata(metadata_row)?))
}

fn keep_metadata(row: &Result<Row, StoreError>, metadata_row: &mut Option<Vec<u8>>) {
    if let Ok((key, value)) = row
        && *key == [rows::RESERVED_CONSENSUS]
    {
        *metadata_row = Some(value.clone());
    }
}

fn snapshot_error(error: RestoreError<StoreError>) -> SnapshotError {
    match error {
        RestoreError::Read(error) => SnapshotError::Store(error),
        RestoreError::Row { source: source @ state::CodecError::Version { .. }, .. } => SnapshotError::Version(source),
        error => SnapshotError::Rows(error.to_string()),
    }
}
