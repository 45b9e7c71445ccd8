//! `/openapi.json` matches what the router does.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use super::*;
use crate::domain::Cursor;
use crate::http::ErrorCode;
use crate::http::problem::PROBLEM_JSON;
use crate::http::routes::{openapi, routes};

static DOCUMENT: LazyLock<Value> = LazyLock::new(|| serde_json::to_value(openapi::describe()).expect("a document"));

pub(super) fn paths() -> impl Iterator<Item = (&'static String, &'static Value)> {
    DOCUMENT.pointer("/paths").and_then(Value::as_object).expect("paths").iter()
}

/// The description of the operation that handles a request.
fn operation(method: &Method, path: &str) -> Option<&'static Value> {
    let matches = |template: &str| {
        let (wanted, found) = (template.split('/'), path.split('/'));
        wanted.clone().count() == found.clone().count()
            && wanted.zip(found).all(|(want, have)| want == have || want.starts_with('{') && !have.is_empty())
    };
    let (_, item) = paths().find(|(template, _)| matches(template))?;
    item.get(method.as_str().to_lowercase().replace("head", "get"))
}

/// Fails unless the document describes this response.
pub(super) fn check(method: &Method, path: &str, response: &TestResponse) {
    let what = format!("{method} {path}: {} {}", response.status, String::from_utf8_lossy(&response.body));
    if method == Method::OPTIONS {
        return;
    }
    assert!(response.header("cache-control").starts_with("no-store"), "a cache may give it to others: {what}");
    let problem = response.status.is_client_error() || response.status.is_server_error();
    if problem {
        assert_eq!(response.header("content-type"), PROBLEM_JSON, "{what}");
        let waits = response.status == StatusCode::TOO_MANY_REQUESTS || response.status.as_u16() > 500;
        assert_eq!(response.headers.contains_key("retry-after"), waits, "{what}");
    }
    let code = if problem && method != Method::HEAD { response.code() } else { String::new() };
    if code == ErrorCode::RouteNotFound.as_str() || code == ErrorCode::MethodNotAllowed.as_str() {
        assert!(operation(method, path).is_none(), "{what}");
        return;
    }
    let Some(operation) = operation(method, path) else {
        assert!(problem, "undocumented: {what}");
        return;
    };
    let pointer = format!("/responses/{}", response.status.as_u16());
    let documented = operation.pointer(&pointer).unwrap_or_else(|| panic!("undocumented status: {what}"));
    if problem && method != Method::HEAD {
        let description = documented.get("description").and_then(Value::as_str).expect("a description");
        assert!(description.contains(&format!("`{code}`")), "undocumented code: {what}");
        assert_eq!(response.at("/status"), response.status.as_u16(), "{what}");
    }
}

#[tokio::test]
async fn the_openapi_document_and_the_metrics_have_every_route() {
    let api = Api::start().await;
    let described: BTreeSet<_> = paths().map(|(path, _)| path.as_str()).collect();
    let routed = routes().map(|(path, _)| path);
    assert_eq!(described, BTreeSet::from(routed));
    for path in routed.into_iter().chain(["/", "/console", "/console/feed", "/console/{file}", "/docs/{page}"]) {
        assert_eq!(api.classifier.route(path), Some(path), "the label in metrics");
    }
    for path in ["", "*", "/topics/", "/topics//sse", "/topics/a/b", "/topics/a/sse/", "/sse/a", "/Topics", "//"] {
        assert_eq!(api.classifier.route(path), None, "{path}");
    }

    for (path, item) in paths() {
        // No route has this method, so the router lists the ones it has.
        let url = path.replace("{topic}", "t").replace("{user}", "u").replace("{pattern}", "p");
        let response = api.send(request(Method::TRACE, &url, "")).await;
        assert_eq!(response.code(), "method-not-allowed", "{path}");
        let allowed: BTreeSet<_> = response.header("allow").split(',').filter(|method| *method != "HEAD").collect();
        let described: BTreeSet<_> = item.as_object().expect("operations").keys().map(|m| m.to_uppercase()).collect();
        assert_eq!(allowed, described.iter().map(String::as_str).collect(), "{path}");
    }
}

#[tokio::test]
async fn the_document_is_openapi_3_1_without_dangling_references() {
    let response = Api::start().await.get("/openapi.json").await;
    assert_eq!(response.header("content-type"), "application/json");
    assert_eq!(response.json(), *DOCUMENT);
    assert_eq!(response.at("/openapi"), "3.1.0");
    assert_eq!(response.at("/info/version"), env!("CARGO_PKG_VERSION"));

    let text = DOCUMENT.to_string();
    let references: BTreeSet<_> =
        text.split(r##""$ref":"#"##).skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert!(references.contains("/components/schemas/Problem"), "{references:?}");
    for reference in references {
        assert!(DOCUMENT.pointer(reference).is_some(), "{reference}");
    }
}

#[test]
fn every_operation_has_a_unique_id_and_a_summary() {
    let operations: Vec<_> = paths().flat_map(|(_, item)| item.as_object().expect("operations").values()).collect();
    let names: BTreeSet<_> = operations.iter().map(|operation| operation["operationId"].as_str()).collect();
    assert_eq!(names.len(), operations.len());
    assert!(operations.iter().all(|operation| operation["summary"].is_string()));
}

#[test]
fn the_pattern_of_cursors_matches_the_parser() {
    let parses = |letter: &char| Cursor::parse(&format!("{}-0", letter.to_string().repeat(8))).is_ok();
    let alphabet: String = ('\0'..='\x7f').filter(parses).collect();
    let pattern = DOCUMENT.pointer("/components/schemas/Cursor/pattern").and_then(Value::as_str);
    assert_eq!(pattern, Some(&*format!("^[{alphabet}]{{8}}-(0|[1-9][0-9]{{0,19}})$")));
}
