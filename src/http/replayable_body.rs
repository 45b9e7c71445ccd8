//! A request body that can be read a second time.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes, HttpBody};
use futures_util::{StreamExt, stream};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;

use super::body::BodyBuffer;

/// A request body that can buffer what is read from it, so that the request can be handled again. Clones share the
/// body. It never reads ahead, so the reader's size limit also bounds the buffer.
#[derive(Clone)]
pub(super) struct ReplayableBody(Arc<Mutex<ReplayState>>);

struct ReplayState {
    unread: Body,
    recorded: Option<BodyBuffer>,
}

impl ReplayableBody {
    pub(super) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(ReplayState { unread: body, recorded: None })))
    }

    /// Starts buffering the bytes that are read, so that they can be replayed.
    pub(super) fn record(&self) {
        self.0.lock().recorded.get_or_insert_default();
    }

    /// Returns a body that yields the buffered bytes again, followed by the bytes that haven't been read yet.
    pub(super) fn replay(&self) -> Body {
        let mut state = self.0.lock();
        let unread = mem::take(&mut state.unread);
        let recorded = state.recorded.take().unwrap_or_default().into_bytes();
        if recorded.is_empty() {
            return unread;
        }
        Body::from_stream(stream::iter([Ok(recorded)]).chain(unread.into_data_stream()))
    }
}

impl HttpBody for ReplayableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut state = self.0.lock();
        let Some(frame) = ready!(Pin::new(&mut state.unread).poll_frame(cx)?) else {
            // A body must not be polled after its end.
            state.unread = Body::empty();
            return Poll::Ready(None);
        };
        if let (Some(recorded), Some(chunk)) = (&mut state.recorded, frame.data_ref()) {
            recorded.push(chunk.clone());
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().unread.size_hint()
    }
}
