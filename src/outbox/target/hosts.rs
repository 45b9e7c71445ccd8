//! The hosts of a URL, combined from its parallel lists `host`, `hostaddr` and `port`.

use std::net::IpAddr;

use super::url::{Parameters, UrlError};

/// The default directory of PostgreSQL's Unix socket on Debian and Red Hat.
const SOCKET_DIRECTORY: &str = "/var/run/postgresql";

const PORT: u16 = 5432;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// A name, an IP address, or the directory of a Unix socket.
    pub(super) name: String,
    /// The address to connect to. If it is set, `name` is only used to verify the certificate.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl Host {
    /// Lists the hosts of a URL. The result is never empty.
    pub(super) fn list(parameters: &Parameters) -> Result<Vec<Self>, UrlError> {
        let list = |name| parameters.get(name).map_or_else(Vec::new, |list| list.split(',').collect());
        let names = list("host");
        let addresses = list("hostaddr");
        let ports = list("port");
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

    /// Whether the host's name or address refers to another machine.
    pub(super) fn is_remote(&self) -> bool {
        let is_remote = |address: IpAddr| !address.to_canonical().is_loopback();
        let is_local_name = self.name == "localhost" || self.name.starts_with('/');
        self.name.parse().map_or(!is_local_name, is_remote) || self.address.is_some_and(is_remote)
    }
}
