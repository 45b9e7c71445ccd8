//! The body of an HTTP/2 request. Trailers are ignored.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::HeaderMap;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use bytes::Bytes;
use h2::RecvStream;
use http_body::{Body, Frame, SizeHint};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::http::server::linger::discard_remaining_input;

pub(super) struct RequestBody {
    /// This is `None` only while the body is being dropped.
    stream: Option<RecvStream>,
    /// The unread part of the `Content-Length`, which `h2` enforces.
    remaining_bytes: Option<u64>,
    /// Signals the first read of the body, if the client waits for `100 Continue`.
    first_read: Option<oneshot::Sender<()>>,
}

impl RequestBody {
    /// The body, and a signal to send `100 Continue` if the client expects it (RFC 9110, section 10.1.1). As over HTTP/1.1, a
    /// request that is refused for its head gets only that response.
    pub(super) fn new(headers: &HeaderMap, stream: RecvStream) -> (Self, Option<oneshot::Receiver<()>>) {
        let remaining_bytes = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let expects =
            headers.get_all(EXPECT).iter().any(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let (first_read, signal) = (expects && !stream.is_end_stream()).then(oneshot::channel).unzip();
        (Self { stream: Some(stream), remaining_bytes, first_read }, signal)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(first_read) = self.first_read.take() {
            // The receiver is gone if the request has already been answered.
            let _ = first_read.send(());
        }

        let Some(stream) = &mut self.stream else { return Poll::Ready(None) };
        let Some(bytes) = ready!(poll_data(stream, cx)).transpose()? else { return Poll::Ready(None) };
        self.remaining_bytes = self.remaining_bytes.map(|left| left.saturating_sub(bytes.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.as_ref().is_none_or(RecvStream::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining_bytes.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for RequestBody {
    /// Ignores the rest of a body that was refused. The protocol allows to reset its stream after the response (RFC 9113, section
    /// 8.1), but then httpx and curl may never show that response.
    fn drop(&mut self) {
        if let Some(mut stream) = self.stream.take_if(|stream| !stream.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(discard_remaining_input(move |cx| {
                poll_data(&mut stream, cx).map(|data| Some(data?.ok()?.len()))
            }));
        }
    }
}

/// Reads the next bytes, and returns their size to the client's flow-control window.
fn poll_data(stream: &mut RecvStream, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
    let Some(bytes) = ready!(stream.poll_data(cx)).transpose()? else { return Poll::Ready(None) };
    stream.flow_control().release_capacity(bytes.len())?;
    Poll::Ready(Some(Ok(bytes)))
}
