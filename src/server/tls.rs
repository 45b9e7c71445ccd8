//! Loads the certificates of this node, and reloads them when they change.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::RunError;
use crate::config::Config;
use crate::task;
use crate::tls::{Acceptor, MutualTls};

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

    /// Reloads the files every `interval`, and when `trigger` is notified.
    pub(super) async fn watch(&self, interval: Duration, trigger: Arc<Notify>) {
        let mut next = pin!(trigger.notified());
        loop {
            let _ = timeout(interval, next.as_mut()).await;

            // Listen for the next signal before reading the files: a signal during the reload may concern a file that
            // was already read.
            next.set(trigger.notified());
            next.as_mut().enable();

            let certificates = self.clone();
            // Wait for the reload, so that two reloads never overlap.
            task::spawn_blocking(move || certificates.reload()).await.expect("reloading never panics");
        }
    }

    fn reload(&self) {
        self.clients.iter().for_each(Acceptor::reload);
        self.peers.iter().for_each(MutualTls::reload);
    }
}

fn for_clients(config: &Config) -> Result<Option<Acceptor>, RunError> {
    let (Some(certificate), Some(key)) = (&config.tls_cert, &config.tls_key) else { return Ok(None) };
    let acceptor = Acceptor::read(certificate.clone(), key.clone());
    let error = |source| RunError::Tls { setting: "--tls-cert, --tls-key", source };
    acceptor.map(Some).map_err(error)
}

fn for_peers(config: &Config) -> Result<Option<MutualTls>, RunError> {
    let Config { peer_tls_cert, peer_tls_key, peer_tls_ca, .. } = config;
    let (Some(certificate), Some(key), Some(authority)) = (peer_tls_cert, peer_tls_key, peer_tls_ca) else {
        return Ok(None);
    };

    let host = config.peer_host(config.peer_listen_address());
    let mutual_tls = MutualTls::read(certificate.clone(), key.clone(), authority.clone(), host);
    let setting = "--peer-tls-cert, --peer-tls-key, --peer-tls-ca";
    mutual_tls.map(Some).map_err(|source| RunError::Tls { setting, source })
}
