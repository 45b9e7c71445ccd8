//! Reads the files that a release has recorded, and compares them with what a node serves.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::process::Command;

use flate2::read::GzDecoder;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(super) fn unpack(archive: &Path, directory: &Path) {
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(directory).status();
    assert!(status.expect("tar is installed").success(), "{}", archive.display());
}

/// Reads a `.json.gz` file.
pub(super) fn read_json<T: DeserializeOwned>(file: &Path) -> T {
    let text = GzDecoder::new(File::open(file).expect("a file"));
    serde_json::from_reader(BufReader::new(text)).expect("JSON")
}

/// Asserts that two values are equal, except that objects may have gained fields.
pub(super) fn check_contains(path: &str, expected: &Value, found: &Value) {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => {
            for (name, expected) in expected {
                let found = found.get(name).unwrap_or_else(|| panic!("{path}/{name} is missing"));
                check_contains(&format!("{path}/{name}"), expected, found);
            }
        }
        (Value::Array(expected), Value::Array(found)) => {
            assert_eq!(found.len(), expected.len(), "the length of {path}");
            for (at, (expected, found)) in expected.iter().zip(found).enumerate() {
                check_contains(&format!("{path}/{at}"), expected, found);
            }
        }
        _ => assert_eq!(found, expected, "{path}"),
    }
}

/// The part of a message's id (`<epoch>-<position>`) that a restored cluster keeps.
pub(super) fn position(id: &Value) -> Value {
    id.as_str().and_then(|id| id.rsplit('-').next()).expect("an id").into()
}
