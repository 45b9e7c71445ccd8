//! Lingering close, so that the client can read the last response.

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::timeout;

/// How long a client may go on sending after the last response, and how long it may pause. As in nginx
/// (`lingering_time`, `lingering_timeout`).
const TIMEOUT: Duration = Duration::from_secs(30);
const READ_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How much a client may send after the last response. It is enough for a photo that is published by mistake.
const DISCARDED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Ignores what the client still sends, until it closes the connection or has reached a limit.
///
/// The response is written, and the server's side is shut down. Closing the socket now, with unread data, would reset
/// the connection: many clients write the whole request first, and would see a broken pipe instead of the response (RFC
/// 9112, section 9.6).
pub(super) async fn linger(socket: &mut (impl AsyncRead + Unpin)) {
    discard_remaining_input(|cx| {
        let mut buffer = [MaybeUninit::uninit(); 16 * 1024];
        let mut buffer = ReadBuf::uninit(&mut buffer);
        let read = ready!(Pin::new(&mut *socket).poll_read(cx, &mut buffer));
        Poll::Ready(read.ok().map(|()| buffer.filled().len()).filter(|bytes| *bytes > 0))
    })
    .await;
}

/// Discards input until it ends, or a time or size limit is reached. `poll_discard` returns how many bytes it has
/// discarded, or `None` at the end.
pub(super) async fn discard_remaining_input(mut poll_discard: impl FnMut(&mut Context<'_>) -> Poll<Option<usize>>) {
    let ignore = async {
        let mut ignored = 0;
        while ignored < DISCARDED_BYTES_MAX
            && let Ok(Some(bytes)) = timeout(READ_IDLE_TIMEOUT, poll_fn(&mut poll_discard)).await
        {
            ignored += bytes;
        }
    };
    // The caller proceeds in the same way after a timeout as after the client's close.
    let _ = timeout(TIMEOUT, ignore).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex, repeat};
    use tokio::time::{Instant, interval};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lingering_close_ends_when_the_client_closes_or_at_a_size_or_time_limit() {
        let started = Instant::now();
        linger(&mut &b"the rest"[..]).await;
        linger(&mut repeat(b'x')).await;
        assert_eq!(started.elapsed(), Duration::ZERO, "closed, or too much");

        let (_silent, mut socket) = duplex(1);
        linger(&mut socket).await;
        assert_eq!(started.elapsed(), READ_IDLE_TIMEOUT);

        let (mut slow, mut socket) = duplex(1);
        let trickle = async {
            let mut pace = interval(READ_IDLE_TIMEOUT / 2);
            while slow.write_all(b"x").await.is_ok() {
                pace.tick().await;
            }
        };
        let lingered = async {
            let started = Instant::now();
            linger(&mut socket).await;
            drop(socket);
            started.elapsed()
        };
        assert_eq!(tokio::join!(trickle, lingered).1, TIMEOUT);
    }
}
