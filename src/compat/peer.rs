//! Old names in [`crate::peer`].

use std::convert::Infallible;

use tokio::net::TcpListener;

use crate::node::Bootstrap;
use crate::peer::serve_bootstrap;
use crate::rpc::Endpoint;

#[deprecated(note = "renamed to `serve_bootstrap`")]
pub async fn meet(listener: &TcpListener, bootstrap: &Bootstrap, endpoint: &Endpoint) -> Infallible {
    serve_bootstrap(listener, bootstrap, endpoint).await
}
