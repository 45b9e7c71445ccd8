//! The index for the manual's search: every section of every page.

use pulldown_cmark::{Event, Tag, TagEnd};
use serde::Serialize;

use super::contents::{CHAPTERS, Chapter, Page};
use super::markdown::parse_page;
use super::page::ROOT_URL_FROM_INDEX_PAGE;
use crate::http::Problem;

/// A heading, and what follows it up to the next one.
#[derive(Default, Serialize)]
pub(super) struct Section {
    url: String,
    chapter: &'static str,
    page: &'static str,
    heading: String,
    /// A line for each paragraph, list item and table row. ` · ` separates cells.
    text: String,
    /// The code blocks.
    code: String,
}

/// Returns the searchable sections. It leaves out the first page, which only links to the others, and headings without
/// text.
pub(super) fn sections() -> Result<Vec<Section>, Problem> {
    let mut sections = Vec::new();
    for chapter in CHAPTERS {
        for page in chapter.pages.iter().filter(|page| !page.name.is_empty()) {
            sections.extend(page_sections(chapter, page, page.text.read()?));
        }
    }
    sections.retain(|section| !section.text.is_empty() || !section.code.is_empty());
    Ok(sections)
}

fn page_sections(chapter: &Chapter, page: &Page, markdown: &str) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    let mut buffer = String::new();
    for event in parse_page(page, markdown, ROOT_URL_FROM_INDEX_PAGE).0 {
        match (event, sections.last_mut()) {
            (Event::Start(Tag::Heading { id: Some(anchor), .. }), _) => {
                let url = format!("{}#{anchor}", page.url());
                sections.push(Section { url, chapter: chapter.title, page: page.label, ..Section::default() });
            }
            (Event::Text(part) | Event::Code(part), _) => buffer.push_str(&part),
            (Event::SoftBreak | Event::HardBreak | Event::Start(Tag::Item), _) => buffer.push(' '),
            (Event::Start(Tag::TableCell), _) if !buffer.is_empty() => buffer.push_str(" · "),
            (Event::End(TagEnd::Heading(_)), Some(section)) => flush_line_buffer(&mut buffer, &mut section.heading),
            (Event::End(TagEnd::CodeBlock), Some(section)) => flush_line_buffer(&mut buffer, &mut section.code),
            (Event::End(TagEnd::Paragraph | TagEnd::Item | TagEnd::TableHead | TagEnd::TableRow), Some(section)) => {
                flush_line_buffer(&mut buffer, &mut section.text);
            }
            _ => {}
        }
    }
    sections
}

fn flush_line_buffer(line: &mut String, to: &mut String) {
    if !to.is_empty() {
        to.push('\n');
    }
    to.push_str(line.trim());
    line.clear();
}
