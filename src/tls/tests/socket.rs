//! Tests the server's TLS socket against rustls's own client.

use std::io;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, RootCertStore, ServerConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::join;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::acceptor;
use super::ca::TestCa;
use crate::tls::socket::{Handshake, TlsSocket};
use crate::tls::{Acceptor, provider};

async fn accept(config: Arc<ServerConfig>, io: DuplexStream) -> io::Result<TlsSocket<DuplexStream>> {
    let mut handshake = Handshake::new(config, io)?;
    while handshake.read_hello().await? {
        handshake.process()?;
    }
    handshake.finish().await
}

/// A server, and a client that trusts it.
struct Pair(Acceptor, ClientConfig);

impl Pair {
    fn new(version: &'static SupportedProtocolVersion) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = TestCa::new();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).expect("PEM")).expect("an authority");

        let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]);
        let client = client.expect("a version").with_root_certificates(roots).with_no_client_auth();
        Self(acceptor(&ca.issue(dir.path(), "node", &["localhost"])).expect("a certificate"), client)
    }

    /// Performs a handshake over a pipe with a capacity of `bytes`.
    async fn try_connect(
        &self,
        bytes: usize,
    ) -> (io::Result<TlsSocket<DuplexStream>>, io::Result<TlsStream<DuplexStream>>) {
        let (server, client) = duplex(bytes);
        let host = ServerName::try_from("localhost").expect("a name");
        join!(accept(self.0.config(), server), TlsConnector::from(Arc::new(self.1.clone())).connect(host, client))
    }

    async fn connect(&self) -> (TlsSocket<DuplexStream>, TlsStream<DuplexStream>) {
        let (server, client) = self.try_connect(1_000).await;
        (server.expect("a handshake"), client.expect("a handshake"))
    }
}

/// Sends the text to the server, and back.
async fn echo(server: &mut TlsSocket<DuplexStream>, client: &mut TlsStream<DuplexStream>, text: &[u8]) {
    let mut at_server = vec![0; text.len()];
    let mut at_client = vec![0; text.len()];
    let serve = async {
        server.read_exact(&mut at_server).await?;
        let (first, second) = at_server.split_at(text.len() / 3);
        server.write_all_buf(&mut bytes::Buf::chain(first, second)).await?;
        server.flush().await
    };
    let ask = async {
        client.write_all(text).await?;
        client.flush().await?;
        client.read_exact(&mut at_client).await
    };

    tokio::try_join!(serve, ask).expect("an echo");
    assert!(at_client == text);
}

#[tokio::test]
async fn bytes_of_any_size_pass_in_both_directions_and_leave_no_buffer() {
    for version in [&TLS12, &TLS13] {
        let mut pair = Pair::new(version);
        // Fragments this small split even the handshake's messages.
        pair.1.max_fragment_size = Some(64);
        let (mut server, mut client) = pair.connect().await;
        for bytes in [1, 999, 16_384, 16_385, 200_000] {
            let mut random = fastrand::Rng::with_seed(bytes);
            echo(&mut server, &mut client, &(0..bytes).map(|_| random.u8(..)).collect::<Vec<_>>()).await;
            assert_eq!(server.buffer_bytes(), 0);
        }
    }
}

#[tokio::test]
async fn a_client_may_update_the_session_keys() {
    let (mut server, mut client) = Pair::new(&TLS13).connect().await;
    for _ in 0..3 {
        client.get_mut().1.refresh_traffic_keys().expect("TLS 1.3");
        echo(&mut server, &mut client, b"under new keys").await;
    }
}

#[tokio::test]
async fn each_direction_closes_separately_and_a_close_without_close_notify_is_an_error() {
    let pair = Pair::new(&TLS13);
    let (mut server, mut client) = pair.connect().await;
    let mut text = String::new();
    client.write_all(b"request, ").await.expect("written");
    client.shutdown().await.expect("closed");
    server.read_to_string(&mut text).await.expect("a clean end");
    server.write_all(b"response").await.expect("written");
    server.shutdown().await.expect("closed");
    client.read_to_string(&mut text).await.expect("a clean end");
    assert_eq!(text, "request, response");

    let (mut server, client) = pair.connect().await;
    drop(client);
    assert_eq!(server.read_u8().await.expect_err("cut").to_string(), "closed without TLS close_notify");
}

#[tokio::test]
async fn a_forged_record_ends_the_connection_with_an_alert() {
    let (mut server, mut client) = Pair::new(&TLS13).connect().await;
    client.get_mut().0.write_all(&[&[23, 3, 3, 0, 32][..], &[7; 32]].concat()).await.expect("written");
    assert_eq!(server.read_u8().await.expect_err("forged").kind(), io::ErrorKind::InvalidData);
    assert_eq!(server.write_u8(1).await.expect_err("failed").kind(), io::ErrorKind::InvalidData);
    assert!(client.read_u8().await.expect_err("an alert").to_string().contains("BadRecordMac"));
}

#[tokio::test]
async fn a_client_is_told_why_its_handshake_fails() {
    let mut pair = Pair::new(&TLS13);
    pair.1.alpn_protocols = vec![b"spdy/3".to_vec()];
    let (server, client) = pair.try_connect(10_000).await;
    assert!(server.is_err());
    assert!(client.expect_err("an alert").to_string().contains("NoApplicationProtocol"));
}

#[tokio::test]
async fn an_endless_handshake_message_is_refused() {
    let (server, mut client) = duplex(1_000);
    let send = async {
        // Announce a ClientHello of 65,000 bytes, and then send its body in records of one byte each.
        client.write_all(&[22, 3, 1, 0, 4, 1, 0, 0xfd, 0xe8]).await?;
        client.write_all(&[22, 3, 1, 0, 1, 0].repeat(60_000)).await
    };
    let (accepted, sent) = join!(accept(Pair::new(&TLS13).0.config(), server), send);
    assert_eq!(accepted.expect_err("too large").kind(), io::ErrorKind::InvalidData);
    assert!(sent.is_err());
}

#[tokio::test]
async fn a_session_is_resumed_from_its_ticket_alone() {
    for version in [&TLS12, &TLS13] {
        let pair = Pair::new(version);
        let (mut server, mut client) = pair.connect().await;
        echo(&mut server, &mut client, b"a ticket comes first").await;

        let mut forgetful = (*pair.0.config()).clone();
        forgetful.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        let (server, client) = duplex(10_000);
        let host = ServerName::try_from("localhost").expect("a name");
        let connect = TlsConnector::from(Arc::new(pair.1)).connect(host, client);
        let (_, client) = tokio::try_join!(accept(Arc::new(forgetful), server), connect).expect("a handshake");
        assert_eq!(client.get_ref().1.handshake_kind(), Some(HandshakeKind::Resumed));
    }
}
