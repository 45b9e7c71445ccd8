//! The manual: the README and pages of `docs/`, for this version, and for machines without internet access.
//!
//! The pages are Markdown, and each is converted to HTML at its first request. They share the console's theme,
//! can be read without scripts, and load nothing from other servers. The search runs in the browser, on [`index`].

mod code;
mod contents;
mod index;
mod markdown;
mod page;
mod script;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock};

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::HeaderName;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get};

use self::contents::{HOME, Page, pages, picture_named};
use self::page::{ROOT_URL_FROM_INDEX_PAGE, ROOT_URL_FROM_SUBPAGE};
use super::asset::{Asset, asset};
use super::console::HEADERS;
use super::{App, ErrorCode, Problem};

/// Each asset's name in the URL, media type and content.
const ASSETS: [(&str, &str, Asset); 4] = [
    ("manual.css", "text/css; charset=utf-8", asset!("src/http/manual/manual.css")),
    ("manual.js", "text/javascript; charset=utf-8", asset!("src/http/manual/manual.js")),
    ("ranking.js", "text/javascript; charset=utf-8", asset!("src/http/manual/ranking.js")),
    ("words.js", "text/javascript; charset=utf-8", asset!("src/http/manual/words.js")),
];

const SEARCH_INDEX: &str = "search.json";

/// A page may load styles, images and scripts of this node, and the search index.
const CSP_HEADER: [(HeaderName, &str); 1] = [(
    CONTENT_SECURITY_POLICY,
    "default-src 'none'; style-src 'self'; img-src 'self'; script-src 'self'; connect-src 'self'; base-uri 'none'; \
     form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
)];

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<App>>); 4] {
    [
        ("/docs", get(async || home())),
        ("/docs/", get(async || serve_page_or_asset(HOME.name))),
        ("/docs/{page}", get(async |Path(name): Path<String>| serve_page_or_asset(&name))),
        ("/problems/{code}", get(redirect_to_error_docs)),
    ]
}

fn home() -> Result<Response, Problem> {
    static HTML: LazyLock<Result<Bytes, Problem>> = LazyLock::new(|| render(&HOME, ROOT_URL_FROM_INDEX_PAGE));
    HTML.clone().map(html_response)
}

fn serve_page_or_asset(name: &str) -> Result<Response, Problem> {
    type Html = OnceLock<Result<Bytes, Problem>>;
    static PAGES: LazyLock<BTreeMap<&str, (&Page, Html)>> =
        LazyLock::new(|| pages().map(|page| (page.name, (page, Html::new()))).collect());
    static INDEX_JSON: LazyLock<Result<Bytes, Problem>> =
        LazyLock::new(|| Ok(serde_json::json!(index::sections()?).to_string().into()));

    if let Some((_, media_type, text)) = ASSETS.iter().find(|(asset, ..)| *asset == name) {
        return Ok((HEADERS, [(CONTENT_TYPE, *media_type)], text.read()?).into_response());
    }
    if name == SEARCH_INDEX {
        return Ok((HEADERS, [(CONTENT_TYPE, "application/json")], INDEX_JSON.clone()?).into_response());
    }
    if let Some(picture) = picture_named(name) {
        let media_type = if name.ends_with(".svg") { "image/svg+xml" } else { "image/png" };
        return Ok((HEADERS, [(CONTENT_TYPE, media_type)], picture.read()?).into_response());
    }

    let (page, html) =
        PAGES.get(name).ok_or_else(|| Problem::new(ErrorCode::RouteNotFound, "See /docs for all pages."))?;
    html.get_or_init(|| render(page, ROOT_URL_FROM_SUBPAGE)).clone().map(html_response)
}

fn render(page: &Page, root: &str) -> Result<Bytes, Problem> {
    Ok(page::html(page, page.text.read()?, root).into())
}

fn html_response(html: Bytes) -> Response {
    (HEADERS, CSP_HEADER, [(CONTENT_TYPE, "text/html; charset=utf-8")], html).into_response()
}

/// Redirects to the explanation of an error code.
async fn redirect_to_error_docs(Path(code): Path<String>) -> Result<Redirect, Problem> {
    let code = ErrorCode::ALL.iter().map(|known| known.as_str()).find(|known| *known == code);
    let code = code.ok_or_else(|| Problem::new(ErrorCode::RouteNotFound, "See /docs/problems for all codes."))?;
    Ok(Redirect::to(&format!("../docs/problems#{code}")))
}
