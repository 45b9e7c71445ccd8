//! The image's default address, `[::]`, on machines with and without IPv6.

use crate::support::cluster::{Cluster, preload};

fn prepare_on_every_address() -> Cluster {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.prepare(&["--listen", "[::]:0", "--advertise", "127.0.0.1", "--insecure"]);
    cluster
}

#[tokio::test]
#[ignore = "needs IPv6 on loopback"]
async fn a_node_on_every_address_serves_ipv4_and_ipv6() {
    let mut cluster = prepare_on_every_address();
    cluster.nodes[0].start().await;
    for host in ["127.0.0.1", "[::1]"] {
        cluster.client.get(&cluster.url(0).replace("127.0.0.1", host), "/livez").await.expect(200);
    }
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_node_on_every_address_serves_ipv4_on_a_kernel_without_ipv6() {
    let mut cluster = prepare_on_every_address();
    let library = cluster.path("no_ipv6.so");
    preload::compile("no_ipv6.c", &library);
    cluster.nodes[0].set_variable("LD_PRELOAD", library.to_str().unwrap());
    cluster.nodes[0].start().await;
    cluster.client.get(cluster.url(0), "/livez").await.expect(200);
}
