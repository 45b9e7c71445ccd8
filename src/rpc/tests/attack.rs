//! A man in the middle who changes bytes on their way.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::super::frame::{Decoder, Frame};
use super::super::handshake::{accept, initiate};
use super::super::hello::{Challenge, Finished, Hello, PREFIX_BYTES};
use super::*;
use crate::rpc::Callers;

const TO_CALLEE_BYTES: usize = PREFIX_BYTES + Hello::REST_BYTES + 32;
const TO_CALLER_BYTES: usize = PREFIX_BYTES + Challenge::REST_BYTES + Finished::BYTES;
const TEXT: &str = "the text";
const FRAME_BYTES: usize = 19 + TEXT.len() + 16;

/// A change to one direction of a connection: after `skip` bytes, `change` rewrites the next `window` bytes.
#[derive(Clone)]
struct Change {
    to_callee: bool,
    skip: usize,
    window: usize,
    change: Arc<dyn Fn(Vec<u8>) -> Vec<u8> + Send + Sync>,
}

impl Change {
    fn flip(to_callee: bool, at: usize) -> Self {
        let change = Arc::new(|mut byte: Vec<u8>| {
            byte[0] ^= 1;
            byte
        });
        Self { to_callee, skip: at, window: 1, change }
    }

    /// Rewrites the caller's first `count` frames after the handshake. `change` receives the bytes of each frame.
    fn frames(count: usize, change: fn(&[&[u8]]) -> Vec<u8>) -> Self {
        let change = Arc::new(move |bytes: Vec<u8>| change(&bytes.chunks(FRAME_BYTES).collect::<Vec<_>>()));
        Self { to_callee: true, skip: TO_CALLEE_BYTES, window: count * FRAME_BYTES, change }
    }

    async fn relay(self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> std::io::Result<()> {
        // Forward byte by byte, since the handshake may end before `skip` bytes have arrived.
        for _ in 0..self.skip {
            to.write_u8(from.read_u8().await?).await?;
        }

        let mut window = vec![0; self.window];
        from.read_exact(&mut window).await?;
        to.write_all(&(self.change)(window)).await?;
        copy(&mut from, &mut to).await.map(drop)
    }
}

/// Starts a proxy for `address` that applies `change` to the traffic. Returns the proxy's address.
async fn tampering_proxy(address: String, change: Change) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let own = listener.local_addr().expect("bound").to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let change = change.clone();
            let server = TcpStream::connect(&address).await.expect("the called node listens");
            for socket in [&client, &server] {
                socket.set_nodelay(true).expect("a socket");
            }

            let (client_read, client_write) = client.into_split();
            let (server_read, server_write) = server.into_split();
            let unchanged = Change { to_callee: !change.to_callee, skip: 0, window: 0, change: Arc::new(|none| none) };
            let (to_callee, to_caller) = if change.to_callee { (change, unchanged) } else { (unchanged, change) };
            tokio::spawn(to_callee.relay(client_read, server_write));
            tokio::spawn(to_caller.relay(server_read, client_write));
        }
    });
    own
}

/// Starts a node that echoes requests. Returns its address, and a channel with each ended connection's request count.
async fn counting_server() -> (String, mpsc::UnboundedReceiver<usize>) {
    let (address, mut connections) = listen(node(2, Some(SECRET))).await;
    let (sender, executed) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(connection) = connections.recv().await {
            let Ok(mut connection) = connection else { continue };
            let sender = sender.clone();
            tokio::spawn(async move {
                let mut executed = 0;
                while let Some(request) = connection.next_request().await {
                    assert_eq!((request.kind, &request.payload), (7, &payload(TEXT)), "no forgery is executed");
                    executed += 1;
                    request.replier.respond(request.payload).expect("small");
                }
                sender.send(executed)
            });
        }
    });
    (address, executed)
}

