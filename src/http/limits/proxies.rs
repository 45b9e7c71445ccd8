//! Which addresses are limited, and who the client is behind a trusted proxy.

use std::net::{IpAddr, SocketAddr};
use std::sync::Once;

use axum::http::HeaderMap;
use axum::http::header::FORWARDED;
use ipnet::IpNet;
use tracing::warn;

use super::{ClientIp, Remote};

const X_FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDING_HEADERS: [&str; 3] = [X_FORWARDED_FOR, "forwarded", "x-real-ip"];

/// The reverse-proxy settings. A trusted proxy carries many clients, so per-address limits apply to the client address
/// that it forwards.
#[derive(Debug, Default)]
pub(crate) struct Proxies {
    /// The networks of the proxies whose forwarding headers are trusted.
    pub(crate) trusted: Vec<IpNet>,
    /// The only header that names the client, in lower case. If it is unset, `Forwarded` and `X-Forwarded-For` are
    /// used, provided that they agree.
    pub(crate) header: Option<String>,
    /// Whether per-address limits also apply to loopback addresses, which usually belong to a local proxy.
    pub(crate) limits_loopback: bool,
}

/// The client address that was found in a forwarding header, such as `X-Forwarded-For`.
#[derive(Clone, Copy)]
enum ForwardedClient {
    Absent,
    Address(SocketAddr),
    /// The header holds no valid address, or two headers disagree.
    Unknown,
}

impl Proxies {
    pub(crate) fn new(trusted: Vec<IpNet>, header: Option<&str>) -> Self {
        Self { trusted, header: header.map(str::to_owned), limits_loopback: false }
    }

    pub(crate) fn remote(&self, address: SocketAddr) -> Remote {
        // A listener on `[::]` reports an IPv4 client as `::ffff:192.0.2.7`.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let is_exempt = self.trusts(address) || !self.limits_loopback && address.ip().is_loopback();
        let rate_limit_ip = (!is_exempt).then(|| ClientIp::from(address.ip()));
        Remote { address, rate_limit_ip, is_proxied: self.trusts(address), is_forwarded: false }
    }

    /// Determines a request's client: `peer` itself or, if `peer` is a trusted proxy, the address that it forwards.
    pub(crate) fn client(&self, peer: Remote, headers: &HeaderMap) -> Remote {
        // Each warning is logged only once, since a client may be able to trigger it and must not fill the log.
        static UNTRUSTED_PROXY_WARNING: Once = Once::new();
        static MISSING_HEADER_WARNING: Once = Once::new();
        static UNKNOWN_CLIENT_WARNING: Once = Once::new();

        if !peer.is_proxied {
            if !self.trusted.is_empty() && headers.contains_key(X_FORWARDED_FOR) {
                UNTRUSTED_PROXY_WARNING
                    .call_once(|| warn!(client = %peer, "ignoring X-Forwarded-For: this is no --trusted-proxy"));
            }
            return peer;
        }

        let named = match &self.header {
            Some(header) => self.last_untrusted_address(headers, header),
            None => self.client_in_both_headers(headers),
        };
        match named {
            ForwardedClient::Address(address) => {
                Remote { is_proxied: true, is_forwarded: true, ..self.remote(address) }
            }
            ForwardedClient::Absent => {
                // A request without any of the usual forwarding headers is the proxy's own, such as a health check.
                let names_client = FORWARDING_HEADERS.into_iter().any(|name| headers.contains_key(name));
                if let Some(header) = &self.header
                    && names_client
                {
                    MISSING_HEADER_WARNING.call_once(|| {
                        warn!(client = %peer, header, "a forwarded request lacks the --trusted-proxy-header: not limiting it by address");
                    });
                }
                Remote { is_forwarded: names_client, ..peer }
            }
            // Requests from unknown clients share the limits of the proxy's address.
            ForwardedClient::Unknown => {
                UNKNOWN_CLIENT_WARNING.call_once(|| {
                    if let Some(header) = &self.header {
                        warn!(client = %peer, header, "the --trusted-proxy-header holds no address: limiting this proxy as one client");
                    } else {
                        warn!(
                            client = %peer,
                            "the forwarding headers don't agree on an address: limiting this proxy as one client. Name the header \
                             that all your proxies write in --trusted-proxy-header"
                        );
                    }
                });
                Remote { rate_limit_ip: Some(ClientIp::from(peer.address.ip())), is_forwarded: true, ..peer }
            }
        }
    }

    /// The client on which `Forwarded` and `X-Forwarded-For` agree. Most proxies set one of them and pass the other on,
    /// so either may be forged, even if the other names only proxies.
    fn client_in_both_headers(&self, headers: &HeaderMap) -> ForwardedClient {
        match [FORWARDED.as_str(), X_FORWARDED_FOR].map(|name| self.last_untrusted_address(headers, name)) {
            [named, ForwardedClient::Absent] | [ForwardedClient::Absent, named] => named,
            [ForwardedClient::Address(one), ForwardedClient::Address(other)] if one.ip() == other.ip() => {
                ForwardedClient::Address(one)
            }
            _ => ForwardedClient::Unknown,
        }
    }

