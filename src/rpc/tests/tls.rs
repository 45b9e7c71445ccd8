//! Mutual TLS between nodes.

use tempfile::TempDir;
use tokio::io::duplex;

use super::super::frame::Decoder;
use super::super::handshake::{accept, initiate};
use super::*;
use crate::text::Input;
use crate::tls::MutualTls;
use crate::tls::tests::ca::{Files, TestCa};

/// A certificate authority and the directory of its files.
struct Cluster {
    dir: TempDir,
    ca: TestCa,
}

impl Cluster {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("a directory"), ca: TestCa::new() }
    }

    /// A node with a certificate for a host.
    fn node(&self, number: u64, host: &str) -> Endpoint {
        let ca = self.ca.write_certificate(self.dir.path(), "authority");
        let Files { certificate, key } = self.ca.issue(self.dir.path(), &number.to_string(), &[host]);
        let mutual_tls = MutualTls::new(Input::file(certificate), Input::file(key), Input::file(ca), host.to_owned());
        Endpoint { tls: Some(mutual_tls.expect("valid files")), ..node(number, None) }
    }
}

/// Makes a call. Returns the caller's hello, or the errors of both sides.
async fn call(caller: Endpoint, callee: Endpoint, channel: Channel) -> Result<PeerHello, [String; 2]> {
    let (address, mut connections) = listen(callee).await;
    let to = Target::new(address, Some(NodeId::new(2)), channel);
    let peer = Peer::new(caller, to);
    let outcome = tokio::spawn(async move { peer.call(1, payload("?"), TEST_TIMEOUT).await });
    match with_timeout(connections.recv()).await.expect("listening") {
        Ok(mut connection) => {
            let request = request(&mut connection).await;
            request.replier.respond(payload("!")).expect("small");
            assert_eq!(outcome.await.expect("no panic").expect("a response"), payload("!"));
            Ok(*connection.hello())
        }
        Err(error) => {
            let outcome = outcome.await.expect("no panic").expect_err("no connection");
            Err([chain(&outcome), chain(&error)])
        }
    }
}

fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[tokio::test]
async fn nodes_with_certificates_of_one_authority_need_no_secret_and_may_have_one() {
    let cluster = Cluster::new();
    for secret in [None, Some(SECRET)] {
        let [caller, callee] =
            [1, 2].map(|number| Endpoint { secret: node(1, secret).secret, ..cluster.node(number, "127.0.0.1") });
        let hello = call(caller, callee, Channel::Append).await.expect("admitted");
        assert_eq!((hello.from, hello.certificate_matches), (Some(NodeId::new(1)), true));
    }
}

#[tokio::test]
async fn with_a_secret_and_certificates_a_frame_is_valid_only_in_its_direction_and_on_its_connection() {
    let cluster = Cluster::new();
    let [one, two] =
        [1, 2].map(|number| Endpoint { secret: node(1, Some(SECRET)).secret, ..cluster.node(number, "127.0.0.1") });
    let links = async || {
        // The pipe stands for the TLS connection, which precedes the handshake.
        let (caller, callee) = duplex(1024);
        let (caller, callee) = tokio::join!(
            initiate(Box::new(caller), &one, Channel::Append, None),
            accept(Box::new(callee), &two, Callers::All, |_| true),
        );
        (caller.expect("admitted"), callee.expect("admitted").1)
    };
    let (mut caller, callee) = links().await;
    let (other_caller, other_callee) = links().await;

    let mut sent = BytesMut::new();
    Frame::Heartbeat.encode(caller.sending.as_mut(), &mut sent);
    let decode = |link: Link| {
        let mut decoder = Decoder::new(link.receiving);
        decoder.read_buffer().extend_from_slice(&sent);
        decoder.next()
    };
    assert_eq!(decode(callee), Ok(Some(Frame::Heartbeat)));
    for link in [caller, other_callee, other_caller] {
        assert_eq!(decode(link), Err(FrameError::Tag));
    }
}

#[tokio::test]
async fn a_certificate_of_another_authority_is_refused_by_either_side() {
    let ours = Cluster::new();
    let theirs = Cluster::new();
    let refused = call(theirs.node(1, "127.0.0.1"), ours.node(2, "127.0.0.1"), Channel::Join).await;
    // In TLS the server presents its certificate first, so it is the caller that reports an invalid one.
    let [caller, callee] = refused.expect_err("different authorities");
    assert!(caller.contains("from the same CA") && caller.contains("invalid peer certificate"), "{caller}");
    assert!(callee.contains("from the same CA"), "{callee}");

    // This caller trusts the callee's CA, but its own certificate is from another CA.
    let [ca, foreign] = [ours.dir.path(), theirs.dir.path()];
    let Files { certificate, key } = theirs.ca.issue(foreign, "foreign", &["127.0.0.1"]);
    let pem = [std::fs::read(foreign.join("authority.pem")), std::fs::read(ca.join("authority.pem"))];
    let both = foreign.join("both.pem");
    std::fs::write(&both, pem.map(|pem| pem.expect("read")).concat()).expect("written");
    let mutual_tls =
        MutualTls::new(Input::file(certificate), Input::file(key), Input::file(both), "127.0.0.1".to_owned());
    let caller = Endpoint { tls: Some(mutual_tls.expect("valid files")), ..node(1, None) };
    let [caller, callee] = call(caller, ours.node(2, "127.0.0.1"), Channel::Join).await.expect_err("another authority");
    assert!(caller.contains("from the same CA") && caller.contains("fatal alert"), "{caller}");
    assert!(callee.contains("from the same CA") && callee.contains("invalid peer certificate"), "{callee}");
}

#[tokio::test]
async fn if_only_one_side_uses_tls_both_errors_name_the_relevant_tls_option() {
    let cluster = Cluster::new();
    let [caller, callee] = call(node(1, None), cluster.node(2, "127.0.0.1"), Channel::Join).await.expect_err("no TLS");
    assert!(caller.contains("--peer-tls-cert") && callee.contains("--peer-tls-ca"), "{caller}, {callee}");
    let [caller, callee] = call(cluster.node(1, "127.0.0.1"), node(2, None), Channel::Join).await.expect_err("no TLS");
    assert!(caller.contains("--peer-tls-ca") && callee.contains("--peer-tls-cert"), "{caller}, {callee}");
}

#[tokio::test]
async fn the_called_node_must_have_a_certificate_for_the_address_that_is_called() {
    let cluster = Cluster::new();
    let [caller, _] =
        call(cluster.node(1, "127.0.0.1"), cluster.node(2, "127.0.0.2"), Channel::Join).await.expect_err("other");
    assert!(caller.contains("invalid peer certificate") && caller.contains("127.0.0.1"), "{caller}");
}

#[tokio::test]
async fn a_member_must_have_a_certificate_for_its_address() {
    let cluster = Cluster::new();
    let callee = || cluster.node(2, "127.0.0.1");
    for channel in [Channel::Append, Channel::Control, Channel::Snapshot, Channel::Forward] {
        let refused = call(cluster.node(1, "127.0.0.2"), callee(), channel).await.expect_err("not node 1");
        let expected = Refusal::Certificate.to_string();
        assert!(refused.iter().all(|reason| reason.contains(&expected)), "{refused:?}");
    }

    // The status channel admits the caller, so that it can announce its new address.
    let hello = call(cluster.node(1, "127.0.0.2"), callee(), Channel::Status).await.expect("admitted");
    assert!(!hello.certificate_matches);
    let hello = call(cluster.node(3, "127.0.0.2"), callee(), Channel::Append).await.expect("a new node");
    assert!(hello.certificate_matches);
}
