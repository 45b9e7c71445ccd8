//! A slow network between a node and the nodes that call it.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Proxy;

/// A [`Proxy`] with a delay, in front of a node's peer port. It has a thread of its own, so that it works while the
/// test blocks, and can run in the node's network namespace, where partitions affect it. Dropping it closes the link.
#[derive(Debug)]
pub(super) struct PeerLink {
    pub(super) address: String,
    _stop: DropGuard,
}

impl PeerLink {
    pub(super) async fn open(target: SocketAddr, namespace: Option<String>, round_trip: Duration) -> Self {
        let (bound, address) = oneshot::channel();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let serve = async move {
            let proxy = Proxy::listen_on(target.ip(), vec![target.to_string()]).await;
            proxy.set_latency(round_trip / 2);
            bound.send(proxy.address).expect("the test waits");
            stopped.await;
        };

        // The proxy's tasks end with the thread's runtime.
        thread::spawn(move || {
            if let Some(namespace) = namespace {
                enter_network_namespace(&namespace);
            }
            Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(serve);
        });
        Self { address: address.await.expect("the link listens"), _stop: stop.drop_guard() }
    }
}

#[cfg(target_os = "linux")]
fn enter_network_namespace(name: &str) {
    use std::os::fd::AsFd;

    let namespace = std::fs::File::open(format!("/run/netns/{name}")).expect("the namespace exists");
    rustix::thread::move_into_link_name_space(namespace.as_fd(), None).expect("namespaces need root");
}

#[cfg(not(target_os = "linux"))]
fn enter_network_namespace(_name: &str) {
    unreachable!("only Linux has network namespaces");
}
