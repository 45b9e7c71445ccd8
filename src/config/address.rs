//! Addresses and URLs.

use std::fmt;
use std::net::Ipv6Addr;

use url::Url;

use super::error::SIMILARITY_MIN;
use super::settings::is_loopback;
use super::value::{InvalidText, ParseValue, Value};
use super::{Kind, Setting};
use crate::domain::OriginPattern;
use crate::text::SecretUrl;

/// A node's peer address: a host, and a port if it is not the default.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct PeerAddress {
    host: String,
    port: Option<u16>,
}

impl PeerAddress {
    /// The host: a name, or an IP address without brackets.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Formats the address as `host:port`. Uses `port` if the address has no port of its own.
    pub(crate) fn with_port(&self, port: u16) -> String {
        let port = self.port.unwrap_or(port);
        if self.host.contains(':') { format!("[{}]:{port}", self.host) } else { format!("{}:{port}", self.host) }
    }

    /// Whether the host is this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(is_loopback)
    }
}

impl ParseValue for PeerAddress {
    const NAME: &str = "HOST[:PORT]";
    const EXPECTED: &str = "a host and a port, such as 10.0.0.5:7376, node2.example or [::1]:7376";

    fn parse(text: &str) -> Option<Self> {
        let (host, port) = if let Some(rest) = text.strip_prefix('[') {
            rest.split_once(']').filter(|(host, _)| host.parse::<Ipv6Addr>().is_ok())?
        } else if text.parse::<Ipv6Addr>().is_ok() {
            (text, "")
        } else {
            let in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            let (host, port) = text.split_at(text.find(':').unwrap_or(text.len()));
            if host.is_empty() || !host.bytes().all(in_name) {
                return None;
            }
            (host, port)
        };

        let port = match port {
            "" => None,
            port => Some(port.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)?),
        };
        Some(Self { host: host.to_owned(), port })
    }
}

/// Where to find the cluster to join.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum JoinTarget {
    /// The node at this address, or the nodes at each address of this name.
    Peer(PeerAddress),
    /// The nodes in the SRV records of this name.
    Service(String),
}

impl JoinTarget {
    /// Whether the target is an address of this machine.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self, Self::Peer(peer) if peer.is_local())
    }
}

impl fmt::Display for JoinTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Peer(peer) => peer.host(),
            Self::Service(name) => name,
        })
    }
}

impl ParseValue for JoinTarget {
    const NAME: &str = "HOST[:PORT]";
    const EXPECTED: &str = "a host and a port, such as 10.0.0.5:7376, node2.example or [::1]:7376, or the name of SRV records, such \
                            as srv:_repl._tcp.example";

    fn parse(text: &str) -> Option<Self> {
        let Some(name) = text.strip_prefix("srv:") else { return PeerAddress::parse(text).map(Self::Peer) };

        let labels: Vec<&str> = name.trim_end_matches('.').split('.').collect();
        let is_label = |label: &&str| {
            let in_label = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=63).contains(&label.len()) && label.bytes().all(in_label)
        };

        // RFC 2782: service and protocol each begin with an underscore.
        let is_service = matches!(labels.as_slice(), [service, protocol, _, ..]
            if service.starts_with('_') && protocol.starts_with('_'));
        if is_service && labels.iter().all(is_label) { Some(Self::Service(name.to_owned())) } else { None }
    }
}

/// The address that a node advertises to clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum Advertised {
    /// A complete URL, without a trailing slash.
    Url(String),
    Host(PeerAddress),
}

impl Advertised {
    /// Returns the advertised URL. A bare host is completed with `scheme`, and with `port` if it has no port.
    pub(crate) fn url(&self, scheme: &str, port: u16) -> String {
        match self {
            Self::Url(url) => url.clone(),
            Self::Host(host) => format!("{scheme}://{}", host.with_port(port)),
        }
    }
}

impl ParseValue for Advertised {
    const NAME: &str = "URL";
    const EXPECTED: &str = "a URL or a host, such as https://events.example, http://10.0.0.5:7375 or 10.0.0.5";

