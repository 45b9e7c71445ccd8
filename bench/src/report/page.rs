//! A hand-written Markdown page with generated results: the text between `<!-- name -->` and `<!-- /name -->` is
//! replaced, the rest stays.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::plot::Plot;
use crate::print_progress;

/// Replaces the text between the markers of each name. Plots go to the folder named like the page.
///
/// # Errors
/// The page can't be read or written.
pub(crate) fn fill(file: &Path, parts: &[(String, String)], plots: &[Plot]) -> Result<()> {
    let mut page = fs::read_to_string(file).with_context(|| format!("can't read {}", file.display()))?;
    for (name, text) in parts {
        match replace(&page, name, text) {
            Some(filled) => page = filled,
            None => print_progress(format_args!("{} has no markers for {name}:\n{text}", file.display())),
        }
    }
    let folder = file.with_extension("");
    for plot in plots {
        fs::create_dir_all(&folder).with_context(|| format!("can't create {}", folder.display()))?;
        let file = folder.join(plot.name).with_extension("svg");
        fs::write(&file, plot.svg()).with_context(|| format!("can't write {}", file.display()))?;
    }
    fs::write(file, page).with_context(|| format!("can't write {}", file.display()))
}

fn replace(page: &str, name: &str, text: &str) -> Option<String> {
    let (begin, end) = (format!("<!-- {name} -->\n"), format!("<!-- /{name} -->"));
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    Some(format!("{before}{begin}{}\n{end}{after}", text.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_between_markers_is_replaced() {
        let page = "a\n<!-- x -->\nold\n<!-- /x -->\nb\n";
        let filled = replace(page, "x", "new\n").expect("the markers exist");
        assert_eq!(filled, "a\n<!-- x -->\nnew\n<!-- /x -->\nb\n");
        assert_eq!(replace(&filled, "x", "new\n").as_deref(), Some(&*filled));
        assert_eq!(replace(page, "y", "new"), None);
    }
}
