//! Expiry times of a server's certificates.

use jiff::Timestamp;
use reqwest::Method;
use reqwest::tls::TlsInfo;

use super::attempts::Attempts;
use super::response::read_body;
use super::{Client, ClientError};
use crate::tls;

/// The metric with the expiry time of the certificate for other nodes.
const PEER_METRIC: &str = "repl_peer_certificate_expiry_timestamp_seconds ";

/// When the certificates of a server expire, if it has any.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Certificates {
    /// The certificate of the client port, which may be a proxy's.
    pub(crate) of_clients: Option<Timestamp>,
    /// The certificate of the peer port, which only operators (`admin` tokens) can see.
    pub(crate) of_peers: Option<Timestamp>,
}

impl Client {
    /// Asks the current server once. Only operators may ask for the peer port's certificate (`include_peer`).
    ///
    /// # Errors
    /// There is no valid response in time.
    pub(crate) async fn certificates(&self, include_peer: bool) -> Result<Certificates, ClientError> {
        let certificates = async {
            let server = self.server();
            let route = if include_peer { "/metrics" } else { "/livez" };
            let response = Attempts::new(self).send(Method::GET, route, |request| request).await?;

            let presented = response.extensions().get().and_then(TlsInfo::peer_certificate);
            let client_port_expiry = presented.and_then(tls::expires);

            let body = read_body(&server, response, |_| true).await?.unwrap_or_default();
            let seconds =
                String::from_utf8_lossy(&body).lines().find_map(|line| line.strip_prefix(PEER_METRIC)?.parse().ok());
            let peer_port_expiry = seconds.and_then(|seconds| Timestamp::from_second(seconds).ok());
            Ok(Certificates { of_clients: client_port_expiry, of_peers: peer_port_expiry })
        };
        self.with_deadline(certificates).await
    }
}
