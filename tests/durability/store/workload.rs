//! The workloads of the checkpoint store.

use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use repl::testing::{Change, Store};

use super::files;
use super::generations::{self, Model};
use crate::workload::{Fsync, Workload};

/// How a store gets from one generation (numbered test commit) to the next.
pub(crate) trait Generations: Default {
    const NAME: &'static str;
    const STEPS: u64;
    const STEP_TIME_MAX: Duration;

    /// The changes of a generation.
    fn changes(generation: u64) -> Vec<Change>;

    /// Advances the store to the next generation. `_scratch_dir` is a directory for other files.
    fn advance(store: Store, _scratch_dir: &Path, generation: u64) -> Store {
        store.commit(Self::changes(generation)).expect("commits");
        store
    }
}

/// Commits with rows of all sizes, which fill one or a few of sled's segments.
#[derive(Default)]
pub(crate) struct MixedRowSizes;

impl Generations for MixedRowSizes {
    const NAME: &'static str = "store-mixed";
    const STEPS: u64 = 24;
    const STEP_TIME_MAX: Duration = Duration::from_millis(30);

    fn changes(generation: u64) -> Vec<Change> {
        generations::changes(generation)
    }
}

/// Commits that write, overwrite and delete megabytes, so that sled moves rows, and truncates its file in a separate thread.
#[derive(Default)]
pub(crate) struct LargeCommits;

impl Generations for LargeCommits {
    const NAME: &'static str = "store-large";
    const STEPS: u64 = 16;
    const STEP_TIME_MAX: Duration = Duration::from_millis(200);

    fn changes(generation: u64) -> Vec<Change> {
        generations::large_changes(generation)
    }
}

/// Imports each generation from the export of another store.
#[derive(Default)]
pub(crate) struct SnapshotImports;

impl Generations for SnapshotImports {
    const NAME: &'static str = "store-imported";
    const STEPS: u64 = 8;
    const STEP_TIME_MAX: Duration = Duration::from_millis(400);

    fn changes(generation: u64) -> Vec<Change> {
        generations::changes(generation)
    }

    fn advance(store: Store, scratch_dir: &Path, generation: u64) -> Store {
        let source = Store::open(&scratch_dir.join("source")).expect("opens");
        // After a crash between the export and the import, the source is ahead.
        if generations::number(&source) < generation {
            source.commit(Self::changes(generation)).expect("commits");
        }
        let export = source.export(&scratch_dir.join("rows")).expect("exports");
        store.import(&export.file).expect("imports")
    }
}

/// Commits one generation after the other.
#[derive(Default)]
pub(crate) struct StoreWorkload<G> {
    model: Model,
    strategy: PhantomData<G>,
}

impl<G: Generations> Workload for StoreWorkload<G> {
    const NAME: &'static str = G::NAME;
    const STEPS: u64 = G::STEPS;
    const STEP_TIME_MAX: Duration = G::STEP_TIME_MAX;
    const IN_FLIGHT_MAX: u64 = 1;

    fn run(dir: &Path, _seed: u64, fsync: Fsync, acknowledge: impl Fn(u64) + Clone + Send + 'static) {
        let path = dir.join("store");
        let opened = match fsync {
            Fsync::Enabled => Store::open(&path),
            Fsync::Skipped => Store::open_without_sync(&path),
        };
        let mut store = opened.expect("opens");
        let next = generations::number(&store) + 1;
        for step in 0..u64::MAX {
            store = G::advance(store, dir, next + step);
            acknowledge(step);
        }
    }

    fn verify(&mut self, dir: &Path, _seed: u64, acknowledged: Option<u64>) -> Result<u64, String> {
        let path = dir.join("store");
        let store = Store::open(&path).map_err(|error| error.to_string())?;
        let acknowledged = self.model.generation + acknowledged.map_or(0, |last| last + 1);
        let found = generations::number(&store);
        let Some(extra_steps) = found.checked_sub(acknowledged) else {
            return Err(format!("generation {acknowledged} was acknowledged, found {found}"));
        };
        self.model.advance(found, G::changes);
        if files::rows(&store) != self.model.rows {
            return Err(format!("not all rows belong to generation {found}"));
        }
        match files::names(&path) {
            names if names.len() == 3 => Ok(extra_steps),
            names => Err(format!("more than the lock, the segments and one database: {names:?}")),
        }
    }
}

#[test]
fn sled_truncates_its_file_under_large_commits() {
    let dir = crate::directory_in_memory();
    let mut store = Store::open(dir.path()).expect("opens");
    let mut sizes = Vec::new();
    // The timing depends on sled's threads.
    for generation in 1..=60 {
        store = LargeCommits::advance(store, dir.path(), generation);
        sizes.push(files::read_when_stable(&dir.path().join(files::db(dir.path()).expect("a database"))).len());
        if sizes.iter().max() > sizes.last() {
            return;
        }
    }
    unreachable!("its sizes after each commit were {sizes:?}");
}