/// Long enough for a healthy call. If a frame's length was increased on the way, only this timeout ends the call.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// Makes three calls at once through `change`. Returns how many were executed, and how many answered.
async fn call_thrice(change: Change) -> (usize, usize) {
    let (address, mut executed) = counting_server().await;
    let peer = peer(&tampering_proxy(address, change).await, Some(SECRET));
    let mut pending = Vec::new();
    for _ in 0..3 {
        pending.push(peer.send(7, payload(TEXT), CALL_TIMEOUT).await.expect("queued"));
    }

    let mut answered = 0;
    for pending in pending {
        match with_timeout(pending.response()).await {
            Ok(response) => {
                assert_eq!(response, payload(TEXT), "no tampered response is accepted");
                answered += 1;
            }
            Err(CallError::Unanswered(_)) => {}
            Err(error) => panic!("{error:?}"),
        }
    }

    drop(peer);
    (with_timeout(executed.recv()).await.expect("a connection"), answered)
}

#[tokio::test]
async fn calls_succeed_through_a_proxy_that_does_not_tamper_with_frames() {
    assert_eq!(call_thrice(Change::frames(3, |frames| frames.concat())).await, (3, 3));
}

#[tokio::test]
async fn a_handshake_with_one_changed_byte_leads_to_no_call() {
    let (address, mut executed) = counting_server().await;
    for (to_callee, bytes) in [(true, TO_CALLEE_BYTES), (false, TO_CALLER_BYTES)] {
        for at in 0..bytes {
            let proxy = tampering_proxy(address.clone(), Change::flip(to_callee, at)).await;
            let result = with_timeout(peer(&proxy, Some(SECRET)).call(7, payload(TEXT), TEST_TIMEOUT)).await;
            assert!(matches!(result, Err(CallError::NotSent(_) | CallError::Refused(_))), "{at}: {result:?}");
        }
    }
    while let Ok(executed) = executed.try_recv() {
        assert_eq!(executed, 0);
    }
}

#[tokio::test]
async fn a_request_with_one_changed_byte_is_not_executed() {
    let outcomes = join_all((0..FRAME_BYTES).map(|at| call_thrice(Change::flip(true, TO_CALLEE_BYTES + at)))).await;
    assert_eq!(outcomes, [(0, 0); FRAME_BYTES]);
}

#[tokio::test]
async fn a_response_with_one_changed_byte_is_refused() {
    let outcomes = join_all((0..FRAME_BYTES).map(|at| call_thrice(Change::flip(false, TO_CALLER_BYTES + at)))).await;
    // All three calls were executed, but the caller accepted no response.
    assert_eq!(outcomes, [(3, 0); FRAME_BYTES]);
}

#[tokio::test]
async fn frames_that_are_replayed_dropped_or_reordered_are_not_executed() {
    let executed = async |change| call_thrice(Change::frames(3, change)).await.0;
    assert_eq!(executed(|frames| [frames[0], frames[0], frames[1], frames[2]].concat()).await, 1);
    assert_eq!(executed(|frames| [frames[1], frames[2]].concat()).await, 0);
    assert_eq!(executed(|frames| [frames[0], frames[2], frames[1]].concat()).await, 1);
    assert_eq!(executed(|frames| [frames[0], frames[1], frames[2], frames[0]].concat()).await, 3);
}

#[tokio::test]
async fn a_frame_is_invalid_in_the_other_direction_and_on_another_connection() {
    let macs = async || {
        let (mut client, mut server) = tokio::io::duplex(1024);
        let caller = node(1, Some(SECRET));
        let callee = node(2, Some(SECRET));
        let (initiating, accepting) = tokio::join!(
            initiate(&mut client, &caller, Channel::Append, None),
            accept(&mut server, &callee, Callers::All, |_| true)
        );
        (initiating.expect("admitted"), accepting.expect("admitted").1)
    };
    let check = |sent: &BytesMut, mac, expected| {
        let mut decoder = Decoder::new(mac);
        decoder.read_buffer().extend_from_slice(sent);
        assert_eq!(decoder.next(), expected);
    };

    let (mut caller, callee) = macs().await;
    let (other_caller, other_callee) = macs().await;
    let mut sent = BytesMut::new();
    Frame::Heartbeat.encode(caller.sending.as_mut(), &mut sent);
    check(&sent, callee.receiving, Ok(Some(Frame::Heartbeat)));
    check(&sent, caller.receiving, Err(FrameError::Tag));
    check(&sent, other_callee.receiving, Err(FrameError::Tag));
    check(&sent, other_caller.receiving, Err(FrameError::Tag));
}
