//! A page of the manual as HTML: its text, and the menus around it.

use pulldown_cmark::{Event, HeadingLevel, html::push_html};

use super::contents::{CHAPTERS, Chapter, Page, pages};
use super::markdown::{Heading, parsed, relative};

/// The relative path to the node's root, from `/docs` and from the paths below it. All links are relative, so that a
/// proxy can serve the node below any path.
pub(super) const ROOT_URL_FROM_INDEX_PAGE: &str = "./";
pub(super) const ROOT_URL_FROM_SUBPAGE: &str = "../";

/// The whole page. `root` is the prefix of its links.
pub(super) fn html(page: &Page, markdown: &str, root: &str) -> String {
    let (events, headings) = parsed(page, markdown, root);
    let mut text = String::new();
    push_html(&mut text, events.into_iter());
    let text = text
        // The content security policy forbids `style` attributes.
        .replace(" style=\"text-align: right\"", " class=\"numeric\"")
        // Makes wide content scrollable by keyboard too.
        .replace("<pre>", "<pre tabindex=\"0\">")
        .replace("<table>", "<div class=\"table\" tabindex=\"0\"><table>")
        .replace("</table>", "</table></div>");
    format!(
        include_str!("page.html"),
        root = root,
        title = escaped(page.label),
        version = env!("CARGO_PKG_VERSION"),
        menu = CHAPTERS.iter().map(|chapter| menu(chapter, page, root)).collect::<String>(),
        text = text,
        neighbours = neighbours(page, root),
        outline = outline(&headings),
    )
}

fn menu(chapter: &Chapter, current: &Page, root: &str) -> String {
    let entry = |page: &Page| {
        let mark = if page.name == current.name { " aria-current=\"page\"" } else { "" };
        format!("<li>{}</li>\n", link(page, mark, root))
    };
    let entries: String = chapter.pages.iter().map(entry).collect();
    format!("<li><strong>{}</strong><ul>\n{entries}</ul></li>\n", chapter.title)
}

fn neighbours(current: &Page, root: &str) -> String {
    let previous = pages().take_while(|page| page.name != current.name).last();
    let next = pages().skip_while(|page| page.name != current.name).nth(1);
    let both = [(previous, " rel=\"prev\""), (next, " rel=\"next\"")];
    both.into_iter().filter_map(|(page, relation)| Some(link(page?, relation, root))).collect()
}

fn outline(headings: &[Heading]) -> String {
    headings
        .iter()
        .filter(|(level, ..)| matches!(level, HeadingLevel::H2 | HeadingLevel::H3))
        .map(|(level, text, anchor)| {
            format!("<li class=\"{level}\"><a href=\"#{anchor}\">{}</a></li>\n", escaped(text))
        })
        .collect()
}

fn link(page: &Page, attributes: &str, root: &str) -> String {
    format!("<a href=\"{}\"{attributes}>{}</a>", relative(page.url(), root), escaped(page.label))
}

fn escaped(text: &str) -> String {
    let mut html = String::new();
    push_html(&mut html, std::iter::once(Event::Text(text.into())));
    html
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_html_with_anchors_at_its_headings() {
        let text = "# A & B\n\n<!-- filled in -->\n## `Is` it, <b>?\n\n[here](presence.md) and [there](../src)\n\n|a|b|\n|---|--:|\n|c|1|\n## C\n## C";
        let faq = pages().find(|page| page.name == "faq").expect("a page");
        let page = html(&Page { label: "A & B", ..*faq }, text, ROOT_URL_FROM_SUBPAGE);
        for part in [
            "<title>A &amp; B · repl</title>",
            "<li class=\"h2\"><a href=\"#is-it-b\">Is it, &lt;b&gt;?</a></li>",
            "<h2 id=\"is-it-b\">",
            "<p><a href=\"../docs/presence\">here</a> and there</p>",
            "<a href=\"../docs/faq\" aria-current=\"page\">",
            "<h2 id=\"c\">C</h2>\n<h2 id=\"c-1\">",
            "<a href=\"../docs/messages\" rel=\"prev\">",
            "<td>c</td><td class=\"numeric\">1</td>",
        ] {
            assert!(page.contains(part), "{part} in {page}");
        }
        assert!(!page.contains("filled in"), "{page}");
    }
}
