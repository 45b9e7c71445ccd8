//! Parses a page, and adapts its links and headings to the manual.

use std::path::{Component, Path, PathBuf};

use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd, html::push_html};

use super::contents::{Page, pages, picture_named};

/// A heading's level, text and anchor.
pub(super) type Heading = (HeadingLevel, String, String);

/// Parses a page's Markdown, and returns its events and headings. `root` is the relative URL of the node's root, with
/// which links to this node begin.
pub(super) fn parse_page<'a>(page: &Page, markdown: &'a str, root: &str) -> (Vec<Event<'a>>, Vec<Heading>) {
    let mut events: Vec<_> =
        rewrite_links(page.file, root, Parser::new_ext(markdown, Options::ENABLE_TABLES)).collect();
    if page.name == "settings" {
        bold_to_headings(&mut events);
    }
    let headings = add_anchors(&mut events);
    (events, headings)
}

/// Makes a link to this node relative. Other links are unchanged.
pub(super) fn to_relative_link(link: String, root: &str) -> String {
    match link.strip_prefix('/') {
        Some(path) => format!("{root}{path}"),
        None => link,
    }
}

/// Escapes text for HTML.
pub(super) fn escape_html(text: &str) -> String {
    let mut html = String::new();
    push_html(&mut html, std::iter::once(Event::Text(text.into())));
    html
}

/// Adapts links to the manual. Links to other files of the repository, and pictures that aren't served, become plain
/// text.
fn rewrite_links<'a>(
    file: &str,
    root: &str,
    events: impl Iterator<Item = Event<'a>>,
) -> impl Iterator<Item = Event<'a>> {
    let mut is_removed = false;
    events.filter_map(move |event| match event {
        Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
            let target = resolve_link(file, &dest_url);
            is_removed = target.is_none();
            target.map(|target| {
                let dest_url = to_relative_link(target, root).into();
                Event::Start(Tag::Link { link_type, dest_url, title, id })
            })
        }
        Event::Start(Tag::Image { link_type, dest_url, title, id }) => {
            let name = dest_url.rsplit('/').next().unwrap_or_default();
            is_removed = picture_named(name).is_none();
            let dest_url = format!("{root}docs/{name}").into();
            (!is_removed).then_some(Event::Start(Tag::Image { link_type, dest_url, title, id }))
        }
        Event::End(TagEnd::Link | TagEnd::Image) if is_removed => None,
        // Drop HTML comments, which only mark the generated sections of a page.
        Event::Html(text) if text.trim_start().starts_with("<!--") => None,
        // Other raw HTML in the Markdown is escaped and shown as text.
        Event::Html(text) | Event::InlineHtml(text) => Some(Event::Text(text)),
        event => Some(event),
    })
}

fn resolve_link(file: &str, link: &str) -> Option<String> {
    // Examples use the default address. Link to this node instead.
    if let Some(path) = link.strip_prefix("http://127.0.0.1:7375/") {
        return Some(format!("/{path}"));
    }
    // Links to other servers, and to anchors on the same page, stay as they are.
    if link.contains(':') || link.starts_with('#') {
        return Some(link.to_owned());
    }

    // Any other link is a path relative to this file.
    let (path, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
    let mut found = PathBuf::new();
    for part in Path::new(file).with_file_name(path).components() {
        match part {
            Component::ParentDir => drop(found.pop()),
            part => found.push(part),
        }
    }
    Some(pages().find(|page| Path::new(page.file) == found)?.url() + anchor)
}

/// Turns bold text into headings. The settings reference has each setting's name in bold, and search results can only
/// link to headings.
fn bold_to_headings(events: &mut [Event<'_>]) {
    let level = HeadingLevel::H3;
    for event in events {
        match event {
            Event::Start(Tag::Strong) => {
                *event = Event::Start(Tag::Heading { level, id: None, classes: Vec::new(), attrs: Vec::new() });
            }
            Event::End(TagEnd::Strong) => *event = Event::End(TagEnd::Heading(level)),
            _ => {}
        }
    }
}

/// Gives each heading the anchor that it has on GitHub, which the links in these pages rely on.
fn add_anchors(events: &mut [Event<'_>]) -> Vec<Heading> {
    let mut headings: Vec<Heading> = Vec::new();
    let mut events = events.iter_mut();
    while let Some(event) = events.next() {
        let Event::Start(Tag::Heading { level, id, .. }) = event else { continue };
        let mut text = String::new();
        for event in events.by_ref().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_)))) {
            if let Event::Text(part) | Event::Code(part) = event {
                text.push_str(part);
            }
        }

        let kept = text.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
        let plain = kept.collect::<String>().to_lowercase().replace(' ', "-");
        let anchor = match headings.iter().filter(|(_, earlier, _)| *earlier == text).count() {
            0 => plain,
            repeats => format!("{plain}-{repeats}"),
        };

        *id = Some(anchor.clone().into());
        headings.push((*level, text, anchor));
    }
    headings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_links_are_rewritten_to_manual_urls_or_removed() {
        let file = "docs/reference/http.md";
        for (link, expected) in [
            ("problems.md", Some("/docs/problems")),
            ("problems.md#no-leader", Some("/docs/problems#no-leader")),
            ("../README.md", Some("/docs")),
            ("../access.md#inboxes", Some("/docs/access#inboxes")),
            ("../performance.md", Some("/docs/performance")),
            ("#publish", Some("#publish")),
            ("http://127.0.0.1:7375/console", Some("/console")),
            ("https://example.com/", Some("https://example.com/")),
            ("../../README.md#limits", Some("/docs/readme#limits")),
            ("../../ARCHITECTURE.md", None),
            ("../../src/http/mod.rs", None),
        ] {
            assert_eq!(resolve_link(file, link).as_deref(), expected, "{link}");
        }
    }
}
