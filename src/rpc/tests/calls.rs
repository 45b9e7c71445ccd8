use std::io::{self, Read};
use std::sync::Arc;

use futures_util::future::join_all;
use proptest::prelude::*;
use tokio::net::TcpSocket;

use super::super::handshake;
use super::*;
use crate::rpc::Callers;

fn assert_lost(result: Result<Bytes, CallError>, expected: fn(&LinkError) -> bool) {
    match result {
        Err(CallError::Unanswered(Unanswered::Lost(error))) if expected(&error) => {}
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn many_calls_at_once_each_get_their_own_response() {
    for secret in [None, Some(SECRET)] {
        let peer = peer(&echo(node(2, secret)).await, secret);
        // These are more calls than may be in flight at once.
        let calls = (0..3000).map(|n| {
            let peer = peer.clone();
            async move { peer.call(0, payload(&n.to_string()), TEST_TIMEOUT).await.map(|response| (n, response)) }
        });
        for answered in with_timeout(join_all(calls)).await {
            let (n, response) = answered.expect("answered");
            assert_eq!(response, payload(&n.to_string()));
        }
    }
}

#[tokio::test]
async fn a_request_arrives_with_its_kind_payload_and_deadline() {
    let (address, mut connections) = listen(node(2, Some(SECRET))).await;
    let peer = peer(&address, Some(SECRET));
    let time = TEST_TIMEOUT * 2;
    let sent = peer.send(42, payload("hello"), time).await.expect("queued");

    let mut connection = accepted(&mut connections).await;
    assert_eq!(connection.hello().from, Some(NodeId::new(1)));
    let request = request(&mut connection).await;
    assert_eq!((request.kind, &request.payload), (42, &payload("hello")));
    let left = request.deadline.saturating_duration_since(tokio::time::Instant::now());
    assert!(left > time - TEST_TIMEOUT && left <= time, "{left:?}");

    request.replier.respond(payload("there")).expect("small");
    assert_eq!(with_timeout(sent.response()).await.expect("answered"), payload("there"));
}

#[tokio::test]
async fn a_call_is_either_withdrawn_or_sent() {
    let (address, mut connections) = listen(node(2, None)).await;
    let peer = peer(&address, None);
    let [early, late] = [SendGate::default(), SendGate::default()];

    // The test has one thread, so the connection is made only after both calls are queued.
    let withdrawn = peer.send_through(Some(early.clone()), 0, payload("early"), TEST_TIMEOUT).await.expect("queued");
    let _sent = peer.send_through(Some(late.clone()), 0, payload("late"), TEST_TIMEOUT).await.expect("queued");
    assert!(early.withdraw());

    let mut connection = accepted(&mut connections).await;
    assert_eq!(request(&mut connection).await.payload, payload("late"));
    assert!(!late.withdraw());
    assert!(early.withdraw(), "each command of a call gets the same answer");
    assert!(matches!(withdrawn.response().await, Err(CallError::NotSent(_))));
}

#[tokio::test]
async fn both_sides_of_a_connection_record_the_last_contact() {
    let [own, other] = [1, 2].map(|number| node(number, Some(SECRET)));
    let before = tokio::time::Instant::now();
    let peer = Peer::new(own.clone(), target(&echo(other.clone()).await));
    assert_eq!(own.last_contact.last(NodeId::new(2)), None);
    with_timeout(peer.call(0, payload("hello"), TEST_TIMEOUT)).await.expect("answered");
    for (endpoint, remote) in [(&own, 2), (&other, 1)] {
        assert!(endpoint.last_contact.last(NodeId::new(remote)).is_some_and(|at| at >= before));
    }
    other.last_contact.retain(|_| false);
    assert_eq!(other.last_contact.last(NodeId::new(1)), None);
}

#[tokio::test]
async fn calls_arrive_in_order_and_may_be_answered_out_of_order() {
    let (address, mut connections) = listen(node(2, Some(SECRET))).await;
    let peer = peer(&address, Some(SECRET));
    let mut pending = Vec::new();
    for n in 0..500_u32 {
        pending.push(with_timeout(peer.send(0, payload(&n.to_string()), TEST_TIMEOUT)).await.expect("queued"));
    }

    let mut connection = accepted(&mut connections).await;
    let mut requests = Vec::new();
    for n in 0..500_u32 {
        let request = request(&mut connection).await;
        assert_eq!(request.payload, payload(&n.to_string()));
        requests.push(request);
    }

    for request in requests.into_iter().rev() {
        request.replier.respond(request.payload).expect("small");
    }
    for (n, pending) in pending.into_iter().enumerate() {
        assert_eq!(with_timeout(pending.response()).await.expect("answered"), payload(&n.to_string()));
    }
}

#[tokio::test]
async fn the_largest_payload_passes_both_ways_and_a_larger_one_is_not_sent() {
    let (address, mut connections) = listen(node(2, Some(SECRET))).await;
    let peer = peer(&address, Some(SECRET));
    let largest = Bytes::from(vec![7; PAYLOAD_BYTES_MAX]);
    let sent = peer.send(0, largest.clone(), TEST_TIMEOUT).await.expect("queued");
    let mut connection = accepted(&mut connections).await;
    let request = request(&mut connection).await;
    assert!(request.payload == largest);
    request.replier.respond(request.payload).expect("within the size limit");
    assert!(with_timeout(sent.response()).await.expect("answered") == largest);

    let larger = Bytes::from(vec![7; PAYLOAD_BYTES_MAX + 1]);
    let refused = peer.send(0, larger.clone(), TEST_TIMEOUT).await.map(drop);
    assert!(matches!(refused, Err(CallError::TooLarge { bytes }) if bytes == larger.len()), "{refused:?}");

    let sent = peer.send(0, payload("small"), TEST_TIMEOUT).await.expect("queued");
    let request = with_timeout(connection.next_request()).await.expect("a request");
    assert_eq!(request.replier.respond(larger.clone()), Err(ResponseTooLarge { bytes: larger.len() }));
    let response = with_timeout(sent.response()).await;
    assert!(matches!(response, Err(CallError::Unanswered(Unanswered::Dropped))), "{response:?}");
}

#[tokio::test]
async fn many_large_responses_all_arrive() {
    let peer = peer(&echo(node(2, Some(SECRET))).await, Some(SECRET));
    let calls = (0..60_u8).map(|n| {
        let peer = peer.clone();
        async move { (n, peer.call(0, vec![n; 150_000].into(), TEST_TIMEOUT).await) }
    });
    for (n, response) in with_timeout(join_all(calls)).await {
        assert!(response.expect("answered") == vec![n; 150_000]);
    }
}

#[tokio::test]
async fn a_call_to_an_address_where_nobody_listens_was_certainly_not_sent() {
    // The socket is bound without listening, so that no other test gets the port.
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = socket.local_addr().expect("bound").to_string();
    match with_timeout(peer(&address, None).call(0, payload("x"), TEST_TIMEOUT)).await {
        Err(CallError::NotSent(NotSent::Connect(error))) => match &*error {
            ConnectError::Socket(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_refused_caller_is_told_why() {
    let (address, mut connections) = listen(node(2, Some(SECRET))).await;
    let refused = with_timeout(peer(&address, None).call(0, payload("x"), TEST_TIMEOUT)).await;
    assert!(matches!(refused, Err(CallError::Refused(Refusal::SecretMissing))), "{refused:?}");
    let accepted = with_timeout(connections.recv()).await.expect("listening");
    assert!(matches!(accepted, Err(HandshakeError::Refused(Refusal::SecretMissing))));

    let other = Target { node: Some(NodeId::new(3)), ..target(&address) };
    let refused = with_timeout(Peer::new(node(1, Some(SECRET)), other).call(0, payload("x"), TEST_TIMEOUT)).await;
    let actual = Some(NodeId::new(2));
    assert!(matches!(refused, Err(CallError::Refused(Refusal::WrongNode { actual: found })) if found == actual));
}

#[tokio::test]
async fn a_call_that_expires_before_the_connection_is_made_was_certainly_not_sent() {
    // The kernel accepts the TCP connection, but nobody answers the handshake.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let peer = peer(&listener.local_addr().expect("bound").to_string(), None);
    let expired = with_timeout(peer.call(0, payload("x"), Duration::from_millis(50))).await;
    assert!(matches!(expired, Err(CallError::NotSent(NotSent::Expired { .. }))), "{expired:?}");
}

#[tokio::test]
async fn calls_whose_caller_has_given_up_are_not_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let peer = peer(&listener.local_addr().expect("bound").to_string(), None);
    let expired = with_timeout(peer.call(0, payload("expired"), Duration::from_millis(20))).await;
    assert!(matches!(expired, Err(CallError::NotSent(_))), "{expired:?}");
    drop(peer.send(0, payload("dropped"), TEST_TIMEOUT).await.expect("queued"));
    let wanted = peer.send(0, payload("wanted"), TEST_TIMEOUT).await.expect("queued");

    let (stream, _) = listener.accept().await.expect("a caller");
    let mut connection = with_timeout(Connection::accept(&node(2, None), stream, |_| None)).await.expect("admitted");
    let request = request(&mut connection).await;
    assert_eq!(request.payload, payload("wanted"));
    drop(request);
    assert!(matches!(with_timeout(wanted.response()).await, Err(CallError::Unanswered(Unanswered::Dropped))));
}

#[tokio::test]
async fn a_call_to_a_silent_peer_times_out_and_fails_the_others_and_the_next_one_reconnects() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let peer = peer(&listener.local_addr().expect("bound").to_string(), Some(SECRET));
    let other = peer.send(0, payload("other"), TEST_TIMEOUT).await.expect("queued");

    // The callee completes the handshake and then sends nothing, not even heartbeats.
    let callee = node(2, Some(SECRET));
    let (stream, _) = listener.accept().await.expect("a caller");
    let (hello, link) =
        with_timeout(handshake::accept(Box::new(stream), &callee, Callers::All, |_| true)).await.expect("admitted");
    let expired = with_timeout(peer.call(0, payload("x"), SHORT_TIMEOUT)).await;
    assert!(matches!(expired, Err(CallError::Unanswered(Unanswered::Expired { .. }))), "{expired:?}");
    assert_lost(with_timeout(other.response()).await, |error| matches!(error, LinkError::Unresponsive));

    let mut first = Connection::open(&callee, Caller::of(hello), link);
    assert_eq!(request(&mut first).await.payload, payload("other"));
    assert_eq!(request(&mut first).await.payload, payload("x"));
    assert!(with_timeout(first.next_request()).await.is_none(), "the caller closed it");

    let again = peer.send(0, payload("again"), TEST_TIMEOUT).await.expect("queued");
    let (stream, _) = listener.accept().await.expect("a caller");
    let mut second = with_timeout(Connection::accept(&callee, stream, |_| None)).await.expect("admitted");
    let request = request(&mut second).await;
    assert_eq!(request.payload, payload("again"));
    request.replier.respond(payload("back")).expect("small");
    assert_eq!(with_timeout(again.response()).await.expect("answered"), payload("back"));
}

#[tokio::test]
async fn one_slow_response_does_not_close_the_connection() {
    let (address, mut connections) = listen(node(2, None)).await;
    let peer = peer(&address, None);
    let slow = peer.send(0, payload("slow"), SHORT_TIMEOUT).await.expect("queued");
    let mut connection = accepted(&mut connections).await;
    let kept = request(&mut connection).await;
    let quick = peer.send(0, payload("quick"), TEST_TIMEOUT).await.expect("queued");
    request(&mut connection).await.replier.respond(payload("done")).expect("small");
    with_timeout(quick.response()).await.expect("answered");

    let expired = with_timeout(slow.response()).await;
    assert!(matches!(expired, Err(CallError::Unanswered(Unanswered::Expired { .. }))), "{expired:?}");
    kept.replier.respond(payload("too late")).expect("small");
    let next = peer.send(0, payload("next"), TEST_TIMEOUT).await.expect("queued");
    request(&mut connection).await.replier.respond(payload("on the same connection")).expect("small");
    assert_eq!(with_timeout(next.response()).await.expect("answered"), payload("on the same connection"));
}

#[tokio::test]
async fn a_request_that_is_dropped_unanswered_fails_its_call_at_once() {
    let (address, mut connections) = listen(node(2, None)).await;
    let peer = peer(&address, None);
    let sent = peer.send(0, payload("x"), Duration::from_secs(3600)).await.expect("queued");
    drop(request(&mut accepted(&mut connections).await).await);
    let response = with_timeout(sent.response()).await;
    assert!(matches!(response, Err(CallError::Unanswered(Unanswered::Dropped))), "{response:?}");
}

#[tokio::test]
async fn dropping_the_last_clone_of_a_peer_closes_its_connection_and_ends_its_task() {
    let (address, mut connections) = listen(node(2, None)).await;
    let local = node(1, None);
    let peer = Peer::new(local.clone(), target(&address));
    let clone = peer.clone();
    let sent = peer.send(0, payload("x"), TEST_TIMEOUT).await.expect("queued");
    let mut connection = accepted(&mut connections).await;
    let kept = request(&mut connection).await;

    drop(peer);
    let more = clone.send(0, payload("y"), TEST_TIMEOUT).await.expect("queued");
    assert_eq!(request(&mut connection).await.payload, payload("y"));

    drop(clone);
    assert!(with_timeout(connection.next_request()).await.is_none());
    let closed_locally = |error: &LinkError| matches!(error, LinkError::Released);
    assert_lost(with_timeout(sent.response()).await, closed_locally);
    assert_lost(with_timeout(more.response()).await, closed_locally);
    local.tasks.close();
    with_timeout(local.tasks.wait()).await;
    kept.replier.respond(payload("to nobody")).expect("small");
}

#[tokio::test]
async fn stopping_a_node_ends_all_its_connections_and_tasks() {
    let caller = node(1, None);
    let callee = node(2, None);
    let (address, mut connections) = listen(callee.clone()).await;
    let peer = Peer::new(caller.clone(), target(&address));
    let sent = peer.send(0, payload("x"), TEST_TIMEOUT).await.expect("queued");
    let mut connection = accepted(&mut connections).await;
    let kept = request(&mut connection).await;

    callee.stop.cancel();
    assert!(with_timeout(connection.next_request()).await.is_none());
    assert_lost(with_timeout(sent.response()).await, |error| matches!(error, LinkError::Closed));

    caller.stop.cancel();
    let stopped = with_timeout(peer.call(0, payload("y"), TEST_TIMEOUT)).await;
    assert!(matches!(stopped, Err(CallError::NotSent(NotSent::Lost(_)))), "{stopped:?}");
    for node in [caller, callee] {
        node.tasks.close();
        with_timeout(node.tasks.wait()).await;
    }
    drop(kept);
}

#[tokio::test]
async fn requests_of_a_dropped_connection_can_still_be_answered_and_the_next_call_reconnects() {
    let (address, mut connections) = listen(node(2, None)).await;
    let peer = peer(&address, None);
    let sent = peer.send(0, payload("x"), TEST_TIMEOUT).await.expect("queued");
    let mut connection = accepted(&mut connections).await;
    let kept = request(&mut connection).await;
    drop(connection);
    kept.replier.respond(payload("late")).expect("small");
    assert_eq!(with_timeout(sent.response()).await.expect("answered"), payload("late"));

    // The first call may still use the closing connection and fail. The next one reconnects.
    let serve = async {
        let mut connection = accepted(&mut connections).await;
        request(&mut connection).await.replier.respond(payload("second")).expect("small");
        connection
    };
    let call = async {
        loop {
            if let Ok(response) = peer.call(0, payload("y"), TEST_TIMEOUT).await {
                return response;
            }
        }
    };
    let (response, _connection) = with_timeout(async { tokio::join!(call, serve) }).await;
    assert_eq!(response, payload("second"));
}

#[tokio::test]
async fn connections_are_logged_for_debugging_and_never_with_the_secret() {
    let mut log = tempfile::NamedTempFile::new().expect("a temporary file");
    let writer = Arc::new(log.reopen().expect("the same file"));
    let subscriber =
        tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::DEBUG).with_writer(writer).finish();
    let _guard = tracing::subscriber::set_default(subscriber);

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let peer = peer(&listener.local_addr().expect("bound").to_string(), Some(SECRET));
    // The caller is refused four times for one reason and once for another, and is then accepted.
    let calling = async {
        for _ in 0..5 {
            assert!(matches!(peer.call(0, payload("x"), TEST_TIMEOUT).await, Err(CallError::Refused(_))));
        }
        peer.send(0, payload("x"), TEST_TIMEOUT).await.expect("queued").response().await
    };
    let accepting = async {
        let other = node(3, Some(SECRET));
        let accept = async |local: &Endpoint| {
            Connection::accept(local, listener.accept().await.expect("a caller").0, |_| None).await
        };
        for local in [&node(2, None), &node(2, None), &node(2, None), &node(2, None), &other] {
            assert!(accept(local).await.is_err());
        }
        let mut connection = accept(&node(2, Some(SECRET))).await.expect("admitted");
        request(&mut connection).await.replier.respond(payload("y")).expect("small");
        connection
    };
    let (response, _connection) = with_timeout(async { tokio::join!(calling, accepting) }).await;
    response.expect("answered");

    let mut text = String::new();
    log.read_to_string(&mut text).expect("text");
    let count = |part: &str| text.lines().filter(|line| line.contains(part)).count();
    assert_eq!((count("WARN"), count("INFO"), count("no connection")), (0, 0, 5), "{text}");
    assert_eq!((count("the called node has none"), count("node 3"), count(SECRET)), (4, 1, 0), "{text}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn payloads_of_every_size_round_trip(sizes in prop::collection::vec(0..300_000_usize, 1..8), secret: bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let secret = secret.then_some(SECRET);
            let peer = peer(&echo(node(2, secret)).await, secret);
            for size in sizes {
                let sent: Bytes = (0..size).map(|at| u8::try_from(at % 251).expect("small")).collect();
                assert!(with_timeout(peer.call(0, sent.clone(), TEST_TIMEOUT)).await.expect("answered") == sent);
            }
        });
    }
}
