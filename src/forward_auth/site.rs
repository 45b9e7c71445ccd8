//! Tells the application at which public site a request has arrived, as a reverse proxy would.
//!
//! Frameworks refuse hosts that they don't serve, redirect plain HTTP, and choose the tenant by the host. So the site comes
//! from the node's settings or from a trusted proxy, never from what a client says alone.

use std::net::IpAddr;

use reqwest::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use url::{Host, Url};

use crate::domain::OriginPattern;

const X_FORWARDED_HOST: &str = "x-forwarded-host";
const X_FORWARDED_PROTO: &str = "x-forwarded-proto";

/// A request, and how it has reached this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'a> {
    pub(crate) headers: &'a HeaderMap,
    /// The request's `Host` or `:authority`.
    pub(crate) host: Option<&'a str>,
    pub(crate) client: Option<IpAddr>,
    pub(crate) is_from_trusted_proxy: bool,
}

/// The `X-Forwarded-*` and `Host` headers that tell the application at which public origin a request arrived. The
/// result is empty if neither `sites` nor a trusted proxy names an origin.
pub(super) fn headers(sites: &[OriginPattern], auth_url: &Url, arrival: Arrival<'_>) -> HeaderMap {
    let proxied = arrival.named_by_proxy();
    let site = if sites.is_empty() { proxied } else { choose(sites, arrival, proxied.as_ref()) };
    let mut headers = HeaderMap::new();
    let Some(site) = site else { return headers };

    let host = &site[url::Position::BeforeHost..url::Position::AfterPort];
    let port = site.port_or_known_default().unwrap_or_default().to_string();
    let mut named = vec![(X_FORWARDED_HOST, host), (X_FORWARDED_PROTO, site.scheme()), ("x-forwarded-port", &port)];
    // An https auth URL probably leads through a proxy that routes by `Host`. Unless the site is configured, `host` may
    // be the broker's own, and the proxy would route the call back to the broker.
    if !sites.is_empty() || auth_url.scheme() == "http" {
        named.push((HOST.as_str(), host));
    }

    for (name, value) in named {
        headers.extend(HeaderValue::from_str(value).ok().map(|value| (name.parse().ok(), value)));
    }
    headers
}

/// Chooses among the configured sites. Prefers the page's origin, then the site that the request was sent to, and then
/// the first site without a wildcard.
fn choose(sites: &[OriginPattern], arrival: Arrival<'_>, proxied: Option<&Url>) -> Option<Url> {
    let page = arrival.headers.get(ORIGIN).and_then(|origin| origin.to_str().ok()).map(str::to_owned);
    let proxied = proxied.map(|site| site.origin().ascii_serialization());
    let direct = arrival.host.into_iter().flat_map(|host| [format!("https://{host}"), format!("http://{host}")]);

    let mut named = page.into_iter().chain(proxied).chain(direct);
    let named = named.find(|origin| sites.iter().any(|site| site.matches(origin)));
    let first = sites.iter().find(|site| !site.is_wildcard()).map(OriginPattern::as_str);
    Url::parse(named.as_deref().or(first)?).ok()
}

impl Arrival<'_> {
    /// The site that the proxy has received the request at. `None` unless the proxy is trusted.
    fn named_by_proxy(self) -> Option<Url> {
        if !self.is_from_trusted_proxy {
            return None;
        }

        let scheme = self.last_entry(X_FORWARDED_PROTO).filter(|scheme| matches!(*scheme, "http" | "https"))?;
        let parse_site = |host: &str| {
            if host.contains(['/', '\\', '@']) {
                return None;
            }
            Url::parse(&format!("{scheme}://{host}")).ok()
        };

        // A proxy that preserves `Host` may pass on a forged `X-Forwarded-Host`, so a domain name in `Host` takes
        // precedence. A proxy that doesn't preserve `Host` sets it to this node's address.
        let from_host = self.host.and_then(parse_site);
        let has_domain = |site: &Url| matches!(site.host(), Some(Host::Domain(name)) if name != "localhost");
        if from_host.as_ref().is_some_and(has_domain) {
            return from_host;
        }
        self.last_entry(X_FORWARDED_HOST).and_then(parse_site).or(from_host)
    }

    /// The last entry of a comma-separated header, which is the one that the nearest proxy has added.
    fn last_entry(&self, name: &str) -> Option<&str> {
        let line = self.headers.get_all(name).iter().next_back()?.to_str().ok()?;
        line.rsplit(',').next().map(str::trim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what the application receives: `Host`, and the forwarded scheme, host and port.
    fn check(sites: &[&str], auth_url: &str, is_from_trusted_proxy: bool, sent: &[(&'static str, &str)]) -> String {
        let sites: Vec<_> = sites.iter().map(|site| OriginPattern::parse(site).expect("a site")).collect();
        let sent: HeaderMap =
            sent.iter().map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value"))).collect();
        let host = sent.get(HOST).map(|host| host.to_str().expect("text"));
        let arrival = Arrival { headers: &sent, host, client: None, is_from_trusted_proxy };
        let headers = headers(&sites, &Url::parse(auth_url).expect("a URL"), arrival);
        let names = ["host", X_FORWARDED_PROTO, X_FORWARDED_HOST, "x-forwarded-port"];
        names.map(|name| headers.get(name).map_or("-", |value| value.to_str().expect("text"))).join(" ")
    }

    #[test]
    fn host_and_forwarded_headers_are_passed_on_only_from_a_trusted_proxy() {
        let sent = [("host", "app.example"), (X_FORWARDED_PROTO, "https"), (X_FORWARDED_HOST, "forged.example")];
        assert_eq!(check(&[], "http://app:8000", false, &sent), "- - - -");
        assert_eq!(check(&[], "http://app:8000", true, &sent), "app.example https app.example 443");
        assert_eq!(check(&[], "https://app.example", true, &sent), "- https app.example 443");
        let sent = [
            ("host", "127.0.0.1:7375"),
            (X_FORWARDED_PROTO, "http, https"),
            (X_FORWARDED_HOST, "forged, app.example:8443"),
        ];
        assert_eq!(check(&[], "http://app:8000", true, &sent), "app.example:8443 https app.example:8443 8443");
    }

    #[test]
    fn client_headers_can_set_the_forwarded_host_only_to_a_configured_site() {
        let host = |sent: &[(&'static str, &str)]| {
            let found = check(&["https://*.app.example", "https://app.example"], "https://10.0.0.1", false, sent);
            found.split(' ').next().expect("a host").to_owned()
        };
        assert_eq!(host(&[("host", "acme.app.example")]), "acme.app.example");
        assert_eq!(host(&[("host", "events.app.example"), ("origin", "https://acme.app.example")]), "acme.app.example");
        assert_eq!(host(&[("host", "other.example"), ("origin", "https://otherapp.example")]), "app.example");
        assert_eq!(
            host(&[("host", "10.0.0.2"), (X_FORWARDED_PROTO, "https"), (X_FORWARDED_HOST, "a.app.example")]),
            "app.example"
        );
    }
}