    fn parse(text: &str) -> Option<Self> {
        match http_url(text) {
            Some(url) => is_base(&url).then(|| Self::Url(text.trim_end_matches('/').to_owned())),
            None => PeerAddress::parse(text).map(Self::Host),
        }
    }
}

/// The URL of an OpenTelemetry collector. May be without TLS, since no user data is sent there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct CollectorUrl(String);

impl CollectorUrl {
    /// The URL that takes traces by OTLP.
    pub(crate) fn traces(&self) -> String {
        format!("{}/v1/traces", self.0)
    }
}

impl ParseValue for CollectorUrl {
    const NAME: &str = "URL";
    const EXPECTED: &str = "the http or https URL of a collector, such as http://127.0.0.1:4318";

    fn parse(text: &str) -> Option<Self> {
        http_url(text).filter(is_base).map(|_| Self(text.trim_end_matches('/').to_owned()))
    }
}

/// The URL of a JWKS. Needs TLS unless it is on this machine: anyone who could change the keys in transit could create
/// tokens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct JwksUrl(pub(crate) SecretUrl<String>);

impl JwksUrl {
    pub(crate) fn as_str(&self) -> &str {
        self.0.expose()
    }
}

impl ParseValue for JwksUrl {
    const NAME: &str = "URL";
    const EXPECTED: &str =
        "an https URL, such as https://id.example/.well-known/jwks.json; http is allowed for this machine only";

    fn parse(text: &str) -> Option<Self> {
        http_url(text).filter(is_confidential).map(|_| Self(SecretUrl::new(text.to_owned())))
    }
}

/// Whether requests to a URL are encrypted, or stay on this machine.
fn is_confidential(url: &Url) -> bool {
    url.scheme() == "https" || url.host_str().and_then(PeerAddress::parse).is_some_and(|host| host.is_local())
}

/// The forward-auth URL: the application's endpoint that authenticates a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct AuthUrl(pub(crate) SecretUrl);

impl AuthUrl {
    pub(super) fn is_confidential(&self) -> bool {
        is_confidential(self.0.expose())
    }
}

impl ParseValue for AuthUrl {
    const NAME: &str = "URL";
    const EXPECTED: &str = "an http or https URL, such as http://127.0.0.1:8000/repl/auth";

    fn parse(text: &str) -> Option<Self> {
        http_url(text).map(SecretUrl::new).map(Self)
    }
}

/// The application's endpoint that receives messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct WebhookUrl(pub(crate) SecretUrl);

impl ParseValue for WebhookUrl {
    const NAME: &str = "URL";
    const EXPECTED: &str = "an http or https URL, such as https://app.example/repl/webhook";

    fn parse(text: &str) -> Option<Self> {
        http_url(text).map(SecretUrl::new).map(Self)
    }
}

/// The name of a request header that can be forwarded. Headers that control the connection or the body's framing are
/// excluded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct HeaderName(String);

impl HeaderName {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl ParseValue for HeaderName {
    const NAME: &str = "NAME";
    const EXPECTED: &str =
        "the name of one request header that proxies pass on, such as X-Forwarded-For, without its value";

    fn parse(text: &str) -> Option<Self> {
        let name = text.to_ascii_lowercase();
        let is_name =
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let framing = ["connection", "content-length", "expect", "host", "te", "transfer-encoding", "upgrade"];
        if is_name && !framing.contains(&name.as_str()) { Some(Self(name)) } else { None }
    }
}

/// One or more public URLs of the Mercure hub (`--mercure-audience`). This type wraps the list because changing the
/// setting's type to a `Vec` would break the crate's public API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct AudienceUrl(Vec<HttpUrl>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
struct HttpUrl(String);

impl AudienceUrl {
    pub(crate) fn all(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|HttpUrl(url)| url.as_str())
    }
}

impl Value for Option<AudienceUrl> {
    const KIND: Kind = Vec::<HttpUrl>::KIND;

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        let urls: Vec<HttpUrl> = Vec::read(setting, raw_values)?;
        Ok(if urls.is_empty() { None } else { Some(AudienceUrl(urls)) })
    }
}

impl ParseValue for HttpUrl {
    const NAME: &str = "URL";
    const EXPECTED: &str = "an http or https URL, such as https://hub.example/.well-known/mercure";

