//! Notifications for a service manager such as systemd (sd_notify).

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, SocketAddr};

use rustix::process::Signal;
use tokio::net::UnixDatagram;

use crate::support::cluster::{Cluster, Node, with_timeout};

/// A fake service manager.
struct Manager {
    socket: UnixDatagram,
    lines: Vec<String>,
}

impl Manager {
    /// Listens on a socket, and passes its name to the node.
    fn of(node: &mut Node, address: &SocketAddr, name: &str) -> Self {
        let socket = net::UnixDatagram::bind_addr(address).expect("a socket");
        socket.set_nonblocking(true).expect("non-blocking mode");
        node.set_variable("NOTIFY_SOCKET", name);
        Self { socket: UnixDatagram::from_std(socket).expect("a socket"), lines: Vec::new() }
    }

    /// Waits for a line with this suffix. Returns all lines up to it since the previous call.
    async fn wait_for_line(&mut self, suffix: &str) -> Vec<String> {
        let received = async {
            loop {
                if let Some(at) = self.lines.iter().position(|line| line.ends_with(suffix)) {
                    let after = self.lines.split_off(at + 1);
                    return std::mem::replace(&mut self.lines, after);
                }
                let mut datagram = [0; 4096];
                let length = self.socket.recv(&mut datagram).await.expect("a datagram");
                let text = std::str::from_utf8(&datagram[..length]).expect("UTF-8");
                self.lines.extend(text.lines().map(str::to_owned));
            }
        };
        with_timeout(suffix, received).await
    }
}

#[tokio::test]
async fn a_service_manager_is_told_when_the_node_serves_and_when_it_stops() {
    for is_abstract in [false, true] {
        let mut cluster = Cluster::without_nodes(&[]);
        let number = cluster.prepare(&[]);
        let path = cluster.path("notify").to_str().expect("a UTF-8 path").to_owned();
        let (address, name) = if is_abstract {
            (SocketAddr::from_abstract_name(&path).expect("an address"), format!("@{path}"))
        } else {
            (SocketAddr::from_pathname(&path).expect("an address"), path)
        };
        let node = &mut cluster.nodes[number];
        let mut manager = Manager::of(node, &address, &name);
        node.set_variable("WATCHDOG_USEC", "60000000");

        node.spawn();
        assert_eq!(manager.wait_for_line("STATUS=starting").await, ["WATCHDOG=1", "STATUS=starting"]);
        let before = manager.wait_for_line("READY=1").await;
        // The ready file (`--ready-file`) has the addresses and ids of a node that serves.
        assert!(node.is_ready(), "the ready file is written before");
        node.wait_until_serving().await;
        // A status is sent once, and a node that starts quickly may send this one first.
        let status = "STATUS=node 1, leader, ready";
        if !before.iter().any(|line| line == status) {
            manager.wait_for_line(status).await;
        }
        manager.wait_for_line("WATCHDOG=1").await;

        node.signal(Signal::TERM);
        assert!(!manager.wait_for_line("STOPPING=1").await.contains(&"READY=1".to_owned()), "it is sent only once");
        assert_eq!(node.wait_for_exit().await.0, Some(0));
    }
}

#[tokio::test]
async fn a_service_manager_is_told_why_a_node_is_not_ready() {
    let mut cluster = Cluster::of(2).await;
    let address = cluster.path("notify");
    let name = address.to_str().expect("a UTF-8 path").to_owned();
    let address = SocketAddr::from_pathname(&address).expect("an address");
    let node = &mut cluster.nodes[1];
    // Either node may lead afterwards.
    assert_eq!(node.stop().await, Some(0));
    let mut manager = Manager::of(node, &address, &name);
    node.start().await;
    manager.wait_for_line("r, ready").await;

    cluster.nodes[0].kill();
    // Other reasons may be reported first.
    manager.wait_for_line("not ready: 1 of 2 voters respond, and 2 are needed; no response from node 1").await;
}
