//! A node without authentication serves only its own machine.
//!
//! It listens on loopback, so others can reach it only through a proxy. The development proxies of Vite and Next.js
//! forward requests from this machine, and say so.

use axum::extract::Request;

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

/// Refuses a request from beyond the node's reach. Health checks reveal nothing, and the Mercure hub has its own keys.
pub(super) fn check(options: &Options, request: &Request) -> Result<(), Problem> {
    let is_exempt = |path: &str| matches!(path, "/livez" | "/readyz") || path.starts_with("/.well-known/");
    let is_served = match options.reach {
        Reach::Everyone => true,
        _ if is_exempt(request.uri().path()) => true,
        Reach::Machine => is_local(options, request),
        Reach::MachineDirectly => is_local(options, request) && !is_forwarded(request.headers()),
    };
    if is_served {
        return Ok(());
    }
    Err(Problem::new(
        ErrorCode::LocalOnly,
        "This node has no authentication, so it serves only its own machine, but this request has come through a proxy or \
         names another host. Give the node a key for tokens (REPL_TOKEN_SECRET or --token-key-file), or start it \
         with --insecure to let everyone read, publish and delete.",
    ))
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
