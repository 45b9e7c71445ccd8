//! Loads the certificates of this node, and reloads them when they change.

use super::RunError;
use super::rejected_files::{FileGroup, RejectedFiles};
use super::reload_timer::ReloadTimer;
use crate::config::Config;
use crate::task;
use crate::tls::{Acceptor, MutualTls, TlsError};

/// The TLS certificates of the client port and the peer port. A port without TLS has none.
#[derive(Clone, Debug)]
pub(super) struct Certificates {
    pub(super) clients: Option<Acceptor>,
    pub(super) peers: Option<MutualTls>,
}

impl Certificates {
    pub(super) fn load(config: &Config) -> Result<Self, RunError> {
        Ok(Self { clients: for_clients(config)?, peers: for_peers(config)? })
    }

    /// Reloads the files whenever `timer` fires.
    pub(super) async fn watch(&self, timer: &mut ReloadTimer, rejected: &RejectedFiles) {
        loop {
            timer.wait().await;

            let certificates = self.clone();
            let rejected = rejected.clone();
            // Wait for the reload, so that two reloads never overlap.
            task::spawn_blocking(move || certificates.reload(&rejected)).await.expect("reloading never panics");
        }
    }

    fn reload(&self, rejected: &RejectedFiles) {
        if let Some(clients) = &self.clients {
            rejected.record(FileGroup::ClientCertificate, clients.reload().map_err(clients_error).err());
        }
        if let Some(peers) = &self.peers {
            rejected.record(FileGroup::PeerCertificate, peers.reload().map_err(peers_error).err());
        }
    }
}

fn for_clients(config: &Config) -> Result<Option<Acceptor>, RunError> {
    let (Some(certificate), Some(key)) = (&config.tls_cert, &config.tls_key) else { return Ok(None) };
    Acceptor::new(certificate.clone(), key.clone()).map(Some).map_err(clients_error)
}

fn for_peers(config: &Config) -> Result<Option<MutualTls>, RunError> {
    let Config { peer_tls_cert, peer_tls_key, peer_tls_ca, .. } = config;
    let (Some(certificate), Some(key), Some(authority)) = (peer_tls_cert, peer_tls_key, peer_tls_ca) else {
        return Ok(None);
    };

    let host = config.peer_host(config.peer_listen_address());
    MutualTls::new(certificate.clone(), key.clone(), authority.clone(), host).map(Some).map_err(peers_error)
}

fn clients_error(source: TlsError) -> RunError {
    RunError::Tls { setting: "--tls-cert, --tls-key", source }
}

fn peers_error(source: TlsError) -> RunError {
    RunError::Tls { setting: "--peer-tls-cert, --peer-tls-key, --peer-tls-ca", source }
}
