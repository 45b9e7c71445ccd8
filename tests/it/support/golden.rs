//! Golden files: texts that users see, stored so that every change of them is reviewed.

use std::env;
use std::fs;
use std::path::Path;

/// Compares a text with `tests/it/golden/<name>`, or writes it there with `UPDATE_GOLDENFILES=1` (`make golden`).
#[track_caller]
pub(crate) fn check(name: &str, text: &str) {
    check_at(&format!("tests/it/golden/{name}"), text);
}

/// Like [`check`], but for any file of the repository.
#[track_caller]
pub(crate) fn check_at(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    if env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        fs::write(&path, text).expect("the golden file can be written");
    }

    let golden = fs::read_to_string(&path).unwrap_or_default();
    similar_asserts::assert_eq!(golden: golden, actual: text, "{name} is out of date; `make golden` writes it");
}
