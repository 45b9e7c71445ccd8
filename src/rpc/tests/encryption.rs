//! A man in the middle between nodes that share a secret, and nodes that won't encrypt.

use std::ops::Range;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional, duplex, split};
use tokio::time::{Instant, sleep_until};

use super::super::handshake::{accept, initiate};
use super::super::hello::{Challenge, Finished, Hello, PREFIX_BYTES, VERSION};
use super::super::last_contact::ContactRecorder;
use super::*;
use crate::tls::ThrowawayKey;

const HELLO_BYTES: usize = PREFIX_BYTES + Hello::REST_BYTES;
const CHALLENGE_BYTES: usize = PREFIX_BYTES + Challenge::REST_BYTES;
const TEXT: &str = "a confidential message";
const ONE_WAY: Duration = Duration::from_millis(100);
const PIPE_BYTES: usize = 64 * 1024;

fn frame(id: u64) -> Frame {
    Frame::Response { id, payload: payload(TEXT) }
}

async fn call(pipe: DuplexStream, secret: Option<&str>) -> Result<Link, HandshakeError> {
    initiate(Box::new(pipe), &node(1, secret), Channel::Append, None).await
}

async fn answer(pipe: DuplexStream, secret: Option<&str>) -> Result<Link, HandshakeError> {
    accept(Box::new(pipe), &node(2, secret), Callers::All, |_| true).await.map(|(_, link)| link)
}

/// Sends three frames, each in a write of its own.
async fn send_frames(link: &mut Link) {
    for id in 0..3 {
        let mut bytes = BytesMut::new();
        frame(id).encode(link.sending.as_mut(), &mut bytes);
        // The other side may have given up.
        let _ = link.socket.write_all(&bytes).await;
    }
}

/// Sends three frames, and returns how many of the other side's arrive intact.
async fn exchange(link: Result<Link, HandshakeError>) -> u64 {
    let Ok(mut link) = link else { return 0 };
    send_frames(&mut link).await;
    let (mut reader, _writer) = link.split(ContactRecorder::default());
    let mut received = 0;
    while let Ok(next) = reader.next().await {
        assert_eq!(next, frame(received), "no forgery is accepted");
        received += 1;
    }
    received
}

/// Changes a piece of the traffic in one direction, given its offset in that traffic.
type Tamper<'a> = &'a dyn Fn(usize, &mut Vec<u8>);

/// Forwards one direction with a delay, and returns what was sent.
async fn relay(mut from: impl AsyncReadExt + Unpin, mut to: impl AsyncWriteExt + Unpin, tamper: Tamper<'_>) -> Vec<u8> {
    let mut sent = Vec::new();
    let mut piece = Vec::with_capacity(PIPE_BYTES);
    while let Ok(1..) = from.read_buf(&mut piece).await {
        // What the sender writes right afterwards belongs to the same flight.
        sleep_until(Instant::now() + ONE_WAY).await;
        let _ = timeout(Duration::ZERO, from.read_buf(&mut piece)).await;

        let offset = sent.len();
        sent.extend_from_slice(&piece);
        tamper(offset, &mut piece);
        let _ = to.write_all(&piece).await;
        piece.clear();
    }
    let _ = to.shutdown().await;
    sent
}

/// What has passed a relay. Each array begins with the direction from the caller to the callee.
struct Relayed {
    sent: [Vec<u8>; 2],
    frames_received: [u64; 2],
    handshake_time: Duration,
}

