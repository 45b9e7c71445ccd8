//! Request and response bodies. A request body is read with a limit and a timeout, and only if its media type is the
//! one that the route takes.

use std::mem;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::{ErrorCode, Problem};
use crate::api::Object;
use crate::domain::NamingFields;
use crate::text;

/// The time allowed for each [`BYTES_PER_READ_TIMEOUT`] of a request body. A slow link can thus upload a body of any
/// size, while a slowloris attack has to keep sending data to hold its connection.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_PER_READ_TIMEOUT: usize = 16 * 1024;

/// The size limit for JSON request bodies other than publishes. A topic's settings take only a few hundred bytes.
const JSON_BODY_BYTES_MAX: usize = 16 * 1024;

pub(super) const JSON: &str = "application/json";

/// A JSON body. In a request, fields that the type doesn't have are refused.
#[derive(Debug)]
pub(super) struct Json<T>(pub(super) T);

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        if media_type(request.headers())? != JSON {
            return Err(unsupported_media_type(JSON));
        }
        let text = read(request.into_body(), JSON_BODY_BYTES_MAX, || Ok(())).await?;
        parse(&text).map(Self)
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let mut text = serde_json::to_vec(&self.0).expect("serialization can't fail: all map keys are strings");
        // The newline keeps a terminal's prompt off the last line.
        text.push(b'\n');
        ([(CONTENT_TYPE, JSON)], text).into_response()
    }
}

/// Parses a body, or a line of one, that holds a JSON object.
pub(super) fn parse<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T, Problem> {
    let error = match serde_json::from_slice(text) {
        Ok(Object(body)) => return Ok(body),
        Err(error) => error,
    };

    if error.is_syntax()
        && let Err(invalid) = str::from_utf8(text)
    {
        let byte = invalid.valid_up_to() + 1;
        let detail =
            format!("Byte {byte} is not valid UTF-8. Send the body as UTF-8, not in an encoding such as Windows-1252.");
        return Err(Problem::new(ErrorCode::MalformedJson, detail));
    }

    // Keeping track of the current field allocates, so only a rejected body is parsed that way.
    let named = if error.is_data() { serde_json::from_slice::<NamingFields<Object<T>>>(text).err() } else { None };
    Err(named.unwrap_or(error).into())
}

/// The media type of a body, without parameters and in lower case; empty if there is none.
///
/// Requiring a media type prevents forged requests: pages of any origin can send forms and plain text without a CORS
/// preflight, but not `application/json`.
pub(super) fn media_type(headers: &HeaderMap) -> Result<String, Problem> {
    if headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Problem::new(ErrorCode::UnsupportedMediaType, "Send the body without Content-Encoding."));
    }
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    Ok(value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
}

/// The error for a body with a media type that the route doesn't take.
pub(super) fn unsupported_media_type(expected: &str) -> Problem {
    Problem::new(ErrorCode::UnsupportedMediaType, format!("Send `Content-Type: {expected}`."))
}

/// Reads at most `bytes_max` and strips a byte-order mark. If `Content-Length` is too large, nothing is read. A slow
/// upload may outlast its sender's token, so `reauthenticate` is called after one that took longer than
/// [`READ_TIMEOUT`].
pub(super) async fn read(
    body: Body,
    bytes_max: usize,
    reauthenticate: impl FnOnce() -> Result<(), Problem>,
) -> Result<Bytes, Problem> {
    if body.size_hint().lower() > u64::try_from(bytes_max).unwrap_or(u64::MAX) {
        return Err(too_large(bytes_max));
    }

    let mut body = Limited::new(body, bytes_max);
    let mut buffer = BodyBuffer::default();
    let first_deadline = Instant::now() + READ_TIMEOUT;
    let mut deadline = first_deadline;
    let mut bytes_due_by_deadline = BYTES_PER_READ_TIMEOUT;
    while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(|_| body_timeout_problem())? {
        let chunk = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            Err(error) if error.is::<LengthLimitError>() => return Err(too_large(bytes_max)),
            Err(_) => return Err(Problem::new(ErrorCode::IncompleteBody, "Send the whole body.")),
        };
        buffer.push(chunk);

        let bytes = buffer.len();
        if bytes > bytes_due_by_deadline {
            deadline = Instant::now() + READ_TIMEOUT;
            bytes_due_by_deadline = bytes.next_multiple_of(BYTES_PER_READ_TIMEOUT);
        }
    }

    if deadline != first_deadline && Instant::now() > first_deadline {
        reauthenticate()?;
    }

    let body = buffer.into_bytes();
    let text = text::strip_bom(&body);
    let text = text.map_err(|_| Problem::new(ErrorCode::InvalidBody, "Send the body as UTF-8, not as UTF-16."))?;
    Ok(body.slice_ref(text))
}

