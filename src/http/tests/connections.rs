//! Connection limits, and the reserve for requests other than streams.

use super::sockets::Server;
use super::*;
use crate::http::Limits;

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_until_another_one_ends() {
    let server = Server::with(Limits { connections_max: 1, ..Limits::default() }).await;
    let mut first = server.connect().await;
    first.check_alive().await;
    assert_eq!(server.connect().await.read_until_closed().await, "");
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="full"} 1"#).await;
    server.wait_for_metric("repl_http_connections 1").await;

    drop(first);
    server.wait_for_metric("repl_http_connections 0").await;
    let mut third = server.connect().await;
    third.check_alive().await;
    server.stop().await;
}

#[tokio::test]
async fn the_stream_limit_reserves_connections_for_other_requests_and_excess_streams_get_a_retry_delay() {
    let server = Server::with(Limits { connections_max: 8, ..Limits::default() }).await;
    let mut streams = Vec::new();
    for _ in 0..6 {
        let mut stream = server.connect().await;
        stream.subscribe("/sse?topic=t").await;
        streams.push(stream);
    }
    for _ in 0..10 {
        let mut refused = server.connect().await;
        refused.send_get("/sse?topic=t").await;
        let response = refused.read_until("\nretry: ").await;
        assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
        drop(refused);
        server.wait_for_metric("repl_http_connections 6").await;
    }
    server.wait_for_metric(r#"repl_http_streams_opened_total{result="full"} 10"#).await;
    let mut check = server.connect().await;
    check.check_alive().await;

    streams.pop();
    server.wait_for_metric("repl_http_streams 5").await;
    server.wait_for_metric("repl_http_connections 6").await;
    let mut stream = server.connect().await;
    stream.subscribe("/sse?topic=t").await;
    server.stop().await;
}

#[tokio::test]
async fn idle_connections_make_room_for_new_ones() {
    for limits in [
        Limits { connections_max: 8, ..Limits::default() },
        Limits { connections_per_address_max: 8, limits_loopback: true, ..Limits::default() },
    ] {
        let server = Server::with(limits).await;
        let mut idle = Vec::new();
        for _ in 0..20 {
            let mut client = server.connect().await;
            client.check_alive().await;
            idle.push(client);
            if idle.len() == 8 {
                assert_eq!(idle.remove(0).read_until_closed().await, "", "the one that was idle for longest");
                server.wait_for_metric("repl_http_connections 7").await;
            }
        }
        server.stop().await;
    }
}

#[tokio::test]
async fn each_address_has_a_limit_of_open_and_of_new_connections() {
    let few = Limits { connections_per_address_max: 1, limits_loopback: true, ..Limits::default() };
    let server = Server::with(few).await;
    let _first = server.connect().await;
    assert_eq!(server.connect().await.read_until_closed().await, "");
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="address"} 1"#).await;
    server.stop().await;

    let server = Server::with(Limits { connection_rate_max: 1, limits_loopback: true, ..Limits::default() }).await;
    let refused = async {
        while !server.api.get("/metrics").await.text().contains(r#"{reason="rate"}"#) {
            server.connect().await;
        }
    };
    timeout(WAIT_TIMEOUT, refused).await.expect("more than ten in ten seconds");
    server.stop().await;

    // By default, these limits don't apply to loopback.
    let server = Server::with(Limits { limits_loopback: false, ..few }).await;
    let mut clients = [server.connect().await, server.connect().await];
    for client in &mut clients {
        client.check_alive().await;
    }
    server.stop().await;
}

#[tokio::test]
async fn a_proxy_buffering_check_counts_against_the_stream_limit_only_while_it_runs() {
    // One of the connections is reserved, which leaves two for streams.
    let server = Server::with(Limits { connections_max: 3, ..Limits::default() }).await;
    let mut page = server.connect().await;
    page.send_get("/sse?check=buffering").await;
    assert_eq!(page.read_until("\r\n0\r\n\r\n").await.matches("repl.check").count(), 2);

    let mut other = server.connect().await;
    other.subscribe("/sse?topic=t").await;
    page.subscribe("/sse?topic=t").await;

    let mut late = server.connect().await;
    late.send_get("/sse?check=buffering").await;
    let response = late.read_until("\nretry: ").await;
    assert!(response.starts_with("HTTP/1.1 200 OK") && response.contains("--max-connections"), "{response}");
}
