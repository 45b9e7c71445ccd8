//! Arbitrary bytes at the peer port, before and after authentication.

use std::io::Cursor;

use tokio::io::{join, sink};
use tokio::runtime::Builder;

use super::super::frame::{Decoder, Frame};
use super::super::handshake;
use super::super::hello::{Challenge, Finished, Hello};
use super::super::link::Socket;
use super::*;
use crate::fuzz::Target;
use crate::rpc::Callers;

#[test]
fn fuzz_frames() {
    let frames = [
        Frame::Request { id: 1, kind: 2, timeout_ms: 500, payload: payload("a request") },
        Frame::Response { id: 1, payload: payload("a response") },
        Frame::RequestDropped { id: 7 },
        Frame::Heartbeat,
    ];
    let mut corpus: Vec<_> = frames.iter().map(|frame| encoded(std::slice::from_ref(frame))).collect();
    corpus.push(encoded(&frames));

    // Allow for large allocations, since a frame's header may announce a payload of the maximum size.
    let alloc_base_bytes = 2 * PAYLOAD_BYTES_MAX as u64;
    Target { alloc_base_bytes, ..Target::new("frames between nodes", corpus) }.run(|mut input| {
        let mut decoder = Decoder::new(None);
        while !input.is_empty() {
            let buffer = decoder.read_buffer();
            let (now, later) = input.split_at(input.len().min(buffer.capacity() - buffer.len()));
            buffer.extend_from_slice(now);
            input = later;
            loop {
                match decoder.next() {
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(_) => return,
                }
            }
        }
    });
}

#[test]
fn fuzz_handshakes() {
    let hello = |secret| Hello::new(&node(1, secret), Channel::Append, Some(NodeId::new(2)));
    let join = Hello { offers_encryption: false, ..hello(Some(SECRET)) };
    let join = Hello { channel: Channel::Join.code(), cluster: None, from: None, to: None, ..join };
    let proof = [7; 32];
    let from_caller =
        [hello(Some(SECRET)), hello(None), join].map(|hello| [hello.encode().as_slice(), &proof].concat());
    let finished = Finished { outcome: Ok(()), proof };
    let from_callee =
        [Challenge::new(Ok(())), Challenge::agreeing_to_encrypt(), Challenge::new(Err(Refusal::SecretMismatch))]
            .map(|challenge| [challenge.encode(), finished.encode()].concat());
    let corpus = from_caller.into_iter().chain(from_callee).collect();

    let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
    let with_secret = node(2, Some(SECRET));
    let without_secret = node(2, None);
    // Run fewer iterations, because handshakes are slow, and allow for the buffers of TLS.
    Target { iterations_divisor: 4, alloc_base_bytes: 512 * 1024, ..Target::new("handshakes of nodes", corpus) }.run(
        |input| {
            runtime.block_on(async {
                for local in [&with_secret, &without_secret] {
                    let _ = handshake::accept(stream_of(input), local, Callers::All, |_| true).await;
                    let _ = handshake::initiate(stream_of(input), local, Channel::Append, Some(NodeId::new(1))).await;
                }
            });
        },
    );
}

/// A stream that reads `input` and discards what is written.
fn stream_of(input: &[u8]) -> Socket {
    Box::new(join(Cursor::new(input.to_vec()), sink()))
}
