use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::Instant;

use super::super::handshake::{accept, initiate};
use super::super::hello::{Challenge, Finished, Hello, MAGIC, PREFIX_BYTES, VERSION};
use super::*;
use crate::rpc::Callers;
use crate::tls::ThrowawayKey;

type CallerResult = Result<(), HandshakeError>;
type CalleeResult = Result<PeerHello, HandshakeError>;

async fn run_handshake(
    caller: &Endpoint,
    callee: &Endpoint,
    channel: Channel,
    to: Option<NodeId>,
) -> (CallerResult, CalleeResult) {
    let (client, server) = duplex(1024);
    let initiating = async move { initiate(Box::new(client), caller, channel, to).await.map(drop) };
    let accepting =
        async move { accept(Box::new(server), callee, Callers::All, |_| true).await.map(|(hello, _)| hello) };
    with_timeout(async { tokio::join!(initiating, accepting) }).await
}

/// Checks that both sides report the same refusal.
async fn check_refused(caller: &Endpoint, callee: &Endpoint, channel: Channel, to: Option<NodeId>, expected: Refusal) {
    let (caller_result, callee_result) = run_handshake(caller, callee, channel, to).await;
    assert!(matches!(caller_result, Err(HandshakeError::Refused(refusal)) if refusal == expected), "{caller_result:?}");
    assert!(matches!(callee_result, Err(HandshakeError::Refused(refusal)) if refusal == expected), "{callee_result:?}");
}

#[tokio::test]
async fn a_caller_is_accepted_if_both_sides_have_the_same_secret_or_none() {
    for secret in [None, Some(SECRET)] {
        for channel in
            [Channel::Append, Channel::Control, Channel::Snapshot, Channel::Forward, Channel::Status, Channel::Join]
        {
            let to = Some(NodeId::new(2));
            let (caller_result, callee_result) = run_handshake(&node(1, secret), &node(2, secret), channel, to).await;
            caller_result.expect("admitted");
            let expected =
                PeerHello { channel, cluster: Some(CLUSTER), from: Some(NodeId::new(1)), certificate_matches: true };
            assert_eq!(callee_result.expect("admitted"), expected);
        }
    }
}

#[tokio::test]
async fn both_sides_report_the_same_error_for_mismatched_secrets() {
    let other = Some("incorrect horse battery staple");
    for (caller, callee, expected) in [
        (None, Some(SECRET), Refusal::SecretMissing),
        (Some(SECRET), None, Refusal::SecretUnexpected),
        (other, Some(SECRET), Refusal::SecretMismatch),
        (Some(SECRET), other, Refusal::SecretMismatch),
    ] {
        check_refused(&node(1, caller), &node(2, callee), Channel::Append, None, expected).await;
        assert!(expected.to_string().contains("secret file"), "{expected} tells what to check");
    }
}

#[tokio::test]
async fn a_caller_from_another_cluster_is_refused_and_told_the_callees_cluster_id() {
    for secret in [None, Some(SECRET)] {
        let other = Endpoint { cluster: Some(Uuid::from_u128(7)), ..node(1, secret) };
        let expected = Refusal::ForeignCluster { actual: Some(CLUSTER) };
        check_refused(&other, &node(2, secret), Channel::Append, None, expected).await;
        check_refused(&other, &node(2, secret), Channel::Join, None, expected).await;
        assert!(expected.to_string().contains(&CLUSTER.to_string()));

        let fresh = Endpoint { secret: node(2, secret).secret, ..Endpoint::default() };
        let expected = Refusal::ForeignCluster { actual: None };
        check_refused(&node(1, secret), &fresh, Channel::Append, None, expected).await;
    }
}

