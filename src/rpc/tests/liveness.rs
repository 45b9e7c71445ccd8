//! Tests of heartbeats and timeouts. They use in-memory pipes and Tokio's paused clock.

use tokio::io::{AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::super::calls::{Call, CallResult, Calls};
use super::super::client::exchange;
use super::super::last_contact::ContactRecorder;
use super::super::link::InFlightBytes;
use super::*;

/// Opens the callee's side of a connection over an in-memory pipe, without a handshake.
fn open(server: DuplexStream) -> Connection {
    let hello = PeerHello {
        channel: Channel::Append,
        cluster: Some(CLUSTER),
        from: Some(NodeId::new(1)),
        certificate_matches: true,
    };
    Connection::open(&node(2, None), Caller::of(hello), Link::over(server))
}

/// Makes a call over the caller's end of a pipe. Returns its response, and why the connection ended.
async fn call(client: DuplexStream) -> (oneshot::Receiver<CallResult>, oneshot::Receiver<LinkError>) {
    let (response, answered) = oneshot::channel();
    let permit = InFlightBytes::new().acquire(1).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    let call = Call { kind: 0, payload: payload("x"), deadline, response, permit, gate: None };
    let (calls, _) = Calls::starting_with(call);

    let (end, ended) = oneshot::channel();
    tokio::spawn(async move {
        let error = exchange(Link::over(client), ContactRecorder::default(), &calls, &Default::default()).await;
        end.send(error).expect("the test waits");
    });
    (answered, ended)
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_stays_open_while_both_sides_live() {
    let (client, server) = duplex(4096);
    let mut connection = open(server);
    let (answered, mut ended) = call(client).await;
    let request = connection.next_request().await.expect("a request");
    sleep(Duration::from_secs(3600)).await;
    assert!(ended.try_recv().is_err(), "still open");
    request.replier.respond(payload("after an hour")).expect("small");
    assert_eq!(answered.await.expect("kept").expect("answered").0, payload("after an hour"));
}

#[tokio::test(start_paused = true)]
async fn a_caller_closes_the_connection_to_a_silent_node() {
    let (client, _server) = duplex(4096);
    let started = Instant::now();
    let (_answered, ended) = call(client).await;
    assert!(matches!(ended.await, Ok(LinkError::Silent)));
    assert_eq!(started.elapsed(), IDLE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_called_node_closes_the_connection_of_a_silent_caller() {
    let (_client, server) = duplex(4096);
    let started = Instant::now();
    assert!(open(server).next_request().await.is_none());
    assert_eq!(started.elapsed(), IDLE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn bytes_that_never_complete_a_frame_count_as_silence() {
    let (mut client, server) = duplex(4096);
    let mut connection = open(server);
    let started = Instant::now();
    let mut header = vec![0xb1, 1, 0];
    header.extend([0; 12]);
    header.extend(1_000_000_u32.to_be_bytes());
    client.write_all(&header).await.expect("open");

    let trickle = async {
        while client.write_all(&[0]).await.is_ok() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        request = connection.next_request() => assert!(request.is_none()),
        () = trickle => {}
    }
    assert!(started.elapsed() <= IDLE_TIMEOUT + Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn the_connection_to_a_peer_that_does_not_read_is_closed() {
    // The caller sends heartbeats but never reads, so the pipe fills up before the response is written.
    let (client, server) = duplex(64);
    let (_reader, mut writer) = split(client);
    let mut connection = open(server);
    let bytes = encoded(&[Frame::Request { id: 0, kind: 0, timeout_ms: 1, payload: payload("x") }]);
    writer.write_all(&bytes).await.expect("open");
    let request = connection.next_request().await.expect("a request");
    request.replier.respond(vec![7; 1000].into()).expect("small");

    let started = Instant::now();
    let write = async {
        let heartbeat = encoded(&[Frame::Heartbeat]);
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            if writer.write_all(&heartbeat).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        request = connection.next_request() => assert!(request.is_none()),
        () = write => {}
    }
    assert_eq!(started.elapsed(), WRITE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn reading_requests_pauses_at_the_in_flight_limit_and_resumes_when_some_finish() {
    let (client, server) = duplex(64 * 1024);
    let (_client, mut writer) = split(client);
    let mut connection = open(server);
    let bytes = encoded(&[Frame::Request { id: 0, kind: 0, timeout_ms: 1, payload: Bytes::new() }]);
    // Even an empty request counts as `IN_FLIGHT_BYTES_MIN` bytes towards the limit.
    let requests_max = IN_FLIGHT_BYTES_MAX / IN_FLIGHT_BYTES_MIN;
    for _ in 0..=requests_max {
        writer.write_all(&bytes).await.expect("open");
    }

    let mut requests = Vec::new();
    while let Ok(request) = timeout(IDLE_TIMEOUT * 2, connection.next_request()).await {
        requests.push(request.expect("backpressure must not trigger the idle timeout"));
    }
    assert_eq!(requests.len(), requests_max);

    requests.truncate(requests_max - 2);
    requests.push(connection.next_request().await.expect("read again"));
    sleep(HEARTBEAT_INTERVAL).await;
    writer.write_all(&bytes).await.expect("still open");
    requests.push(connection.next_request().await.expect("still open"));
}

#[tokio::test(start_paused = true)]
async fn a_frame_in_the_wrong_direction_ends_the_connection() {
    let bytes = encoded(&[Frame::RequestDropped { id: 0 }]);
    let (mut client, server) = duplex(4096);
    client.write_all(&bytes).await.expect("open");
    let started = Instant::now();
    assert!(open(server).next_request().await.is_none());

    let bytes = encoded(&[Frame::Request { id: 0, kind: 0, timeout_ms: 1, payload: Bytes::new() }]);
    let (client, mut server) = duplex(4096);
    server.write_all(&bytes).await.expect("open");
    let (_answered, ended) = call(client).await;
    assert!(matches!(ended.await, Ok(LinkError::Unexpected)));
    assert_eq!(started.elapsed(), Duration::ZERO);
}
