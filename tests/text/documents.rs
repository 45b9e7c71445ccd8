//! The links of the documentation.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::sources::{read, root, tracked_files};

/// A page with spaces in place of its blocks of code.
pub(crate) struct Page {
    file: String,
    pub(crate) prose: String,
}

impl Page {
    pub(crate) fn read(file: &str) -> Self {
        Self::new(file, &read(file))
    }

    pub(crate) fn new(file: &str, text: &str) -> Self {
        let mut in_block = false;
        let mut prose = String::new();
        for line in text.lines() {
            let is_fence = line.trim_start().starts_with("```");
            in_block ^= is_fence;
            prose += &if in_block || is_fence { " ".repeat(line.len()) } else { line.to_owned() };
            prose.push('\n');
        }
        Self { file: file.to_owned(), prose }
    }

    /// The label and target of each link within the repository.
    pub(crate) fn links(&self) -> impl Iterator<Item = (&str, &str)> {
        self.prose.match_indices("](").filter_map(|(at, _)| {
            let target = self.prose[at + 2..].split(')').next()?;
            let label = self.prose[..at].rsplit('[').next()?;
            (!target.contains(':')).then_some((label, target))
        })
    }

    /// The anchors of its headings, as GitHub makes them.
    fn anchors(&self) -> Vec<String> {
        let headings = self.prose.lines().filter(|line| line.starts_with('#'));
        headings.map(|line| anchor(line.trim_start_matches('#').trim())).collect()
    }

    /// The file that a link leads to, from the root of the repository, and its anchor.
    pub(crate) fn follow<'a>(&self, target: &'a str) -> (String, &'a str) {
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        if path.is_empty() {
            return (self.file.clone(), anchor);
        }
        let mut found = PathBuf::new();
        for part in Path::new(&self.file).with_file_name(path).components() {
            match part {
                Component::ParentDir => drop(found.pop()),
                part => found.push(part),
            }
        }
        (found.to_string_lossy().into_owned(), anchor)
    }
}

fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn pages() -> BTreeMap<String, Page> {
    let files = tracked_files().into_iter().filter(|file| file.ends_with(".md") && root().join(file).exists());
    files.map(|file| (file.clone(), Page::read(&file))).collect()
}

/// Why a link is broken, or `None`.
fn check(pages: &BTreeMap<String, Page>, page: &Page, label: &str, target: &str) -> Option<String> {
    let (file, anchor) = page.follow(target);
    if !root().join(&file).exists() {
        return Some(format!("there is no {file}"));
    }
    if !anchor.is_empty() && !pages.get(&file).is_some_and(|page| page.anchors().iter().any(|known| known == anchor)) {
        return Some(format!("{file} has no heading {anchor}"));
    }
    // A label in backquotes names a test of the file.
    let test = label.strip_prefix('`').and_then(|label| label.strip_suffix('`')).filter(|_| is_test(&file))?;
    let title = if file.ends_with(".rs") { format!("fn {test}(") } else { test.to_owned() };
    (!read(&file).contains(&title)).then(|| format!("{file} has no test {test}"))
}

fn is_test(file: &str) -> bool {
    file.ends_with(".rs") || file.contains(".test.")
}

#[test]
fn every_link_in_the_documentation_resolves() {
    let pages = pages();
    let mut errors = Vec::new();
    for page in pages.values() {
        for (label, target) in page.links() {
            errors.extend(check(&pages, page, label, target).map(|what| format!("{}: {target}: {what}", page.file)));
        }
    }
    assert!(errors.is_empty(), "\n{}\n", errors.join("\n"));
    assert!(pages["README.md"].links().count() > 20, "links are found");
}

#[test]
fn a_broken_link_is_found() {
    let pages = pages();
    let page = Page { file: "docs/new.md".to_owned(), prose: "# A `b`, c\n".to_owned() };
    let found = |label: &str, target: &str| check(&pages, &page, label, target);
    assert_eq!(found("it", "../README.md#limits"), None);
    assert_eq!(found("it", "nowhere.md"), Some("there is no docs/nowhere.md".to_owned()));
    assert_eq!(found("it", "../README.md#nothing"), Some("README.md has no heading nothing".to_owned()));
    assert_eq!(found("`is_test`", "../tests/text/documents.rs"), None);
    assert!(found("`no_such_test`", "../tests/text/documents.rs").is_some());
    assert_eq!(page.anchors(), ["a-b-c"]);
}