    /// The rightmost address in a header that isn't a trusted proxy's, or the leftmost if all are trusted. Each proxy
    /// appends the address that it sees, so the entries before an untrusted address may be forged.
    fn last_untrusted_address(&self, headers: &HeaderMap, name: &str) -> ForwardedClient {
        let parse = if name == FORWARDED.as_str() { parse_forwarded_for } else { parse_address };
        let mut named = ForwardedClient::Absent;
        for hop in header_entries_reversed(headers, name).map(parse) {
            named = hop.map_or(ForwardedClient::Unknown, ForwardedClient::Address);
            if !hop.is_some_and(|hop| self.trusts(hop)) {
                break;
            }
        }
        named
    }

    fn trusts(&self, address: SocketAddr) -> bool {
        self.trusted.iter().any(|network| network.contains(&address.ip().to_canonical()))
    }
}

/// Whether a request says that it has passed a proxy, trusted or not.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    let is_of_proxy =
        |name: &str| FORWARDING_HEADERS.contains(&name) || name == "via" || name.starts_with("x-forwarded-");
    headers.keys().any(|name| is_of_proxy(name.as_str()))
}

/// Every address from which a request says that it was forwarded. `None` stands for an entry that is no address.
pub(crate) fn forwarded_addresses(headers: &HeaderMap) -> impl Iterator<Item = Option<IpAddr>> {
    let listed = [X_FORWARDED_FOR, "x-real-ip"].into_iter().flat_map(|name| header_entries_reversed(headers, name));
    listed.chain(forwarded_parameters(headers, "for=")).map(|text| Some(parse_address(text)?.ip()))
}

/// Every host for which a request says that it was forwarded. `None` stands for an entry that is no text.
pub(crate) fn forwarded_hosts(headers: &HeaderMap) -> impl Iterator<Item = Option<&str>> {
    let hosts = header_entries_reversed(headers, "x-forwarded-host").chain(forwarded_parameters(headers, "host="));
    hosts.map(|host| Some(std::str::from_utf8(host).ok()?.trim_matches('"')))
}

fn forwarded_parameters<'a>(headers: &'a HeaderMap, prefix: &'static str) -> impl Iterator<Item = &'a [u8]> {
    header_entries_reversed(headers, FORWARDED.as_str()).flat_map(move |element| parameter_values(element, prefix))
}

/// The values of a parameter in an element of `Forwarded`. `prefix` is its name, followed by `=`.
fn parameter_values<'a>(element: &'a [u8], prefix: &'static str) -> impl Iterator<Item = &'a [u8]> {
    let pairs = element.split(|byte| *byte == b';').filter_map(|pair| pair.trim_ascii().split_at_checked(prefix.len()));
    pairs.filter(|(name, _)| name.eq_ignore_ascii_case(prefix.as_bytes())).map(|(_, value)| value)
}

/// The comma-separated entries of a header, last first. Quotes are ignored, because a client could otherwise hide a
/// proxy's entry by leaving a quote open.
fn header_entries_reversed<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter().rev();
    lines
        .flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|entry| !entry.is_empty())
}

/// Parses the `for` parameter of an element of `Forwarded` (RFC 7239, section 4). An element with two of them is
/// invalid, since the client may have injected one through another parameter, such as `host`.
fn parse_forwarded_for(element: &[u8]) -> Option<SocketAddr> {
    let mut values = parameter_values(element, "for=");
    let value = values.next()?;
    if values.next().is_some() { None } else { parse_address(value) }
}

