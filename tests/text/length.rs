//! The manual stays short enough to read. To make room, link to a rule in the reference instead of repeating it.

use crate::sources::{read, root, tracked_files};

const GUIDE_WORDS_MAX: usize = 60_000;
const MANUAL_WORDS_MAX: usize = 118_000;

/// Counts the words of the selected pages in `docs/` as `wc -w` does, code included.
fn count_words(is_selected: impl Fn(&str) -> bool) -> usize {
    let mut pages = tracked_files();
    pages.retain(|file| file.starts_with("docs/") && file.ends_with(".md") && root().join(file).exists());
    pages.retain(|page| is_selected(page));
    assert!(pages.len() > 10, "{pages:?}");
    pages.iter().map(|page| read(page).split_whitespace().count()).sum()
}

#[test]
fn the_guides_stay_within_their_word_limit() {
    let words = count_words(|page| !page.starts_with("docs/reference/"));
    assert!(words <= GUIDE_WORDS_MAX, "the guides have {words} words");
}

#[test]
fn the_whole_manual_stays_within_its_word_limit() {
    let words = count_words(|_| true);
    assert!(words <= MANUAL_WORDS_MAX, "docs/ has {words} words");
}