async fn run_through_relay(secret: Option<&str>, [to_callee, to_caller]: [Tamper<'_>; 2]) -> Relayed {
    let (caller, caller_end) = duplex(PIPE_BYTES);
    let (callee, callee_end) = duplex(PIPE_BYTES);
    let (from_caller, towards_caller) = split(caller_end);
    let (from_callee, towards_callee) = split(callee_end);

    let started = Instant::now();
    let calling = async {
        let link = call(caller, secret).await;
        (started.elapsed(), exchange(link).await)
    };
    let ((handshake_time, by_caller), by_callee, requests, responses) = tokio::join!(
        calling,
        async { exchange(answer(callee, secret).await).await },
        relay(from_caller, towards_callee, to_callee),
        relay(from_callee, towards_caller, to_caller),
    );
    Relayed { sent: [requests, responses], frames_received: [by_callee, by_caller], handshake_time }
}

const UNCHANGED: Tamper<'static> = &|_, _| {};

fn flip(at: usize, bits: u8) -> impl Fn(usize, &mut Vec<u8>) {
    move |offset, piece| {
        if let Some(byte) = at.checked_sub(offset).and_then(|at| piece.get_mut(at)) {
            *byte ^= bits;
        }
    }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[tokio::test(start_paused = true)]
async fn a_secret_hides_the_traffic_and_costs_no_round_trip() {
    for secret in [None, Some(SECRET)] {
        let Relayed { sent, frames_received, handshake_time } = run_through_relay(secret, [UNCHANGED; 2]).await;
        assert_eq!(frames_received, [3, 3]);
        assert_eq!(handshake_time.as_millis() / ONE_WAY.as_millis(), 4);
        for bytes in sent {
            assert_eq!(contains(&bytes, TEXT), secret.is_none());
            assert!(!contains(&bytes, SECRET));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_fails_if_the_offer_to_encrypt_or_its_answer_is_removed() {
    let without_offer = flip(PREFIX_BYTES, 16);
    let without_answer = |offset, piece: &mut Vec<u8>| {
        if offset == 0 {
            piece.truncate(CHALLENGE_BYTES);
            piece[CHALLENGE_BYTES - 1] = 1;
        }
    };
    let forged_answer = |offset, piece: &mut Vec<u8>| {
        if offset == 0 {
            piece[CHALLENGE_BYTES - 8..].copy_from_slice(b"TLS 1.3\0");
        }
    };
    let cases: [[Tamper<'_>; 2]; 3] =
        [[&without_offer, UNCHANGED], [UNCHANGED, &without_answer], [&without_offer, &forged_answer]];
    for tampering in cases {
        let relayed = run_through_relay(Some(SECRET), tampering).await;
        assert_eq!(relayed.frames_received, [0, 0]);
        assert!(!relayed.sent.iter().any(|bytes| contains(bytes, TEXT)));
    }
}

/// The position of the last three TLS records, which hold the frames.
fn records_of_frames(sent: &[u8]) -> Range<usize> {
    // A record adds a header, its type and a tag.
    sent.len() - 3 * (5 + frame(0).len_bytes() + 1 + 16)..sent.len()
}

#[tokio::test(start_paused = true)]
async fn one_changed_byte_in_the_clear_text_or_in_a_frame_ends_the_link() {
    let sent = run_through_relay(Some(SECRET), [UNCHANGED; 2]).await.sent;
    for (direction, clear_bytes) in [HELLO_BYTES, CHALLENGE_BYTES].into_iter().enumerate() {
        for at in (0..clear_bytes).chain(records_of_frames(&sent[direction]).skip(5).take(frame(0).len_bytes())) {
            let flip = flip(at, 1);
            let mut tampering = [UNCHANGED; 2];
            tampering[direction] = &flip;
            let received = run_through_relay(Some(SECRET), tampering).await.frames_received;
            assert_eq!(received[direction], 0, "byte {at} in direction {direction}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn frames_that_are_replayed_dropped_or_reordered_are_not_accepted() {
    let records = records_of_frames(&run_through_relay(Some(SECRET), [UNCHANGED; 2]).await.sent[0]);
    let frames_received = async |order: &[usize]| {
        let rearrange = |offset, piece: &mut Vec<u8>| {
            if offset == records.start {
                let records: Vec<_> = piece.chunks(records.len() / 3).collect();
                *piece = order.iter().flat_map(|number| records[*number].to_vec()).collect();
            }
        };
        run_through_relay(Some(SECRET), [&rearrange, UNCHANGED]).await.frames_received[0]
    };

    // `exchange` fails at a frame that is out of order. The frames before an error may be dropped with it.
    assert_eq!(frames_received(&[0, 1, 2]).await, 3);
    assert_eq!(frames_received(&[1, 2]).await, 0);
    assert!(frames_received(&[0, 0, 1, 2]).await <= 1);
    assert!(frames_received(&[0, 2, 1]).await <= 1);
}

#[tokio::test(start_paused = true)]
async fn a_recorded_connection_can_not_be_replayed() {
    let [recorded, _] = run_through_relay(Some(SECRET), [UNCHANGED; 2]).await.sent;
    let (mut attacker, callee) = duplex(PIPE_BYTES);
    attacker.write_all(&recorded).await.expect("sent");
    let result = answer(callee, Some(SECRET)).await.map(drop);
    assert!(matches!(result, Err(HandshakeError::Altered(_))), "{result:?}");
}

async fn forward<const N: usize>(from: &mut DuplexStream, to: &mut DuplexStream) {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).await.expect("a message");
    to.write_all(&bytes).await.expect("sent");
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_ends_tls_itself_gets_no_link_and_no_proof_from_the_callee() {
    let (caller, mut caller_end) = duplex(PIPE_BYTES);
    let (callee, mut callee_end) = duplex(PIPE_BYTES);
    let attack = async {
        forward::<HELLO_BYTES>(&mut caller_end, &mut callee_end).await;
        forward::<CHALLENGE_BYTES>(&mut callee_end, &mut caller_end).await;
        let (mut caller, _) = ThrowawayKey::connect(caller_end).await.expect("TLS");
        let mut proof = [0; 32];
        caller.read_exact(&mut proof).await.expect("a proof");

        let mut callee = ThrowawayKey::generate().accept(callee_end, &proof).await.expect("TLS");
        let mut finished = [0; Finished::BYTES];
        callee.read_exact(&mut finished).await.expect("an outcome");
        caller.write_all(&Finished { outcome: Ok(()), proof }.encode()).await.expect("sent");
        let _ = copy_bidirectional(&mut caller, &mut callee).await;
        Finished::decode(&finished)
    };

    let (caller, callee, finished) = tokio::join!(call(caller, Some(SECRET)), answer(callee, Some(SECRET)), attack);
    assert_eq!(finished, Some(Finished { outcome: Err(Refusal::SecretMismatch), proof: [0; 32] }));
    assert!(matches!(caller, Err(HandshakeError::Impostor)));
    assert!(matches!(callee, Err(HandshakeError::Refused(Refusal::SecretMismatch))));
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_offers_no_encryption_is_refused_and_named() {
    let (mut caller, callee) = duplex(PIPE_BYTES);
    let hello = Hello { offers_encryption: false, ..Hello::new(&node(1, Some(SECRET)), Channel::Append, None) };
    caller.write_all(&hello.encode()).await.expect("sent");

    let error = answer(callee, Some(SECRET)).await.map(drop).expect_err("refused");
    assert_eq!(error.to_string(), "node 1 does not encrypt its links: upgrade that node to 0.10.0 or later");

    let mut challenge = [0; CHALLENGE_BYTES];
    caller.read_exact(&mut challenge).await.expect("a refusal");
    let challenge = Challenge::decode(challenge.last_chunk().expect("longer")).expect("a challenge");
    assert_eq!(challenge.outcome, Err(Refusal::Version { called: VERSION }));
}

#[tokio::test(start_paused = true)]
async fn a_callee_that_does_not_agree_to_encrypt_is_named_and_gets_no_proof() {
    let (caller, mut callee) = duplex(PIPE_BYTES);
    callee.write_all(&Challenge::new(Ok(())).encode()).await.expect("sent");

    let result = initiate(Box::new(caller), &node(1, Some(SECRET)), Channel::Append, Some(NodeId::new(2))).await;
    let error = result.map(drop).expect_err("refused");
    assert_eq!(error.to_string(), "node 2 does not encrypt its links: upgrade that node to 0.10.0 or later");

    let mut received = Vec::new();
    callee.read_to_end(&mut received).await.expect("closed");
    assert_eq!(received.len(), HELLO_BYTES);
}
