//! The hosts of a URL: the lists `host`, `hostaddr` and `port`, side by side.

use std::net::IpAddr;

use super::url::{Parameters, UrlError};

/// The default of Debian and Red Hat.
const SOCKET_DIRECTORY: &str = "/var/run/postgresql";

const PORT: u16 = 5432;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// A name, an IP address, or the directory of a Unix socket.
    pub(super) name: String,
    /// If there is one, the name is only for the certificate.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl Host {
    /// At least one.
    pub(super) fn list(parameters: &Parameters) -> Result<Vec<Self>, UrlError> {
        let list = |name| parameters.get(name).map_or_else(Vec::new, |list| list.split(',').collect());
        let (names, addresses, ports) = (list("host"), list("hostaddr"), list("port"));
        let count = names.len().max(addresses.len()).max(1);
        let bad_address = || UrlError::Expected { name: "hostaddr", expected: "an IP address for each host" };
        let bad_port = || UrlError::Expected { name: "port", expected: "a number up to 65535, or one for each host" };
        if !names.is_empty() && !addresses.is_empty() && names.len() != addresses.len() {
            return Err(bad_address());
        }
        if ports.len() > 1 && ports.len() != count {
            return Err(bad_port());
        }
        let host = |index| {
            let [name, address, port] = [names.get(index), addresses.get(index), ports.get(index).or(ports.first())]
                .map(|item| item.copied().filter(|item| !item.is_empty()));
            Ok(Self {
                name: name.or(address).unwrap_or(SOCKET_DIRECTORY).to_owned(),
                address: address.map(str::parse).transpose().map_err(|_| bad_address())?,
                port: port.map_or(Ok(PORT), str::parse).map_err(|_| bad_port())?,
            })
        };
        (0..count).map(host).collect()
    }

    pub(super) fn is_socket(&self) -> bool {
        self.name.starts_with('/') && self.address.is_none()
    }

    /// Whether its name or its address is of another machine.
    pub(super) fn is_remote(&self) -> bool {
        let is_remote = |address: IpAddr| !address.to_canonical().is_loopback();
        let is_local_name = self.name == "localhost" || self.name.starts_with('/');
        self.name.parse().map_or(!is_local_name, is_remote) || self.address.is_some_and(is_remote)
    }
}
