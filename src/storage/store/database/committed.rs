//! What a database holds, in memory and as a plain file beside sled's.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::{add_crc, strip_crc};
use crate::storage::durable::temp_path;
use crate::storage::store::contents::SledRows;

const FILE: &str = "copy";

/// The number of commits, the rows and the manifest, in postcard.
type Encoded<'a> = (u64, Vec<(&'a [u8], &'a [u8])>, Vec<(u64, &'a [u8])>);

/// All that a database holds after one of its commits.
#[derive(Clone, Debug, Default)]
pub(in crate::storage::store) struct Committed {
    /// How many it has had.
    pub(super) commits: u64,
    pub(in crate::storage::store) rows: Arc<SledRows>,
    /// The records of the segments, by number.
    pub(in crate::storage::store) manifest: BTreeMap<u64, Arc<[u8]>>,
}

impl Committed {
    /// Call it once sled's commit is durable. The file is needed only if sled's is damaged, so it is not synced, and may be
    /// missing.
    pub(super) fn save(&self, dir: &Path) {
        let rows = self.rows.iter().map(|(key, value)| (key.as_slice(), &**value)).collect();
        let manifest = self.manifest.iter().map(|(number, record)| (*number, &**record)).collect();
        let encoded = postcard::to_stdvec::<Encoded<'_>>(&(self.commits, rows, manifest)).expect("a vector can grow");
        let (path, temp) = (dir.join(FILE), temp_path(&dir.join(FILE)));
        if fs::write(&temp, add_crc(FILE, &encoded)).and_then(|()| fs::rename(&temp, &path)).is_err() {
            let _ = [temp, path].map(fs::remove_file);
        }
    }

    /// `None` if the file is missing or damaged.
    pub(super) fn load(dir: &Path) -> Option<Self> {
        Self::decode(strip_crc(FILE, &fs::read(dir.join(FILE)).ok()?)?)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (commits, rows, manifest): Encoded<'_> = postcard::from_bytes(bytes).ok()?;
        let rows = Arc::new(rows.into_iter().map(|(key, value)| (key.to_vec(), value.into())).collect());
        Some(Self { commits, rows, manifest: manifest.into_iter().map(|(at, record)| (at, record.into())).collect() })
    }
}
