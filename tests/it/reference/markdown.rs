//! The layout that all generated pages share.

/// The beginning of a page.
pub(super) fn page(title: &str, about: &str) -> String {
    format!("# {title}\n\n{about}\n\n*Generated from the code by `make golden`.*\n")
}

/// Wraps a paragraph at the width of the other pages. Lines after the first begin with `indent`.
pub(super) fn wrapped(text: &str, indent: &str) -> String {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("at least one line");
        if !line.is_empty() && line.chars().count() + word.chars().count() >= 120 {
            lines.push(format!("{indent}{word}"));
        } else {
            *line += if line.is_empty() { "" } else { " " };
            *line += word;
        }
    }
    lines.join("\n") + "\n"
}
