//! The manual: the README and pages of `docs/`, for this version, and for machines without internet access.
//!
//! The pages are embedded as Markdown, and converted to HTML at the first request. The only script is the search, and
//! nothing is loaded from other servers.

mod index;
mod page;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::HeaderName;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get};

use self::page::{FROM_BELOW, FROM_HOME};
use super::console::HEADERS;
use super::{App, Code, Problem};

/// The name in its URL, the file, and its text.
type Page = (&'static str, &'static str, &'static str);

/// Every page lists these, in this order.
const PAGES: [Page; 23] = [
    (INDEX, "docs/README.md", include_str!("../../../docs/README.md")),
    ("readme", "README.md", include_str!("../../../README.md")),
    ("messages", "docs/messages.md", include_str!("../../../docs/messages.md")),
    ("typescript", "clients/ts/README.md", include_str!("../../../clients/ts/README.md")),
    ("mercure", "docs/mercure.md", include_str!("../../../docs/mercure.md")),
    ("chat", "docs/chat.md", include_str!("../../../docs/chat.md")),
    ("presence", "docs/presence.md", include_str!("../../../docs/presence.md")),
    ("protocol", "docs/protocol.md", include_str!("../../../docs/protocol.md")),
    ("guarantees", "docs/guarantees.md", include_str!("../../../docs/guarantees.md")),
    ("install", "docs/install.md", include_str!("../../../docs/install.md")),
    ("cluster", "docs/cluster.md", include_str!("../../../docs/cluster.md")),
    ("access", "docs/access.md", include_str!("../../../docs/access.md")),
    ("reverse-proxy", "docs/reverse-proxy.md", include_str!("../../../docs/reverse-proxy.md")),
    ("security", "docs/security.md", include_str!("../../../docs/security.md")),
    ("operations", "docs/operations.md", include_str!("../../../docs/operations.md")),
    ("console", "docs/console.md", include_str!("../../../docs/console.md")),
    ("faq", "docs/faq.md", include_str!("../../../docs/faq.md")),
    ("http", "docs/reference/http.md", include_str!("../../../docs/reference/http.md")),
    ("problems", "docs/reference/problems.md", include_str!("../../../docs/reference/problems.md")),
    ("settings", "docs/reference/settings.md", include_str!("../../../docs/reference/settings.md")),
    ("commands", "docs/reference/commands.md", include_str!("../../../docs/reference/commands.md")),
    ("output", "docs/reference/output.md", include_str!("../../../docs/reference/output.md")),
    ("metrics", "docs/reference/metrics.md", include_str!("../../../docs/reference/metrics.md")),
];

/// Pages for choosing a broker. Only the first page and the search lead to them.
const FURTHER: [Page; 4] = [
    ("reliability", "docs/reliability.md", include_str!("../../../docs/reliability.md")),
    ("comparison", "docs/comparison.md", include_str!("../../../docs/comparison.md")),
    ("clients", "docs/clients.md", include_str!("../../../docs/clients.md")),
    ("performance", "docs/performance.md", include_str!("../../../docs/performance.md")),
];

/// The first page has no name in its URL.
const INDEX: &str = "";

/// The name in its URL, the media type, and the text.
const ASSETS: [(&str, &str, &str); 2] = [
    ("manual.css", "text/css; charset=utf-8", include_str!("manual.css")),
    ("manual.js", "text/javascript; charset=utf-8", include_str!("manual.js")),
];

const SEARCH_INDEX: &str = "search.json";

/// A page may load styles, images and scripts of this node, and the index of the search.
const POLICY: [(HeaderName, &str); 1] = [(
    CONTENT_SECURITY_POLICY,
    "default-src 'none'; style-src 'self'; img-src 'self'; script-src 'self'; connect-src 'self'; base-uri 'none'; \
     form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
)];

const HOME: &str = "/docs";

/// The name of the first page at `/docs/`, from which its links lead elsewhere.
const INDEX_BELOW: &str = "/";

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<App>>); 4] {
    [
        (HOME, get(async || show(INDEX))),
        ("/docs/", get(async || show(INDEX_BELOW))),
        ("/docs/{page}", get(async |Path(name): Path<String>| show(&name))),
        ("/problems/{code}", get(problem)),
    ]
}

fn all() -> impl Iterator<Item = &'static Page> {
    PAGES.iter().chain(&FURTHER)
}

fn show(name: &str) -> Result<Response, Problem> {
    static HTML: LazyLock<BTreeMap<&str, Bytes>> = LazyLock::new(|| {
        let below = all().map(|(name, file, text)| {
            let name = if *name == INDEX { INDEX_BELOW } else { name };
            (name, page::html(file, text, FROM_BELOW).into())
        });
        let home = all().filter(|(name, ..)| *name == INDEX);
        below.chain(home.map(|(name, file, text)| (*name, page::html(file, text, FROM_HOME).into()))).collect()
    });
    static INDEX_JSON: LazyLock<Bytes> = LazyLock::new(|| index::sections().to_string().into());
    if let Some((_, media_type, text)) = ASSETS.iter().find(|(asset, ..)| *asset == name) {
        return Ok((HEADERS, [(CONTENT_TYPE, *media_type)], *text).into_response());
    }
    if name == SEARCH_INDEX {
        return Ok((HEADERS, [(CONTENT_TYPE, "application/json")], INDEX_JSON.clone()).into_response());
    }
    let html = HTML.get(name).ok_or_else(|| Problem::new(Code::RouteNotFound, "See /docs for all pages."))?;
    Ok((HEADERS, POLICY, [(CONTENT_TYPE, "text/html; charset=utf-8")], html.clone()).into_response())
}

/// Redirects to the explanation of a problem.
async fn problem(Path(code): Path<String>) -> Result<Redirect, Problem> {
    let code = Code::ALL.iter().find(|known| known.as_str() == code);
    let code = code.ok_or_else(|| Problem::new(Code::RouteNotFound, "See /docs/problems for all codes."))?;
    Ok(Redirect::to(&format!("../docs/problems#{}", code.as_str())))
}
