//! Redirects for pages and sections of the manual that have moved since a release. `moved.txt` lists them.

use crate::http::Problem;
use crate::http::asset::{Asset, asset};

const REDIRECT_LIST: Asset = asset!("src/http/manual/moved.txt");

/// The new location of a page that has moved, relative to `/docs/`.
pub(super) fn page_redirect(name: &str) -> Result<Option<String>, Problem> {
    Ok(parse_redirects(&REDIRECT_LIST.read()?).find(|(old, _)| *old == name).map(|(_, new)| new.to_owned()))
}

/// The former anchors of a page, each with the new location of its section.
pub(super) fn section_redirects(page: &str) -> Result<Vec<(String, String)>, Problem> {
    let list = REDIRECT_LIST.read()?;
    let moved = parse_redirects(&list).filter_map(|(old, new)| Some((old.strip_prefix(page)?.strip_prefix('#')?, new)));
    Ok(moved.map(|(anchor, new)| (anchor.to_owned(), new.to_owned())).collect())
}

fn parse_redirects(list: &str) -> impl Iterator<Item = (&str, &str)> {
    list.lines().filter(|line| !line.starts_with("//")).filter_map(|line| line.split_once(' '))
}
