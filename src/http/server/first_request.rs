//! Waits for the first request of a connection.
//!
//! There may be thousands of connections that never send one. So they wait on the runtime for SSE streams, where they
//! can't delay publishes, and with a small buffer: hyper takes ten times the memory, and parses an incomplete head
//! again with each byte.

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::http2::PREFACE;
use super::{CloseReason, HEAD_BYTES_MAX, Server};
use crate::http::limits::Remote;

/// The initial size of the buffer, which fits most request heads (request line and headers).
const BUFFER_BYTES: usize = 1_024;

/// Reads at least a whole head, or as much as shows that it isn't one: hyper then responds with an error.
///
/// # Errors
/// The connection is to be closed.
pub(super) async fn read<S, I: AsyncRead + Unpin>(
    socket: &mut I,
    remote: Remote,
    server: &Server<S>,
) -> Result<Vec<u8>, CloseReason> {
    let deadline = Instant::now() + server.limits.head_timeout;
    let idle = server.admission.idle.add(remote, false, deadline);
    tokio::select! {
        // Reading comes first, so that a request that has already arrived is served despite an eviction or a shutdown.
        biased;
        head = timeout_at(deadline, read_head(socket)) => head.map_err(|_| CloseReason::Idle)?.ok_or(CloseReason::Client),
        () = idle.closed() => Err(CloseReason::Idle),
        () = server.closing.cancelled() => Err(CloseReason::Stopped),
    }
}

/// Whether a request has the `Accept` header of an `EventSource`. This is only a hint for scheduling.
pub(super) fn asks_for_stream(head: &[u8]) -> bool {
    let mut lines = head.split(|byte| *byte == b'\n');
    head.starts_with(b"GET ")
        && lines.any(|line| line.trim_ascii_end().eq_ignore_ascii_case(b"accept: text/event-stream"))
}

/// Returns `None` if the connection closes or fails before enough has been read.
async fn read_head<I: AsyncRead + Unpin>(socket: &mut I) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(BUFFER_BYTES);
    loop {
        let checked_bytes = bytes.len();
        if socket.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
        if is_ready_to_parse(&bytes, checked_bytes) {
            return Some(bytes);
        }
    }
}

/// Whether the bytes contain a whole head, exceed the limit, or aren't HTTP. Earlier calls have examined the first `checked_bytes`
/// bytes.
fn is_ready_to_parse(bytes: &[u8], checked_bytes: usize) -> bool {
    // The preface of HTTP/2 has a blank line in its middle.
    if PREFACE.starts_with(bytes) {
        return bytes == PREFACE;
    }

    // Like hyper, this accepts lines that end without CR.
    let new = bytes.get(checked_bytes.saturating_sub(2)..).unwrap_or_default();
    let starts_blank_line = |start: usize| matches!(new.get(start..), Some([b'\n', ..] | [b'\r', b'\n', ..]));
    if memchr::memchr_iter(b'\n', new).any(|line_end| starts_blank_line(line_end + 1)) {
        return true;
    }

    // Control characters indicate another protocol, such as TLS, or a node that has connected to the wrong port.
    let is_not_http = new.iter().any(|byte| byte.is_ascii_control() && !matches!(byte, b'\t' | b'\r' | b'\n'));
    is_not_http || bytes.len() >= HEAD_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    async fn read_in_pieces(text: &[u8], piece: usize) -> Option<Vec<u8>> {
        let (mut client, mut socket) = tokio::io::duplex(piece);
        let write = async {
            // Fails once the other side stops reading.
            let _ = client.write_all(text).await;
            drop(client);
        };
        let read = async {
            let head = read_head(&mut socket).await;
            drop(socket);
            head
        };
        tokio::join!(write, read).1
    }

    #[tokio::test]
    async fn request_headers_are_read_completely_in_pieces_of_any_size() {
        for head in ["GET / HTTP/1.1\r\nhost: a\r\n\r\n", "GET / HTTP/1.1\n\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
            for piece in 1..=head.len() {
                assert_eq!(read_in_pieces(head.as_bytes(), piece).await.as_deref(), Some(head.as_bytes()), "{piece}");
            }
            let cut = head.as_bytes().split_last().expect("a byte").1;
            assert_eq!(read_in_pieces(cut, 7).await, None, "closed before the end");
        }
        let with_body = b"POST / HTTP/1.1\r\n\r\nbody";
        assert_eq!(read_in_pieces(with_body, 64).await.as_deref(), Some(&with_body[..]));
    }

    #[test]
    fn a_stream_request_is_recognized_by_the_get_method_and_its_accept_header() {
        let asks = |method: &str, accept: &str| {
            asks_for_stream(format!("{method} / HTTP/1.1\r\nAccept: {accept}\r\n\r\n").as_bytes())
        };
        assert!(asks("GET", "text/event-stream") && !asks("GET", "*/*") && !asks("POST", "text/event-stream"));
    }

    #[tokio::test]
    async fn reading_stops_at_bytes_that_are_not_http_and_at_oversized_headers() {
        for other in [&[0x16, 3, 1, 2, 0][..], b"repl\x02\x01"] {
            assert_eq!(read_in_pieces(other, other.len()).await.as_deref(), Some(other));
        }
        let endless = "GET / HTTP/1.1\r\n".to_owned() + &"x: y\r\n".repeat(HEAD_BYTES_MAX);
        let taken = read_in_pieces(endless.as_bytes(), 1_000).await.expect("enough");
        assert!((HEAD_BYTES_MAX..2 * HEAD_BYTES_MAX).contains(&taken.len()), "{}", taken.len());
    }
}
