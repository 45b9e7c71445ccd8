//! A node without authentication serves only its own machine.
//!
//! It listens on loopback, so others can reach it only through a proxy. The development proxies of Vite and Next.js
//! forward requests from this machine, and say so. A proxy may also say nothing, but a browser still names the page that
//! a request comes from.

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::{ORIGIN, REFERER};
use url::{Host, Url};

use super::limits::{Remote, forwarded_addresses, forwarded_hosts, is_forwarded};
use super::origin::{self, is_loopback_host, without_port};
use super::{ErrorCode, Options, Problem};

/// Which requests the node serves, by where they come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Everyone,
    /// This machine, also through a proxy.
    Machine,
    /// This machine, but not through a proxy. A node with a `--trusted-proxy` is meant for production, where a proxy on
    /// loopback may be the end of a tunnel or of a chain of proxies.
    MachineDirectly,
}

/// Refuses a request from beyond the node's reach.
pub(super) fn check(options: &Options, request: &Request) -> Result<(), Problem> {
    let is_served = match options.reach {
        Reach::Everyone => true,
        _ if is_health_check(request.uri().path()) => true,
        Reach::Machine => is_local(options, request),
        Reach::MachineDirectly => is_local(options, request) && !is_forwarded(request.headers()),
    };
    if is_served {
        return Ok(());
    }
    Err(refusal("has come through a proxy or names another host"))
}

/// Refuses the request of a page from elsewhere. Such a page may still link to the console and the manual.
pub(super) fn check_page(options: &Options, request: &Request) -> Result<(), Problem> {
    let path = request.uri().path();
    if foreign_page(options, request.headers()).is_none() || is_health_check(path) || is_document(path) {
        return Ok(());
    }
    Err(refusal("comes from a page that isn't on localhost"))
}

/// The origin of the web page that has sent a request, if that page is beyond the node's reach.
pub(super) fn foreign_page(options: &Options, headers: &HeaderMap) -> Option<String> {
    if options.reach == Reach::Everyone {
        return None;
    }

    let pages = [ORIGIN, REFERER].into_iter().filter_map(|name| Url::parse(headers.get(name)?.to_str().ok()?).ok());
    let mut web_pages = pages.filter(|page| matches!(page.scheme(), "http" | "https"));
    web_pages.find(|page| !is_local_page(page)).map(|page| page.origin().ascii_serialization())
}

fn refusal(cause: &str) -> Problem {
    let detail = format!(
        "This node has no authentication, so it serves only its own machine, but this request {cause}. Give the node a \
         key for tokens (REPL_TOKEN_SECRET or --token-key-file), or start it with --insecure to let everyone read, \
         publish and delete."
    );
    Problem::new(ErrorCode::LocalOnly, detail)
}

/// Health checks reveal nothing.
fn is_health_check(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz")
}

/// Whether the path is that of a page or file of the console or the manual, which has none of the node's data.
fn is_document(path: &str) -> bool {
    matches!(path, "/" | "/console" | "/console/" | "/docs" | "/openapi.json")
        || path.starts_with("/docs/")
        || path.starts_with("/problems/")
        || path.strip_prefix("/console/").is_some_and(|file| file.contains('.'))
}

/// Servers for development print the address that they listen on, such as `http://0.0.0.0:8000`, which leads to loopback.
fn is_local_page(page: &Url) -> bool {
    match page.host() {
        Some(Host::Ipv4(address)) if address.is_unspecified() => true,
        Some(Host::Ipv6(address)) if address.is_unspecified() => true,
        _ => page.host_str().is_some_and(|host| is_local_host(host.trim_end_matches('.'))),
    }
}

fn is_local(options: &Options, request: &Request) -> bool {
    let headers = request.headers();
    let is_remote =
        request.extensions().get::<Remote>().is_some_and(|remote| !remote.address.ip().to_canonical().is_loopback());
    // A proxy may add no header, and only pass on the name in `--advertise`. The host check refuses other names.
    let is_for_site = origin::host(request.uri(), headers)
        .is_some_and(|host| !is_local_host(host) && origin::is_advertised_host(options, host));
    if is_remote || is_for_site {
        return false;
    }

    let addresses = forwarded_addresses(headers).map(|address| address.is_some_and(|address| address.is_loopback()));
    let hosts = forwarded_hosts(headers).map(|host| host.is_some_and(is_local_host));
    let mut are_local = addresses.chain(hosts).peekable();

    // A proxy that names neither an address nor a host may be forwarding for anyone.
    if are_local.peek().is_none() { !is_forwarded(headers) } else { are_local.all(|is_local| is_local) }
}

/// Browsers resolve all names below `localhost` to loopback (RFC 6761, section 6.3).
fn is_local_host(host: &str) -> bool {
    is_loopback_host(host) || without_port(host).to_ascii_lowercase().ends_with(".localhost")
}
