//! Request and response bodies. A request body is read with a limit and a timeout, and only if its media type is the
//! one that the route takes.

use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{Code, Problem};
use crate::api::Object;
use crate::text;

/// Time allowed for reading a request body. Enough for 4 MiB over a bad connection, and a limit for slowloris
/// attacks.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest body that holds no messages: a topic's settings take a few hundred bytes.
const SETTINGS_BYTES_MAX: usize = 16 * 1024;

pub(super) const JSON: &str = "application/json";

/// A JSON body. In a request, fields that the type doesn't have are refused.
#[derive(Debug)]
pub(super) struct Json<T>(pub(super) T);

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        if media_type(request.headers())? != JSON {
            return Err(unsupported(JSON));
        }
        let text = read(request.into_body(), SETTINGS_BYTES_MAX).await?;
        let Object(body) = serde_json::from_slice(&text)?;
        Ok(Self(body))
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let mut text = serde_json::to_vec(&self.0).expect("serialization can't fail: all map keys are strings");
        // For terminals.
        text.push(b'\n');
        ([(CONTENT_TYPE, JSON)], text).into_response()
    }
}

/// The media type of a body, without parameters and in lower case; empty if there is none.
///
/// Requiring one is a protection: pages of any origin can send forms and plain text without a CORS preflight, but not
/// `application/json`.
pub(super) fn media_type(headers: &HeaderMap) -> Result<String, Problem> {
    if headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Problem::new(Code::UnsupportedMediaType, "Send the body without Content-Encoding."));
    }
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    Ok(value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
}

/// The error for a body with a media type that the route doesn't take.
pub(super) fn unsupported(expected: &str) -> Problem {
    Problem::new(Code::UnsupportedMediaType, format!("Send `Content-Type: {expected}`."))
}

/// Reads at most `bytes_max` and strips a byte-order mark. If `Content-Length` is too large, nothing is read.
pub(super) async fn read(body: Body, bytes_max: usize) -> Result<Bytes, Problem> {
    if body.size_hint().lower() > u64::try_from(bytes_max).unwrap_or(u64::MAX) {
        return Err(too_large(bytes_max));
    }
    match timeout(READ_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(body)) => {
            let body = body.to_bytes();
            let text = text::strip_bom(&body);
            let text = text.map_err(|_| Problem::new(Code::InvalidBody, "Send the body as UTF-8, not as UTF-16."))?;
            Ok(body.slice_ref(text))
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large(bytes_max)),
        Ok(Err(_)) => Err(Problem::new(Code::IncompleteBody, "Send the whole body.")),
        Err(_) => Err(Problem::new(
            Code::BodyTimeout,
            format!("Send the whole body within {} seconds.", READ_TIMEOUT.as_secs()),
        )),
    }
}

/// The error for a body, or a line, of more than `bytes_max`.
pub(super) fn too_large(bytes_max: usize) -> Problem {
    Problem::new(Code::TooLarge, format!("Send at most {bytes_max} bytes.")).with("maxBytes", bytes_max)
}