/// Parses an address that may have quotes, brackets or a port. A missing port becomes 0.
fn parse_address(text: &[u8]) -> Option<SocketAddr> {
    let text = std::str::from_utf8(text).ok()?.trim_matches('"');
    // A port may be obfuscated (RFC 7239, section 6.3).
    let host = text.split(":_").next()?.trim_matches(['[', ']']);
    let address = text.parse().ok().or_else(|| Some(SocketAddr::new(host.parse::<IpAddr>().ok()?, 0)))?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;
    use crate::fuzz::Target;

    fn client(peer: &str, lines: &[(&'static str, &[u8])]) -> String {
        client_by(None, peer, lines)
    }

    fn client_by(header: Option<&str>, peer: &str, lines: &[(&'static str, &[u8])]) -> String {
        let proxies = Proxies::new(vec!["10.0.0.0/8".parse().expect("a network")], header);
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            HeaderValue::from_bytes(value).into_iter().for_each(|value| _ = headers.append(*name, value));
        }
        let client = proxies.client(proxies.remote(peer.parse().expect("an address")), &headers);
        format!("{client}{}", if client.rate_limit_ip.is_some() { "" } else { ", not limited" })
    }

    #[test]
    fn the_client_ip_is_the_last_forwarded_address_that_is_not_a_trusted_proxy() {
        for (name, value, expected) in [
            (X_FORWARDED_FOR, "192.0.2.1", "192.0.2.1"),
            (X_FORWARDED_FOR, "6.6.6.6, 192.0.2.1:80, 10.1.1.1", "192.0.2.1:80"),
            (X_FORWARDED_FOR, "junk,2001:db8::1,", "2001:db8::1"),
            (X_FORWARDED_FOR, "::ffff:192.0.2.1", "192.0.2.1"),
            (X_FORWARDED_FOR, "10.2.2.2, 10.1.1.1", "10.2.2.2, not limited"),
            (X_FORWARDED_FOR, "6.6.6.6, unknown", "10.0.0.1:7"),
            (X_FORWARDED_FOR, "", "10.0.0.1:7, not limited"),
            ("forwarded", r#"for=6.6.6.6;x=", proto=https; For="[2001:db8::1]:80""#, "[2001:db8::1]:80"),
            ("forwarded", r#"for="[2001:db8::1]:_a", for=10.1.1.1"#, "2001:db8::1"),
            ("forwarded", r#"host="a;for=6.6.6.6;";for=192.0.2.1"#, "10.0.0.1:7"),
            ("forwarded", "for=6.6.6.6, proto=https", "10.0.0.1:7"),
        ] {
            assert_eq!(client("10.0.0.1:7", &[(name, value.as_bytes())]), expected, "{name}: {value}");
            assert_eq!(client("192.0.2.9:7", &[(name, value.as_bytes())]), "192.0.2.9:7", "{name}: {value}");
        }
    }

    #[test]
    fn a_client_cannot_forge_its_address_with_a_forwarding_header() {
        let with = |own| client("[::ffff:10.0.0.1]:7", &[own, (X_FORWARDED_FOR, b"192.0.2.1")]);
        assert_eq!(with((X_FORWARDED_FOR, b"6.6.6.6")), "192.0.2.1");
        assert_eq!(with(("forwarded", b"for=192.0.2.1")), "192.0.2.1");
        assert_eq!(with(("forwarded", b"for=6.6.6.6")), "10.0.0.1:7");
    }

    #[test]
    fn only_the_configured_forwarding_header_identifies_the_client() {
        let lines: [(_, &[u8]); 3] = [
            (X_FORWARDED_FOR, b"6.6.6.6, 192.0.2.1, 10.1.1.1"),
            ("forwarded", b"for=10.1.1.1"),
            ("x-real-ip", b"192.0.2.2"),
        ];
        for (header, expected) in [
            (None, "10.0.0.1:7"),
            (Some(X_FORWARDED_FOR), "192.0.2.1"),
            (Some("forwarded"), "10.1.1.1, not limited"),
            (Some("x-real-ip"), "192.0.2.2"),
            (Some("x-absent"), "10.0.0.1:7, not limited"),
        ] {
            assert_eq!(client_by(header, "10.0.0.1:7", &lines), expected, "{header:?}");
            assert_eq!(client_by(header, "192.0.2.9:7", &lines), "192.0.2.9:7", "{header:?}");
        }
    }

    #[test]
    fn a_request_is_forwarded_if_a_trusted_proxy_names_a_client_in_any_usual_header() {
        let proxies = Proxies::new(vec!["10.0.0.0/8".parse().expect("a network")], None);
        for (peer, name, expected) in [
            ("10.0.0.1:7", X_FORWARDED_FOR, true),
            ("10.0.0.1:7", "x-real-ip", true),
            ("10.0.0.1:7", "user-agent", false),
            ("192.0.2.9:7", X_FORWARDED_FOR, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static("192.0.2.1"));
            let client = proxies.client(proxies.remote(peer.parse().expect("an address")), &headers);
            assert_eq!(client.is_forwarded, expected, "{peer}: {name}");
        }
    }

    #[test]
    fn fuzz_forwarding_headers() {
        let corpus = vec![br#"for="[2001:db8::1]:80";by=_a, for=10.0.0.2"#.to_vec(), b"6.6.6.6, 10.0.0.2".to_vec()];
        Target::new("forwarding headers", corpus).run(|input| {
            for (name, appended) in [("forwarded", &b", for=192.0.2.1"[..]), (X_FORWARDED_FOR, b", 192.0.2.1")] {
                client("10.0.0.1:7", &[(name, input)]);
                let client = client("10.0.0.1:7", &[(name, &[input, appended].concat())]);
                assert!(client == "192.0.2.1" || HeaderValue::from_bytes(input).is_err(), "{client}");
            }
        });
    }
}