    fn parse(text: &str) -> Option<Self> {
        http_url(text).map(|_| Self(text.to_owned()))
    }
}

impl ParseValue for OriginPattern {
    const NAME: &str = "ORIGIN";
    const EXPECTED: &str =
        "a site without a path, such as https://app.example, or https://*.app.example for its subdomains";

    fn parse(text: &str) -> Option<Self> {
        let url = http_url(&text.to_ascii_lowercase()).filter(|url| url.path() == "/" && is_base(url))?;
        Self::parse(&url.origin().ascii_serialization())
    }
}

/// An origin that may use the API from a browser. It is one of:
///
/// - a web origin as browsers send it, such as `https://app.example` or `http://10.0.0.5:3000`;
/// - all subdomains of a site, such as `https://*.app.example`;
/// - the origin of an app or a browser extension, such as `capacitor://localhost`;
/// - `null`, for pages without an origin (local files and sandboxed frames);
/// - `*`, for all origins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct CorsOrigin(String);

impl CorsOrigin {
    /// Returns the origin in lower case.
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl ParseValue for CorsOrigin {
    const NAME: &str = "ORIGIN";
    const EXPECTED: &str = "an origin, such as https://app.example, http://localhost:3000 or capacitor://localhost, without a \
                            path; https://*.app.example, but not for a public suffix such as co.uk; or `*`";

    fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        if text == "*" || text == "null" || is_app_origin(&text) {
            return Some(Self(text));
        }
        if text.ends_with('/') {
            return None;
        }

        let site = <OriginPattern as ParseValue>::parse(&text)?;
        Some(Self(site.as_str().to_owned()))
    }
}

/// Whether `text` is the origin of an app or a browser extension, which has a custom scheme such as `capacitor`.
fn is_app_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else { return false };
    let is_misspelt = ["http", "https"].iter().any(|web| strsim::jaro_winkler(scheme, web) >= SIMILARITY_MIN);
    // The URL standard's special schemes (http, ws, ftp, file and so on) are never app origins.
    let has_app_scheme = Url::parse(text).is_ok_and(|url| !url.is_special());
    let in_host = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte);
    has_app_scheme && !is_misspelt && !host.is_empty() && host.bytes().all(in_host)
}

/// Parses an http or https URL without a user name or password.
fn http_url(text: &str) -> Option<Url> {
    let is_http = text.starts_with("http://") || text.starts_with("https://");
    // `Url` would silently encode or drop spaces, control characters and non-ASCII characters.
    let is_printable_ascii = text.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_http || !is_printable_ascii {
        return None;
    }

    let url = Url::parse(text).ok()?;
    let has_credentials = !url.username().is_empty() || url.password().is_some();
    if has_credentials || url.port() == Some(0) { None } else { Some(url) }
}

