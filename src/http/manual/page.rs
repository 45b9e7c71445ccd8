//! A page of the manual as HTML: its text, and the menus around it.

use pulldown_cmark::{Alignment, CodeBlockKind, Event, HeadingLevel, Tag, TagEnd, html::push_html};

use super::code;
use super::contents::{CHAPTERS, Chapter, Page, pages};
use super::markdown::{Heading, escape_html, parse_page, to_relative_link};

/// The relative path to the node's root, from `/docs` and from the paths below it. All links are relative, so that a
/// proxy can serve the node below any path.
pub(super) const ROOT_URL_FROM_INDEX_PAGE: &str = "./";
pub(super) const ROOT_URL_FROM_SUBPAGE: &str = "../";

/// Renders a whole page. `root` is the prefix of its links.
pub(super) fn html(page: &Page, markdown: &str, root: &str) -> String {
    let (events, headings) = parse_page(page, markdown, root);
    let mut text = String::new();
    push_html(&mut text, with_labelled_cells(with_code_blocks(events.into_iter())));
    let text = text
        // Makes a wide table scrollable by keyboard too.
        .replace("<table>", "<div class=\"table\" tabindex=\"0\"><table>")
        .replace("</table>", "</table></div>");

    format!(
        include_str!("page.html"),
        root = root,
        title = escape_html(page.label),
        version = env!("CARGO_PKG_VERSION"),
        menu = CHAPTERS.iter().map(|chapter| menu(chapter, page, root)).collect::<String>(),
        text = text,
        neighbours = previous_and_next_links(page, root),
        outline = outline(&headings),
    )
}

fn with_code_blocks<'a>(mut events: impl Iterator<Item = Event<'a>>) -> impl Iterator<Item = Event<'a>> {
    std::iter::from_fn(move || {
        let event = events.next()?;
        let Event::Start(Tag::CodeBlock(kind)) = &event else { return Some(event) };
        let language: &str = if let CodeBlockKind::Fenced(language) = kind { language } else { "text" };

        // The parser emits a code block inside a list as one event per line, so the lines are joined. The loop also
        // consumes the block's end tag.
        let mut text = String::new();
        while let Some(Event::Text(part)) = events.next() {
            text.push_str(&part);
        }
        Some(Event::Html(code::html(language, &text).into()))
    })
}

/// Gives each cell the heading of its column, which a phone shows beside it, and a class for its alignment: the content
/// security policy forbids `style` attributes.
fn with_labelled_cells<'a>(events: impl Iterator<Item = Event<'a>>) -> impl Iterator<Item = Event<'a>> {
    let mut columns: Vec<(Alignment, String)> = Vec::new();
    let mut column = 0;
    let mut is_head = false;

    events.map(move |event| {
        match (&event, columns.get_mut(column)) {
            (Event::Start(Tag::Table(alignments)), _) => {
                columns = alignments.iter().map(|alignment| (*alignment, String::new())).collect();
            }
            (Event::Start(Tag::TableHead), _) => {
                column = 0;
                is_head = true;
            }
            (Event::End(TagEnd::TableHead | TagEnd::TableRow), _) => {
                column = 0;
                is_head = false;
            }
            (Event::End(TagEnd::TableCell), _) => column += 1,
            (Event::Text(text) | Event::Code(text), Some((_, heading))) if is_head => heading.push_str(text),
            (Event::Start(Tag::TableCell), Some((alignment, heading))) => {
                let class = if *alignment == Alignment::Right { " class=\"numeric\"" } else { "" };
                let label = escape_html(heading).replace('"', "&quot;");
                let tag = if is_head { format!("<th{class}>") } else { format!("<td{class} data-label=\"{label}\">") };
                return Event::Html(tag.into());
            }
            _ => {}
        }
        event
    })
}

fn menu(chapter: &Chapter, current: &Page, root: &str) -> String {
    let groups = chapter.pages.chunk_by(|_, next| next.is_nested).filter_map(<[Page]>::split_first);
    let entries: String = groups.map(|(page, nested)| menu_entry(page, nested, current, root)).collect();
    format!("<li><strong>{}</strong><ul>\n{entries}</ul></li>\n", chapter.title)
}

/// Renders the menu entry for a page and its child pages. The style sheet shows the children only while one of these
/// pages is open.
fn menu_entry(page: &Page, nested: &[Page], current: &Page, root: &str) -> String {
    let mark = if page.name == current.name { " aria-current=\"page\"" } else { "" };
    let link = link(page, mark, root);
    if nested.is_empty() {
        return format!("<li>{link}</li>\n");
    }

    let entries: String = nested.iter().map(|page| menu_entry(page, &[], current, root)).collect();
    format!("<li class=\"group\">{link}<ul>\n{entries}</ul></li>\n")
}

fn previous_and_next_links(current: &Page, root: &str) -> String {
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
            format!("<li class=\"{level}\"><a href=\"#{anchor}\">{}</a></li>\n", escape_html(text))
        })
        .collect()
}

fn link(page: &Page, attributes: &str, root: &str) -> String {
    format!("<a href=\"{}\"{attributes}>{}</a>", to_relative_link(page.url(), root), escape_html(page.label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_html_with_anchors_at_its_headings() {
        let text = "# A & B\n\n<!-- filled in -->\n## `Is` it, <b>?\n\n[here](presence.md) and [there](../src)\n\n|a|b|\n|---|--:|\n|c|1|\n## C\n## C\n```js\nif a < b\n```";
        let faq = pages().find(|page| page.name == "faq").expect("a page");
        let page = html(&Page { label: "A & B", ..*faq }, text, ROOT_URL_FROM_SUBPAGE);
        for part in [
            "<title>A &amp; B · repl</title>",
            "<li class=\"h2\"><a href=\"#is-it-b\">Is it, &lt;b&gt;?</a></li>",
            "<h2 id=\"is-it-b\">",
            "<p><a href=\"../docs/presence\">here</a> and there</p>",
            "<a href=\"../docs/faq\" aria-current=\"page\">",
            "<h2 id=\"c\">C</h2>\n<h2 id=\"c-1\">",
            "\" rel=\"prev\">",
            "<td data-label=\"a\">c</td><td class=\"numeric\" data-label=\"b\">1</td>",
            "<span class=\"keyword\">if</span> a &lt; b\n</code>",
        ] {
            assert!(page.contains(part), "{part} in {page}");
        }
        assert!(!page.contains("filled in"), "{page}");
    }
}
