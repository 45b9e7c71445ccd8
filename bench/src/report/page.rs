//! Hand-written Markdown pages with generated results: the text between `<!-- name -->` and `<!-- /name -->` is
//! replaced, the rest stays.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::plot::Plot;
use crate::print_progress;

/// Replaces the text between the markers of a name, in the first of the pages that has them.
///
/// # Errors
/// A page can't be read or written.
pub(crate) fn fill(files: &[&Path], name: &str, text: &str) -> Result<()> {
    for file in files {
        let page = fs::read_to_string(file).with_context(|| format!("can't read {}", file.display()))?;
        if let Some(filled) = replace(&page, name, text) {
            return fs::write(file, filled).with_context(|| format!("can't write {}", file.display()));
        }
    }
    if let Some(file) = files.first() {
        print_progress(format_args!("{} has no markers for {name}:\n{text}", file.display()));
    }
    Ok(())
}

/// Writes plots to the folder that is named like the page.
///
/// # Errors
/// A file can't be written.
pub(crate) fn write_plots(file: &Path, plots: &[Plot]) -> Result<()> {
    let folder = file.with_extension("");
    for plot in plots {
        fs::create_dir_all(&folder).with_context(|| format!("can't create {}", folder.display()))?;
        let file = folder.join(plot.name).with_extension("svg");
        fs::write(&file, plot.svg()).with_context(|| format!("can't write {}", file.display()))?;
    }
    Ok(())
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