/// The part of a body that has arrived.
///
/// Even a chunk of one byte keeps a whole read buffer of its connection alive, so chunks are copied and dropped as they
/// arrive. A body that consists of a single chunk is not copied.
#[derive(Default)]
pub(super) struct BodyBuffer {
    /// The first chunk, until a second one arrives.
    first_chunk: Bytes,
    joined_chunks: Vec<u8>,
}

impl BodyBuffer {
    pub(super) fn push(&mut self, chunk: Bytes) {
        if self.len() == 0 {
            self.first_chunk = chunk;
        } else if !chunk.is_empty() {
            self.joined_chunks.reserve(self.first_chunk.len() + chunk.len());
            self.joined_chunks.extend_from_slice(&mem::take(&mut self.first_chunk));
            self.joined_chunks.extend_from_slice(&chunk);
        }
    }

    fn len(&self) -> usize {
        self.first_chunk.len() + self.joined_chunks.len()
    }

    pub(super) fn into_bytes(self) -> Bytes {
        if self.joined_chunks.is_empty() { self.first_chunk } else { self.joined_chunks.into() }
    }
}

fn body_timeout_problem() -> Problem {
    let kibibytes = BYTES_PER_READ_TIMEOUT / 1024;
    let seconds = READ_TIMEOUT.as_secs();
    Problem::new(ErrorCode::BodyTimeout, format!("Send each {kibibytes} KiB of the body within {seconds} seconds."))
}

/// The error for a body, or a line, of more than `bytes_max`.
pub(super) fn too_large(bytes_max: usize) -> Problem {
    Problem::new(ErrorCode::TooLarge, format!("Send at most {bytes_max} bytes.")).with("maxBytes", bytes_max)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::{StreamExt, stream};

    use super::*;

    /// Reads a body of which so many bytes come each second, for a minute.
    async fn read_at(bytes_per_second: usize, is_revoked: bool) -> Result<usize, ErrorCode> {
        let chunks = stream::iter(0..60).then(move |_| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok::<_, Infallible>(vec![b'x'; bytes_per_second])
        });
        let reauthenticate = || if is_revoked { Err(Problem::new(ErrorCode::InvalidToken, "")) } else { Ok(()) };
        let body = read(Body::from_stream(chunks), usize::MAX, reauthenticate).await;
        body.map(|body| body.len()).map_err(|problem| problem.error_code())
    }

    #[tokio::test]
    async fn a_body_in_one_chunk_is_not_copied() {
        let text = Bytes::from_static(b"{}");
        let chunks = [Bytes::new(), text.clone(), Bytes::new()].map(Ok::<_, Infallible>);
        let body = read(Body::from_stream(stream::iter(chunks)), usize::MAX, || Ok(())).await.expect("a body");
        assert_eq!(body.as_ptr_range(), text.as_ptr_range());
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_is_accepted_over_a_slow_link_but_times_out_below_the_minimum_rate() {
        assert_eq!(read_at(4_000, false).await, Ok(240_000));
        assert_eq!(read_at(1_000, false).await, Err(ErrorCode::BodyTimeout));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_upload_is_rejected_if_its_token_is_revoked_before_it_ends() {
        assert_eq!(read_at(4_000, true).await, Err(ErrorCode::InvalidToken));
    }
}
