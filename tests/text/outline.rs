//! The headings of pages and of their tables, by which readers and screen readers find their way.

use std::sync::LazyLock;

use crate::documents::Page;
use crate::sources::{Violations, check_all, check_sample, read};

/// The files of the pages that a node serves, the first page first.
static MANUAL: LazyLock<Vec<String>> = LazyLock::new(|| {
    let contents = read("src/http/manual/contents.rs");
    let pages: Vec<_> = contents.split('"').filter(|text| text.ends_with(".md")).map(str::to_owned).collect();
    assert!(pages.len() > 10 && pages[0] == "docs/README.md", "{pages:?}");
    pages
});

#[test]
fn the_pages_of_the_manual_have_their_headings() {
    check_all(|file, text| if MANUAL.iter().any(|page| page == file) { check(file, text) } else { Vec::new() });
}

#[test]
fn the_docs_home_page_links_to_every_page_of_the_manual() {
    let home = Page::read("docs/README.md");
    let linked: Vec<String> = home.links().map(|(_, target)| home.follow(target).0).collect();
    let missing: Vec<_> = MANUAL.iter().skip(1).filter(|page| !linked.contains(page)).collect();
    assert!(missing.is_empty(), "docs/README.md lacks {missing:?}");
}

#[test]
fn a_missing_heading_is_found() {
    check_sample(check, "a.md", "# A\n## B\n| c | d |\n|---|--:|\n| | e |\n```\n#### f\n```\n### G\n## H\n", &[]);
    check_sample(check, "a.md", "## A\n", &["a.md:1: a heading of level 2 comes after one of level 0"]);
    check_sample(check, "a.md", "# A\n\n### B\n", &["a.md:3: a heading of level 3 comes after one of level 1"]);
    check_sample(check, "a.md", "# A\n\n| | b |\n|---|--:|\n", &["a.md:3: a column has no heading"]);
}

fn check(file: &str, text: &str) -> Violations {
    let page = Page::new(file, text);
    let (mut violations, mut last_level, mut at) = (Vec::new(), 0, 0);
    let mut lines = page.prose.split_inclusive('\n').peekable();
    while let Some(line) = lines.next() {
        let level = line.bytes().take_while(|byte| *byte == b'#').count();
        if level > last_level + 1 {
            violations.push((at, format!("a heading of level {level} comes after one of level {last_level}")));
        }
        if level > 0 {
            last_level = level;
        }
        let is_rule = |line: &&str| line.starts_with('|') && line.trim().chars().all(|sign| "|-: ".contains(sign));
        if lines.peek().is_some_and(|next| next.contains('-') && is_rule(next)) && line.replace(' ', "").contains("||")
        {
            violations.push((at, "a column has no heading".to_owned()));
        }
        at += line.len();
    }
    violations
}
