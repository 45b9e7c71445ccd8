//! HTTP/2 connections that fill the node's pool with responses that they don't read.

use h2::client::{Builder, ResponseFuture};
use hyper::Request;
use tokio::net::TcpStream;

use crate::support::cluster::{Cluster, wait_until};

/// Opens a connection with as many requests as it allows, whose responses can't be sent.
async fn flood(address: &str) -> Vec<ResponseFuture> {
    let socket = TcpStream::connect(address).await.expect("a connection");
    let (mut client, connection) =
        Builder::new().initial_window_size(0).handshake::<_, &[u8]>(socket).await.expect("HTTP/2");
    tokio::spawn(connection);

    // Each of these takes a few bytes to send, and counts as a hundred.
    let request = (0..100).fold(Request::get("http://localhost/livez"), |request, _| request.header("x", ""));
    let request = request.body(()).expect("a request");
    let mut responses = Vec::new();
    for _ in 0..256 {
        let Ok(ready) = client.ready().await else { break };
        client = ready;
        responses.extend(client.send_request(request.clone(), true).map(|(response, _)| response));
    }
    responses
}

#[tokio::test]
async fn health_reports_a_flood_that_lasts() {
    let cluster = Cluster::of(1).await;
    let mut unread = Vec::new();
    let finding = wait_until("the flood is reported", async || {
        unread.push(flood(cluster.url(0).trim_start_matches("http://")).await);
        let health = cluster.client.get(cluster.url(0), "/cluster").await.json()["health"].take();
        health["findings"].as_array()?.iter().find(|finding| finding["code"] == "request_flood").cloned()
    })
    .await;
    assert_eq!(finding["status"], "warning");
}
