//! Helpers for the key-value rows and the files of stores.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use repl::testing::{Change, Store};

/// The path of sled's file in a new store.
pub(crate) const DB: &str = "state-1/db";

pub(crate) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The path of sled's current file in a store.
pub(crate) fn db(dir: &Path) -> Option<PathBuf> {
    let generation = names(dir).iter().filter_map(|name| name.strip_prefix("state-")?.parse::<u64>().ok()).max()?;
    Some(PathBuf::from(format!("state-{generation}/db")))
}

/// The key of a topic (2), a tombstone (5), a member (8) or the like.
pub(crate) fn numbered_key(kind: u8, number: u64) -> Vec<u8> {
    [&[kind][..], &number.to_be_bytes()].concat()
}

/// Applies changes as a commit does.
pub(crate) fn commit(rows: &mut Rows, changes: Vec<Change>) {
    let before = rows.clone();
    for change in changes {
        match change {
            Change::Put { key, value } => drop(rows.insert(key, value)),
            Change::Delete { key } => drop(rows.remove(&key)),
            Change::DeleteRange { keys, keep_last } => {
                let mut range = before.range(keys);
                if keep_last {
                    range.next_back();
                }
                range.for_each(|(key, _)| drop(rows.remove(key)));
            }
        }
    }
}

/// Reads all rows of a store.
pub(crate) fn rows(store: &Store) -> Rows {
    store.all().collect::<Result<_, _>>().expect("intact rows")
}

/// sled's file, after its threads have truncated it.
pub(crate) fn read_when_stable(db: &Path) -> Vec<u8> {
    let read = || fs::read(db).expect("reads");
    let (mut last, mut again) = (read(), read());
    while last != again {
        (last, again) = (again, read());
    }
    last
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("creates");
    for entry in fs::read_dir(from).expect("reads") {
        let entry = entry.expect("reads");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("has a type").is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("copies");
        }
    }
}

/// The names in a directory.
pub(crate) fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .expect("reads")
        .map(|entry| entry.expect("reads").file_name().into_string().expect("UTF-8"))
        .collect();
    names.sort();
    names
}
