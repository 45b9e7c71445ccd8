//! The listener with TLS.

use std::io;
use std::sync::Arc;

use axum::http::Version;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::sockets::{
    Client, STREAMS_THROUGH_HYPER, Server, TINY_TIMEOUT, connect_http_2, get_over_http_2, publish_too_much,
};
use super::*;
use crate::http::Limits;
use crate::text::Input;
use crate::tls::Acceptor;
use crate::tls::tests::ca::{Files, TestCa};

/// A server with a certificate, and the CA that signed it.
struct TlsServer {
    server: Server,
    ca: TestCa,
    acceptor: Acceptor,
    dir: TempDir,
}

impl TlsServer {
    async fn start(limits: Limits) -> Self {
        let (dir, ca) = (tempfile::tempdir().expect("a directory"), TestCa::new());
        let Files { certificate, key } = ca.issue(dir.path(), "node", &["localhost"]);
        let acceptor = Acceptor::new(Input::file(certificate), Input::file(key)).expect("a valid certificate");
        let server = Server::with_tls(limits, Some(acceptor.clone())).await;
        Self { server, ca, acceptor, dir }
    }

    /// Connects with this CA as the only root.
    async fn connect(&self, ca: &TestCa, protocol: &str) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).expect("PEM")).expect("an authority");
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions");
        let mut config = config.with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        let socket = TcpStream::connect(self.server.address).await?;
        let host = ServerName::try_from("localhost").expect("a name");
        TlsConnector::from(Arc::new(config)).connect(host, socket).await
    }

    async fn http_1(&self) -> Client<TlsStream<TcpStream>> {
        Client(self.connect(&self.ca, "http/1.1").await.expect("a connection"))
    }

    async fn stream(&self) -> Client<TlsStream<TcpStream>> {
        let mut client = self.http_1().await;
        client.subscribe("/topics/t/sse?format=value").await;
        client
    }
}

#[tokio::test]
async fn a_stream_over_http_1_can_use_tls() {
    let tls = TlsServer::start(Limits::default()).await;
    tls.server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut client = tls.http_1().await;
    client.check_alive().await;
    client.send_get("/topics/t/sse?format=value").await;
    assert!(client.read_until("event: repl.ready").await.contains("connection: close"));
    // More than one TLS record.
    let value = "x".repeat(40_000);
    tls.server.api.post("/topics/t", format!("{{\"value\":\"{value}\"}}")).await;
    client.read_until(&format!("data: \"{value}\"\n\n")).await;
    tls.server.stop().await;
    assert!(client.read_until_closed().await.ends_with("0\r\n\r\n"), "the last chunk");
}

#[tokio::test]
async fn every_kind_of_stream_over_tls_ends_when_its_client_closes() {
    let tls = TlsServer::start(Limits::default()).await;
    tls.server.api.post("/topics", r#"{"name":"t"}"#).await;
    for request in STREAMS_THROUGH_HYPER {
        tls.http_1().await.check_leaving_is_noticed(request).await;
    }
    tls.server.stop().await;
}

#[tokio::test]
async fn clients_that_offer_http_2_get_it() {
    let tls = TlsServer::start(Limits::default()).await;
    tls.server.api.post("/topics", r#"{"name":"t"}"#).await;
    let socket = tls.connect(&tls.ca, "h2").await.expect("a connection");
    assert_eq!(socket.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
    let mut client = connect_http_2(socket).await;
    let response = get_over_http_2(&mut client, "https://localhost/topics/t/sse").await;
    assert_eq!((response.status(), response.version()), (StatusCode::OK, Version::HTTP_2));
    let mut stream = response.into_body();
    read_until(&mut stream, "event: repl.ready").await;
    // On the same connection.
    let response = get_over_http_2(&mut client, "https://localhost/livez").await;
    assert_eq!(response.status(), StatusCode::OK);
    tls.server.stop().await;
}

#[tokio::test]
async fn a_new_certificate_is_used_for_new_connections_and_open_streams_continue() {
    let tls = TlsServer::start(Limits::default()).await;
    tls.server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut stream = tls.stream().await;
    let other = TestCa::new();
    assert!(tls.connect(&other, "http/1.1").await.is_err(), "not yet");
    other.issue(tls.dir.path(), "node", &["localhost"]);
    tls.acceptor.reload().expect("a valid certificate");
    tls.connect(&other, "http/1.1").await.expect("the new certificate");
    assert!(tls.connect(&tls.ca, "http/1.1").await.is_err(), "the old certificate");
    tls.server.api.post("/topics/t", r#"{"value":"still here"}"#).await;
    stream.read_until("still here").await;
    tls.server.stop().await;
}

#[tokio::test]
async fn handshakes_have_a_timeout_and_a_limit() {
    let limits = Limits { handshake_timeout: TINY_TIMEOUT, handshakes_max: 1, ..Limits::default() };
    let tls = TlsServer::start(limits).await;
    let (mut silent, mut waiting) = (tls.server.connect().await, tls.server.connect().await);
    assert_eq!((silent.read_until_closed().await, waiting.read_until_closed().await), (String::new(), String::new()));
    tls.server.wait_for_metric(r#"repl_http_connections_closed_total{reason="handshake"} 2"#).await;
    tls.server.wait_for_metric("repl_http_connections 0").await;
    tls.server.stop().await;
}

#[tokio::test]
async fn silent_clients_do_not_block_other_handshakes_and_their_number_is_bounded() {
    let tls =
        TlsServer::start(Limits { handshake_timeout: WAIT_TIMEOUT * 6, handshakes_max: 1, ..Limits::default() }).await;
    tls.server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut silent = Vec::new();
    for _ in 0..11 {
        silent.push(tls.server.connect().await);
    }

    drop(timeout(WAIT_TIMEOUT, tls.stream()).await.expect("a handshake"));
    assert_eq!(silent[0].read_until_closed().await, "");
    tls.server.wait_for_metric(r#"repl_http_connections_closed_total{reason="overloaded"} 1"#).await;
    drop(silent);
    tls.server.stop().await;
}

#[tokio::test]
async fn a_client_without_tls_gets_an_error_response() {
    let tls = TlsServer::start(Limits::default()).await;
    let mut client = tls.server.connect().await;
    client.send_get("/livez").await;
    let response = client.read_until_closed().await;
    assert!(response.starts_with("HTTP/1.1 400 Bad Request\r\n") && response.contains("tls-required"), "{response}");
    tls.server.stop().await;
}

#[tokio::test]
async fn a_client_that_stops_reading_over_tls_is_closed() {
    let limits = Limits { write_stall_timeout: SHORT_TIMEOUT, ..Limits::default() };
    let tls = TlsServer::start(limits).await;
    let server = &tls.server;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let (stalled, mut reading) = (tls.stream().await, tls.stream().await);
    tokio::join!(publish_too_much(server), reading.read_until("the end"));
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="stalled"} 1"#).await;
    drop(stalled);
    tls.server.stop().await;
}
