//! Reads the state machine and Raft's metadata from rows.

use std::iter;
use std::path::Path;

use super::replica::StoreMetadata;
use super::snapshot::SnapshotError;
use crate::consensus::codec;
use crate::state::{self, Contents, Machine, MachineBuilder, RestoreError, Salvage, UnindexedTopics, rows};
use crate::storage::{Row, Store, StoreError, exported_rows};

type Loaded = Result<(Machine, StoreMetadata), SnapshotError>;

/// Opens a store if `check` accepts it, and loads its rows while it verifies them, so that each is read once.
pub(super) fn open<E: From<StoreError>>(
    dir: &Path,
    check: impl FnOnce(&Store) -> Result<(), E>,
) -> Result<(Store, Loaded), E> {
    let (mut builder, mut added) = (MachineBuilder::over(UnindexedTopics::default()), Ok(()));
    let mut add = |key: &[u8], value: &[u8]| {
        if added.is_ok() {
            added = builder.row(key, value);
        }
    };
    let store = Store::open_if(dir, &mut add, check)?;
    let loaded = added.map_err(snapshot_error).and_then(|()| add_packed_rows(builder, &store));
    Ok((store, loaded))
}

/// From a store that is open, into the memory of earlier topics.
pub(super) fn load(store: &Store, earlier: UnindexedTopics) -> Loaded {
    let mut builder = MachineBuilder::over(earlier);
    for_each(unpacked_rows(store), |key, value| builder.row(key, value))?;
    add_packed_rows(builder, store)
}

/// From a store that lacks some of its packed rows: see [`Salvage`]. Reads all the others.
pub(super) fn salvage(store: &Store) -> Loaded {
    let (mut builder, mut salvage) = (MachineBuilder::over(UnindexedTopics::default()), Salvage::default());
    for_each(unpacked_rows(store), |key, value| builder.row(key, value).and_then(|()| salvage.add(key, value)))?;
    store.for_each_intact_row(RestoreError::Read, |key, value| salvage.add(key, value)).map_err(snapshot_error)?;
    Ok((salvage.finish(builder).map_err(|error| snapshot_error(error.into()))?, metadata(store)?))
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

/// Of messages, it reads only the summaries.
fn add_packed_rows(mut builder: MachineBuilder, store: &Store) -> Loaded {
    for_each(store.range(&rows::KEY_ROWS.start, &rows::KEY_ROWS.end, false), |key, value| builder.row(key, value))?;
    store.for_each_summary(RestoreError::Read, |key, summary| builder.summary(key, summary)).map_err(snapshot_error)?;
    Ok((builder.finish().map_err(|error| snapshot_error(error.into()))?, metadata(store)?))
}

fn for_each(
    mut rows: impl Iterator<Item = Result<Row, StoreError>>,
    mut add: impl FnMut(&[u8], &[u8]) -> Result<(), RestoreError<StoreError>>,
) -> Result<(), SnapshotError> {
    rows.try_for_each(|row| {
        let (key, value) = row?;
        add(&key, &value).map_err(snapshot_error)
    })
}

fn unpacked_rows(store: &Store) -> impl Iterator<Item = Result<Row, StoreError>> {
    store.range(&[], &rows::PACKED_ROWS.start, false).chain(store.range(&rows::PACKED_ROWS.end, &[u8::MAX], false))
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
