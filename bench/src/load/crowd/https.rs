//! An HTTPS server that closes each connection after one response, as Gunicorn's synchronous workers do. Every request
//! therefore costs its client a TLS handshake.

use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::wire::identity;

/// Returns the future that serves `router` with the benchmark's [certificate](identity).
pub(super) fn serve(listener: TcpListener, router: Router) -> Result<impl Future<Output = ()>> {
    let key = PrivatePkcs8KeyDer::from(identity().signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![identity().cert.der().clone()], key.into())?;
    let acceptor = TlsAcceptor::from(Arc::new(config));

    Ok(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(respond(socket, acceptor.clone(), router.clone()));
        }
    })
}

async fn respond(socket: TcpStream, acceptor: TlsAcceptor, router: Router) -> Result<()> {
    socket.set_nodelay(true)?;
    let socket = TokioIo::new(acceptor.accept(socket).await?);
    Ok(http1::Builder::new().keep_alive(false).serve_connection(socket, TowerToHyperService::new(router)).await?)
}
