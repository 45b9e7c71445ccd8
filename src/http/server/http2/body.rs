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

use crate::http::server::linger::linger_with;

pub(super) struct RequestBody {
    /// `None` only while it is dropped.
    stream: Option<RecvStream>,
    /// What is left of its `Content-Length`, to which `h2` holds the client.
    announced: Option<u64>,
    /// Told when the body is first read, if the client waits for that.
    wanted: Option<oneshot::Sender<()>>,
}

impl RequestBody {
    /// The body, and a signal to send `100 Continue` if the client expects it (RFC 9110, section 10.1.1). As over HTTP/1.1, a
    /// request that is refused for its head gets only that response.
    pub(super) fn new(headers: &HeaderMap, stream: RecvStream) -> (Self, Option<oneshot::Receiver<()>>) {
        let announced = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let expects =
            headers.get_all(EXPECT).iter().any(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let (wanted, signal) = (expects && !stream.is_end_stream()).then(oneshot::channel).unzip();
        (Self { stream: Some(stream), announced, wanted }, signal)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(wanted) = self.wanted.take() {
            // Its request may have been answered.
            let _ = wanted.send(());
        }
        let Some(stream) = &mut self.stream else { return Poll::Ready(None) };
        let Some(bytes) = ready!(poll_data(stream, cx)).transpose()? else { return Poll::Ready(None) };
        self.announced = self.announced.map(|left| left.saturating_sub(bytes.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.as_ref().is_none_or(RecvStream::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.announced.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for RequestBody {
    /// Ignores the rest of a body that was refused. The protocol allows to reset its stream after the response (RFC 9113, section
    /// 8.1), but then httpx and curl may never show that response.
    fn drop(&mut self) {
        if let Some(mut stream) = self.stream.take_if(|stream| !stream.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(linger_with(move |cx| poll_data(&mut stream, cx).map(|data| Some(data?.ok()?.len()))));
        }
    }
}

/// The next bytes. The client may send as many more.
fn poll_data(stream: &mut RecvStream, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
    let Some(bytes) = ready!(stream.poll_data(cx)).transpose()? else { return Poll::Ready(None) };
    stream.flow_control().release_capacity(bytes.len())?;
    Poll::Ready(Some(Ok(bytes)))
}
