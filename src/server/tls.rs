//! Loads the certificates of this node, and reloads them when they change.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::ServerError;
use crate::config::Settings;
use crate::tls::{Acceptor, MutualTls, MutualTlsFiles};

pub(super) fn for_clients(settings: &Settings) -> Result<Option<Acceptor>, ServerError> {
    let (Some(certificate), Some(key)) = (&settings.tls_cert, &settings.tls_key) else { return Ok(None) };
    let acceptor = Acceptor::new(certificate.clone(), key.clone());
    let error = |source| ServerError::Tls { setting: "--tls-cert, --tls-key", source };
    acceptor.map(Some).map_err(error)
}

pub(super) fn for_peers(settings: &Settings, bound: SocketAddr) -> Result<Option<MutualTls>, ServerError> {
    let Settings { peer_tls_cert, peer_tls_key, peer_tls_ca, .. } = settings;
    let (Some(certificate), Some(key), Some(authority)) = (peer_tls_cert, peer_tls_key, peer_tls_ca) else {
        return Ok(None);
    };
    let files = MutualTlsFiles { certificate: certificate.clone(), key: key.clone(), authority: authority.clone() };
    let mutual_tls = MutualTls::new(files, settings.peer_host(bound));
    let setting = "--peer-tls-cert, --peer-tls-key, --peer-tls-ca";
    mutual_tls.map(Some).map_err(|source| ServerError::Tls { setting, source })
}

/// Calls `reload` every `interval`, and when `trigger` is notified.
pub(super) async fn reload_loop(interval: Duration, trigger: Arc<Notify>, reload: impl Fn() + Send + Sync + 'static) {
    let reload = Arc::new(reload);
    let mut next = pin!(trigger.notified());
    loop {
        let _ = timeout(interval, next.as_mut()).await;
        // Registered before the files are read: a notification in the meantime may be about a file that was already read.
        next.set(trigger.notified());
        next.as_mut().enable();
        let reload = Arc::clone(&reload);
        // Awaited, so that only one runs at a time.
        let _ = spawn_blocking(move || reload()).await;
    }
}
