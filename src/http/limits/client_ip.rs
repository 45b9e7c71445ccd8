//! Where clients connect from.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The other end of a connection, or the client that a trusted proxy names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remote {
    /// The port is 0 if a proxy has forwarded only the IP address.
    pub(crate) address: SocketAddr,
    /// The key for the per-address limits. It is `None` for trusted proxies and, by default, for loopback, which are
    /// exempt.
    pub(crate) rate_limit_ip: Option<ClientIp>,
    /// Whether the connection is from a trusted proxy.
    pub(crate) is_proxied: bool,
    /// Whether that proxy has sent the request for a client, and not for itself.
    pub(crate) is_forwarded: bool,
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.address.port() == 0 { self.address.ip().fmt(f) } else { self.address.fmt(f) }
    }
}

/// An IPv4 address, or the /64 prefix of an IPv6 address, since one customer usually has a whole /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClientIp(IpAddr);

impl fmt::Display for ClientIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<IpAddr> for ClientIp {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(address) => {
                let [a, b, c, d, ..] = address.segments();
                Self(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into())
            }
            address @ IpAddr::V4(_) => Self(address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_ipv6_network_count_as_one() {
        let ip = |address: &str| ClientIp::from(address.parse::<IpAddr>().expect("an address"));
        assert_eq!(ip("2001:db8:1:2::1"), ip("2001:db8:1:2:ffff::9"));
        assert_ne!(ip("2001:db8:1:2::1"), ip("2001:db8:1:3::1"));
        assert_ne!(ip("10.0.0.1"), ip("10.0.0.2"));
        assert_eq!(ip("::ffff:10.0.0.1"), ip("10.0.0.1"));
    }
}
