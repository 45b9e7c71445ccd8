//! TLS for both ports of a node.
//!
//! [`Acceptor`] is for clients: only the server has a certificate. [`MutualTls`] is for nodes: both sides have one,
//! signed by the cluster's own CA, so that every certificate of that CA belongs to a node. Nodes that only share a
//! secret use a [`ThrowawayKey`]. `ClientTls` is for connections to a database.
//!
//! Files are checked when they are read, so that a certificate that can't work is refused at startup. They are reloaded
//! when they change: new connections use the new certificate, open ones are not affected. If the new files are invalid, the
//! old certificate stays in use, with a warning in the log.
//!
//! Listening sockets, limits and the protocols inside TLS are elsewhere.

mod acceptor;
mod authorities;
mod client;
mod error;
mod mutual;
mod names;
mod pem;
mod reloadable;
mod socket;
#[cfg(test)]
pub(crate) mod tests;
mod throwaway;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};

pub(crate) use self::acceptor::{AcceptError, Acceptor};
pub(crate) use self::client::{CertificateFault, ClientTls, Trust};
// `TlsError`: a local certificate or key is unusable. `TlsFault`: why a handshake failed.
pub use self::error::TlsError;
pub(crate) use self::error::TlsFault;
pub use self::mutual::MutualTls;
pub(crate) use self::mutual::{PeerCertificate, is_certificate_error, is_tls_error};
pub(crate) use self::pem::expires;
pub(crate) use self::socket::{Handshake, TlsSocket};
pub(crate) use self::throwaway::ThrowawayKey;

/// The crypto provider for all connections, independent of the default of the process.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}