#[tokio::test]
async fn a_caller_without_a_cluster_id_may_only_use_the_join_channel() {
    for secret in [None, Some(SECRET)] {
        let fresh = Endpoint { cluster: None, node: None, ..node(1, secret) };
        let (caller_result, callee_result) = run_handshake(&fresh, &node(2, secret), Channel::Join, None).await;
        caller_result.expect("admitted");
        assert_eq!(
            callee_result.expect("admitted"),
            PeerHello { channel: Channel::Join, cluster: None, from: None, certificate_matches: true }
        );
        for channel in [Channel::Append, Channel::Control, Channel::Snapshot, Channel::Forward, Channel::Status] {
            check_refused(&fresh, &node(2, secret), channel, None, Refusal::NotMember).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_starting_member_responds_only_to_callers_that_want_to_join() {
    // The callee doesn't present its identity yet. A refusal would tell the other members that it has lost its data.
    let callee = Endpoint::default();
    let call = async |caller: Endpoint, channel| {
        let (client, server) = duplex(1024);
        let accepting = accept(Box::new(server), &callee, Callers::Joining, |_| true);
        tokio::join!(initiate(Box::new(client), &caller, channel, None), accepting).0.map(drop)
    };

    call(Endpoint::default(), Channel::Join).await.expect("admitted");
    for channel in [Channel::Append, Channel::Control, Channel::Snapshot, Channel::Forward, Channel::Status] {
        let started = Instant::now();
        let error = call(node(1, None), channel).await.expect_err("no response");
        assert!(!error.is_mismatch() && started.elapsed() == HANDSHAKE_TIMEOUT, "{channel:?}: {error:?}");
    }
}

#[tokio::test]
async fn a_call_that_reaches_the_wrong_node_is_refused_with_the_actual_node_id() {
    let expected = Refusal::WrongNode { actual: Some(NodeId::new(3)) };
    check_refused(&node(1, Some(SECRET)), &node(3, Some(SECRET)), Channel::Append, Some(NodeId::new(2)), expected)
        .await;
    let without_id = Endpoint { node: None, ..node(2, None) };
    let expected = Refusal::WrongNode { actual: None };
    check_refused(&node(1, None), &without_id, Channel::Append, Some(NodeId::new(2)), expected).await;
}

#[tokio::test]
async fn an_unknown_channel_and_another_version_are_refused_with_the_reason() {
    for (at, value, expected) in [
        (PREFIX_BYTES + 1, 99, Refusal::UnknownChannel),
        (PREFIX_BYTES - 1, VERSION + 1, Refusal::Version { called: VERSION }),
    ] {
        let (mut client, server) = duplex(1024);
        let mut hello = Hello::new(&node(1, None), Channel::Append, None).encode();
        hello[at] = value;

        let callee = node(2, None);
        let (callee_result, challenge) = with_timeout(async {
            tokio::join!(accept(Box::new(server), &callee, Callers::All, |_| true), async {
                client.write_all(&hello).await.expect("sent");
                let mut challenge = [0; PREFIX_BYTES + Challenge::REST_BYTES];
                client.read_exact(&mut challenge).await.expect("a refusal");
                drop(client);
                challenge
            })
        })
        .await;
        assert!(matches!(callee_result, Err(HandshakeError::Refused(refusal)) if refusal == expected));
        let challenge = Challenge::decode(challenge.last_chunk().expect("longer")).expect("a challenge");
        assert_eq!(challenge.outcome, Err(expected));
    }

    let (client, mut server) = duplex(1024);
    server.write_all(&[MAGIC.as_slice(), &[7]].concat()).await.expect("sent");
    let caller_result = with_timeout(initiate(Box::new(client), &node(1, None), Channel::Append, None)).await.map(drop);
    assert!(matches!(caller_result, Err(HandshakeError::Refused(Refusal::Version { called: 7 }))), "{caller_result:?}");
}

#[tokio::test]
async fn only_an_http_request_gets_an_http_response() {
    let requests = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
        .map(|method| (format!("{method} / HTTP/1.1\r\n\r\n"), Some("HTTP/1.1 503 Service Unavailable")));
    for (request, status_line) in requests.into_iter().chain([("SSH-2.0-OpenSSH\r\n".to_owned(), None)]) {
        let (mut client, server) = duplex(1024);
        client.write_all(request.as_bytes()).await.expect("sent");
        client.shutdown().await.expect("sent");
        let result = accept(Box::new(server), &node(2, Some(SECRET)), Callers::All, |_| true).await.map(drop);
        let mut response = Vec::new();
        client.read_to_end(&mut response).await.expect("closed");
        assert!(matches!(result, Err(HandshakeError::Foreign)), "{request}: {result:?}");
        assert_eq!(String::from_utf8_lossy(&response).lines().next(), status_line, "{request}");
    }
}

#[tokio::test]
async fn the_handshake_fails_with_a_foreign_protocol_error_if_the_peer_speaks_http() {
    let (mut client, server) = duplex(1024);
    client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
    let callee_result =
        with_timeout(accept(Box::new(server), &node(2, None), Callers::All, |_| true)).await.map(|(hello, _)| hello);
    // `Foreign`: the other side speaks a different protocol.
    assert!(matches!(callee_result, Err(HandshakeError::Foreign)), "{callee_result:?}");

    let (client, mut server) = duplex(1024);
    server.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.expect("sent");
    let caller_result = with_timeout(initiate(Box::new(client), &node(1, None), Channel::Append, None)).await.map(drop);
    assert!(matches!(caller_result, Err(HandshakeError::Foreign)), "{caller_result:?}");
}

#[tokio::test]
async fn a_called_node_that_does_not_know_the_secret_is_detected() {
    let (client, mut server) = duplex(1024);
    let impostor = async move {
        let mut unread = [0; PREFIX_BYTES + Hello::REST_BYTES];
        server.read_exact(&mut unread).await.expect("a hello");
        server.write_all(&Challenge::agreeing_to_encrypt().encode()).await.expect("sent");
        let (mut server, _) = ThrowawayKey::connect(server).await.expect("TLS");
        server.read_exact(&mut [0; 32]).await.expect("a proof");
        server.write_all(&Finished { outcome: Ok(()), proof: [7; 32] }.encode()).await.expect("sent");
    };

    let caller = node(1, Some(SECRET));
    let (caller_result, ()) =
        tokio::join!(with_timeout(initiate(Box::new(client), &caller, Channel::Append, None)), impostor);
    assert!(matches!(caller_result.map(drop), Err(HandshakeError::Impostor)));
}

#[tokio::test(start_paused = true)]
async fn a_handshake_times_out_if_either_side_falls_silent() {
    let prefix = [MAGIC.as_slice(), &[VERSION]].concat();
    for sent in [b"".as_slice(), b"re", &prefix, &[prefix.as_slice(), &[0; 40]].concat()] {
        let started = Instant::now();
        let (mut client, server) = duplex(1024);
        client.write_all(sent).await.expect("sent");
        assert!(matches!(
            accept(Box::new(server), &node(2, None), Callers::All, |_| true).await.map(drop),
            Err(HandshakeError::Timeout)
        ));
        assert_eq!(started.elapsed(), HANDSHAKE_TIMEOUT);
    }

    let started = Instant::now();
    let (client, _server) = duplex(1024);
    assert!(matches!(
        initiate(Box::new(client), &node(1, None), Channel::Append, None).await.map(drop),
        Err(HandshakeError::Timeout)
    ));
    assert_eq!(started.elapsed(), HANDSHAKE_TIMEOUT);
}

proptest! {
    #[test]
    fn arbitrary_bytes_fail_the_handshake_within_its_timeout(
        hello in prop_oneof![
            prop::collection::vec(any::<u8>(), 0..200),
            prop::collection::vec(any::<u8>(), 0..200).prop_map(|rest| [&MAGIC, [VERSION].as_slice(), &rest].concat()),
            Just(Hello::new(&node(1, None), Channel::Append, None).encode()),
        ],
        later in prop::collection::vec(any::<u8>(), 0..200),
        secret: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.expect("a runtime").block_on(async {
            let callee = node(2, secret.then_some(SECRET));
            let (mut client, server) = duplex(4096);
            client.write_all(&hello).await.expect("sent");
            client.write_all(&later).await.expect("sent");
            let started = Instant::now();
            let callee_result = accept(Box::new(server), &callee, Callers::All, |_| true).await;
            assert!(started.elapsed() <= HANDSHAKE_TIMEOUT);
            assert!(callee_result.is_err(), "nobody guesses a proof");
        });
    }

    #[test]
    fn random_bytes_after_a_handshake_close_the_connection_without_yielding_a_request(
        bytes in prop::collection::vec(any::<u8>(), 1..200),
        secret: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.expect("a runtime").block_on(async {
            let (mut link, mut connection) = connect(secret.then_some(SECRET)).await;
            link.socket.write_all(&bytes).await.expect("sent");
            let started = Instant::now();
            assert!(connection.next_request().await.is_none());
            assert!(started.elapsed() <= IDLE_TIMEOUT);
        });
    }
}

/// Does a handshake over a pipe. Returns the caller's link and the callee's connection.
async fn connect(secret: Option<&str>) -> (Link, Connection) {
    let (client, server) = duplex(4096);
    let caller = node(1, secret);
    let callee = node(2, secret);
    let (caller_result, callee_result) = tokio::join!(
        initiate(Box::new(client), &caller, Channel::Append, None),
        accept(Box::new(server), &callee, Callers::All, |_| true)
    );
    let (hello, link) = callee_result.expect("admitted");
    (caller_result.expect("admitted"), Connection::open(&callee, Caller::of(hello), link))
}