/// Whether a path can be appended to the URL.
fn is_base(url: &Url) -> bool {
    url.query().is_none() && url.fragment().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_address_is_a_host_with_an_optional_port() {
        let full = |text: &str| PeerAddress::parse(text).map(|address| address.with_port(7376));
        assert_eq!(full("10.0.0.5").as_deref(), Some("10.0.0.5:7376"));
        assert_eq!(full("node-2.example:9000").as_deref(), Some("node-2.example:9000"));
        assert_eq!(full("::1").as_deref(), Some("[::1]:7376"));
        assert_eq!(full("[::1]").as_deref(), Some("[::1]:7376"));
        assert_eq!(full("[::1]:9000").as_deref(), Some("[::1]:9000"));
        for text in
            ["", ":7376", "a:", "a:0", "a:65536", "a:1:2", "[::1", "[a]:1", "[::1]9", "http://a:1", "a b", "a/b"]
        {
            assert_eq!(full(text), None, "{text}");
        }
    }

    #[test]
    fn a_join_target_is_a_peer_or_the_name_of_srv_records() {
        let service = |name: &str| Some(JoinTarget::Service(name.to_owned()));
        assert_eq!(JoinTarget::parse("node2.example"), PeerAddress::parse("node2.example").map(JoinTarget::Peer));
        assert_eq!(JoinTarget::parse("srv:_repl._tcp.example"), service("_repl._tcp.example"));
        assert_eq!(JoinTarget::parse("srv:_repl-1._tcp.a.example."), service("_repl-1._tcp.a.example."));
        for text in [
            "srv:",
            "srv:repl.example",
            "srv:_repl._tcp",
            "srv:_repl._tcp..example",
            "srv:_repl._tcp.a b",
            "srv:_a._b.c:1",
        ] {
            assert_eq!(JoinTarget::parse(text), None, "{text}");
        }
    }

    #[test]
    fn an_advertised_url_is_used_as_given_and_a_bare_host_gets_the_scheme_and_port() {
        let url = |text: &str| Advertised::parse(text).map(|advertised| advertised.url("http", 7375));
        assert_eq!(url("10.0.0.5").as_deref(), Some("http://10.0.0.5:7375"));
        assert_eq!(url("https://events.example/").as_deref(), Some("https://events.example"));
        assert_eq!(url("https://events.example/bus").as_deref(), Some("https://events.example/bus"));
        for text in ["", "ftp://a", "http://", "https://a?b", "https://a#b", "https://user@a", "https://a/b c"] {
            assert_eq!(url(text), None, "{text}");
        }
    }

    #[test]
    fn the_path_for_traces_is_appended_to_the_collector_url() {
        let traces = |text| CollectorUrl::parse(text).map(|url| url.traces());
        for (text, url) in [
            ("http://127.0.0.1:4318", "http://127.0.0.1:4318/v1/traces"),
            ("http://collector:4318/", "http://collector:4318/v1/traces"),
            ("https://otlp.example/otlp", "https://otlp.example/otlp/v1/traces"),
            ("http://[::1]:4318", "http://[::1]:4318/v1/traces"),
        ] {
            assert_eq!(traces(text).as_deref(), Some(url));
        }
        for text in ["", "127.0.0.1:4318", "grpc://a:4317", "http://", "http://u:p@a", "http://a?b", "http://a b"] {
            assert_eq!(traces(text), None, "{text}");
        }
    }

    #[test]
    fn a_jwks_url_needs_tls_unless_it_is_local() {
        for text in
            ["https://id.example/jwks.json?v=1", "http://127.0.0.1:8080/k", "http://localhost/k", "https://[::1]:1"]
        {
            assert_eq!(JwksUrl::parse(text).as_ref().map(JwksUrl::as_str), Some(text));
        }
        for text in
            ["", "id.example/jwks", "http://id.example/jwks", "ftp://a/b", "https://u:p@id.example/k", "https://a/b c"]
        {
            assert_eq!(JwksUrl::parse(text), None, "{text}");
        }
    }

    #[test]
    fn an_origin_is_normalised_as_browsers_send_it() {
        let origin = |text: &str| CorsOrigin::parse(text).map(|origin| origin.0);
        assert_eq!(origin("https://App.example:8443").as_deref(), Some("https://app.example:8443"));
        assert_eq!(origin("https://app.example:443").as_deref(), Some("https://app.example"));
        assert_eq!(origin("*").as_deref(), Some("*"));
        assert_eq!(origin("null").as_deref(), Some("null"));
        for text in ["", "app.example", "https://app.example/", "https://*.example", "https://"] {
            assert_eq!(origin(text), None, "{text}");
        }
    }

    #[test]
    fn a_cors_origin_may_have_an_app_or_browser_extension_scheme_but_no_misspelt_or_other_one() {
        let origin = |text: &str| CorsOrigin::parse(text).map(|origin| origin.0);
        for text in [
            "capacitor://localhost",
            "ionic://localhost",
            "tauri://localhost",
            "app://-",
            "chrome-extension://abcdefghijklmnopabcdefghijklmnop",
            "moz-extension://0b5e7ee5-2a0f-4a5c-9b57-2f1d8a3b7f10",
        ] {
            assert_eq!(origin(text).as_deref(), Some(text));
        }
        for text in
            ["htps://a", "htttp://a", "http//a", "ws://a", "ftp://a", "file://a", "tauri://", "tauri://a/", "tauri://*"]
        {
            assert_eq!(origin(text), None, "{text}");
        }
    }
}
