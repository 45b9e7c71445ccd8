//! `repl::peer` as released in 64f7c26. This file never changes: see [`super`].

use std::convert::Infallible;
use std::fmt::Debug;

use prometheus_client::registry::Registry;
use repl::node::{Bootstrap, Node};
use repl::peer::{Metrics, meet, serve, serve_bootstrap};
use repl::rpc::Endpoint;
use tokio::net::TcpListener;

fn call_meet(
    listener: &TcpListener,
    bootstrap: &Bootstrap,
    endpoint: &Endpoint,
) -> impl Future<Output = Infallible> + Send {
    meet(listener, bootstrap, endpoint)
}
fn call_serve(
    listener: TcpListener,
    node: Node,
    endpoint: Endpoint,
    metrics: Metrics,
) -> impl Future<Output = ()> + Send {
    serve(listener, node, endpoint, metrics)
}
fn call_serve_bootstrap(
    listener: &TcpListener,
    bootstrap: &Bootstrap,
    endpoint: &Endpoint,
) -> impl Future<Output = Infallible> + Send {
    serve_bootstrap(listener, bootstrap, endpoint)
}

implements! { Metrics: Send + Sync + Debug + Clone }
const _: fn(&mut Registry) -> Metrics = Metrics::register;
