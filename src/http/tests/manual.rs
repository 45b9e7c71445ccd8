//! The manual: its pages, links and search.

use std::collections::BTreeMap;

use super::*;
use crate::http::ErrorCode;

/// The links of a page, except those to other servers. `root`: their common prefix, except for anchors.
fn targets(html: &str, root: &str) -> Vec<String> {
    let links = html.split("href=\"").skip(1).filter_map(|rest| rest.split('"').next());
    let own = links.filter(|link| !link.contains(':'));
    own.map(|link| if link.starts_with('#') { link.to_owned() } else { link.replacen(root, "/", 1) }).collect()
}

async fn page(api: &Api, path: &str) -> String {
    let response = api.get_raw(path, None).await;
    assert_eq!(response.status(), StatusCode::OK, "{path}");
    let policy = response.headers().get("content-security-policy").expect("a policy").to_str().expect("ASCII");
    assert!(policy.starts_with("default-src 'none'; style-src 'self';"), "{path}: {policy}");
    read_to_end(response.into_body()).await
}

#[tokio::test]
async fn every_page_exists_and_so_does_every_heading_that_it_links_to() {
    // The pages are public.
    let api = Api::with_auth(&[]).await;
    let index = page(&api, "/docs").await;
    let pages: Vec<_> =
        targets(&index, "./").into_iter().filter(|link| link.starts_with("/docs") && !link.contains('.')).collect();
    assert!(pages.len() > 10, "{pages:?}");
    assert_eq!(targets(&index, "./"), targets(&page(&api, "/docs/").await, "../"));
    for path in pages {
        let path = path.split('#').next().expect("a path");
        let html = page(&api, path).await;
        let root = if path == "/docs" { "./" } else { "../" };
        for target in targets(&html, root).into_iter().filter(|link| link.contains('#') && *link != "#main") {
            let (to, anchor) = target.split_once('#').expect("an anchor");
            let there = if to.is_empty() { html.clone() } else { page(&api, to).await };
            assert!(there.contains(&format!(" id=\"{anchor}\"")), "{path} leads to {target}");
        }
    }
    assert_eq!(api.get("/docs/none").await.code(), "route-not-found");
    for file in ["manual.css", "manual.js", "ranking.js", "words.js"] {
        assert_eq!(api.get_raw(&format!("/docs/{file}"), None).await.status(), StatusCode::OK);
    }
}

#[tokio::test]
async fn the_search_index_links_to_every_section() {
    let api = Api::start().await;
    let response = api.get_raw("/docs/search.json", None).await;
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    let sections: Vec<BTreeMap<String, String>> = serde_json::from_slice(&body).expect("sections");
    for section in &sections {
        let (to, anchor) = section["url"].split_once('#').expect("an anchor");
        assert!(page(&api, to).await.contains(&format!(" id=\"{anchor}\"")), "{section:?}");
    }
    let nginx = sections.iter().find(|section| section["url"] == "/docs/reverse-proxy#nginx").expect("a section");
    assert_eq!((&*nginx["page"], &*nginx["heading"]), ("Reverse proxy", "nginx"));
    assert!(nginx["code"].contains("proxy_pass"), "{nginx:?}");
    assert!(sections.iter().any(|section| section["url"] == "/docs/settings#--cors-origin"));
}

#[tokio::test]
async fn the_pictures_of_the_pages_are_served() {
    let api = Api::start().await;
    for (path, media_type) in [("/docs/console", "image/png"), ("/docs/performance", "image/svg+xml")] {
        let html = page(&api, path).await;
        let (_, rest) = html.split_once("<img src=\"..").expect("a picture");
        let response = api.get_raw(rest.split('"').next().expect("its URL"), None).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()["content-type"], media_type);
    }
}

/// Alerts, errors, logs, clients and charts of a release outlive it, so their links must keep working.
#[tokio::test]
async fn every_link_that_the_last_release_prints_or_ships_leads_to_its_section() {
    let api = Api::start().await;
    for link in include_str!("released_links.txt").lines() {
        let (name, anchor) = link.split_once('#').unwrap_or((link, "main"));
        let html = page(&api, &format!("/docs/{name}")).await;
        assert!(html.contains(&format!(" id=\"{anchor}\"")), "{link}");
    }
}

#[tokio::test]
async fn every_error_code_url_redirects_to_its_section_of_the_manual() {
    let api = Api::start().await;
    let problems = page(&api, "/docs/problems").await;
    for code in ErrorCode::ALL.iter().map(|code| code.as_str()) {
        let response = api.get_raw(&format!("/problems/{code}"), None).await;
        assert_eq!(response.status(), StatusCode::SEE_OTHER);
        assert_eq!(response.headers()["location"], format!("../docs/problems#{code}"));
        assert!(problems.contains(&format!("<h2 id=\"{code}\">")), "{code}");
    }
    assert_eq!(api.get("/problems/none").await.code(), "route-not-found");
}
