//! The web console: a page that shows the cluster, its topics and its load.
//!
//! The files of the folder `console/` are served as they are: there is no build step, and nothing is loaded from
//! other servers. The files are public. The data they show comes from the API and from an SSE status stream ([`feed`]),
//! and requires admin rights. None of this is part of the API: page and stream always have the same version.

mod feed;
mod files;

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};

use self::feed::Sampler;
use self::files::FILES;
use super::access::Admin;
use super::asset::{Asset, asset};
use super::body::Json;
use super::requester::Requester;
use super::{App, ErrorCode, Origin, Problem};
use crate::api::feed::History;
use crate::domain::Timestamp;

/// The console's page. Its links are relative to `/console`, so that a proxy can serve the node below any path.
const HTML: Asset = asset!("console/index.html");

/// The landing page at `/`.
const HOME: Asset = asset!("console/home.html");

/// The headers of every file. They disable caching, so that browsers never mix files of two versions.
pub(super) const HEADERS: [(HeaderName, &str); 4] = [
    (CACHE_CONTROL, "no-cache"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // By `Referer`, a node without a key notices that a proxy has made its console public.
    (REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

pub(super) const FEED_PATH: &str = "/console/feed";

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<App>>); 6] {
    let sampler = Sampler::new();
    let open = async move |State(app): State<Arc<App>>, requester: Requester, _: Admin| match requester.cookie_redirect
    {
        Some(redirect) => redirect.into_response(),
        None => sampler.clone().open(app, &requester.caller),
    };
    [
        ("/", get(home)),
        ("/console", get(page)),
        ("/console/", get(page)),
        (FEED_PATH, get(open)),
        ("/console/history", get(history)),
        ("/console/{file}", get(file)),
    ]
}

/// Every client gets the page, since the default health checks of cloud load balancers ask for `/` and need a 200.
async fn home() -> Result<Response, Problem> {
    Ok(html_response(HOME.read()?.to_owned(), std::iter::empty()))
}

async fn history(State(app): State<Arc<App>>, _: Admin) -> Json<History> {
    Json(History::since(&app.node, Timestamp::default()))
}

async fn page(State(app): State<Arc<App>>, uri: Uri) -> Result<Response, Problem> {
    let text = HTML.read()?;
    let text = if uri.path().ends_with('/') { text.replace("\"./", "\"../") } else { text.to_owned() };

    // If the node requires tokens, this public page must not reveal the addresses of other nodes, and the token that
    // the user enters must not be sent to them.
    let is_open = app.options.auth.is_none();
    let nodes = is_open.then(|| app.node.cluster().nodes.into_iter().map(|node| node.client_url));
    Ok(html_response(text, nodes.into_iter().flatten()))
}

/// Responds with a page whose content security policy allows connections to these nodes.
fn html_response(text: String, nodes: impl Iterator<Item = String>) -> Response {
    let policy = (CONTENT_SECURITY_POLICY, content_security_policy(nodes));
    (HEADERS, [policy], [(CONTENT_TYPE, "text/html; charset=utf-8")], text).into_response()
}

async fn file(Path(name): Path<String>) -> Result<Response, Problem> {
    let (_, kind, text) = FILES
        .iter()
        .find(|(file, ..)| *file == name)
        .ok_or_else(|| Problem::new(ErrorCode::RouteNotFound, "The console has no such file."))?;
    Ok((HEADERS, [(CONTENT_TYPE, *kind)], text.read()?).into_response())
}

/// The Content Security Policy. The page may load its own files, and connect to this node and, in case it fails, to the
/// others. It can't be framed, and text can't become code or markup.
fn content_security_policy(nodes: impl Iterator<Item = String>) -> HeaderValue {
    let mut policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'; \
         connect-src 'self'"
        .to_owned();
    for node in nodes.filter(|node| is_valid_csp_source(node)) {
        policy.push(' ');
        policy.push_str(&node);
    }
    HeaderValue::from_str(&policy).expect("visible ASCII")
}

/// Whether a URL, as a CSP source, allows exactly this origin.
fn is_valid_csp_source(url: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/.-_".contains(&byte);
    url.bytes().all(is_plain) && Origin::parse(url).is_ok_and(|origin| origin.to_string() != "null")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_security_policy_allows_only_the_origins_of_nodes() {
        let named = |url: &str| {
            let policy = content_security_policy([url.to_owned()].into_iter());
            policy.to_str().expect("ASCII").ends_with(&format!("connect-src 'self' {url}"))
        };
        for url in ["http://127.0.0.1:7375", "https://node-1.example.com"] {
            assert!(named(url), "{url}");
        }
        for url in
            ["*", "null", "https://*.com", "http://a;script-src", "http://a b", "http://a,b", "https:", "http://a/b"]
        {
            assert!(!named(url), "{url}");
        }
    }
}
