//! The form of the changelog.

use crate::sources::read;

/// The instructions for an upgrade send operators to this section, so it must exist even if it says "Nothing".
#[test]
fn the_notes_of_each_release_begin_with_before_you_upgrade() {
    let changelog = read("CHANGELOG.md");
    let (with_notes, _) = changelog.split_once("\n## Earlier releases\n").expect("the list of earlier releases");
    let releases: Vec<_> = with_notes.split("\n## ").skip(1).filter_map(|release| release.split_once("\n\n")).collect();
    assert!(!releases.is_empty());

    for (version, notes) in releases {
        assert!(notes.starts_with("### Before you upgrade\n"), "the notes of {version} begin otherwise");
    }
}
