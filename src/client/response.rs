//! Reads responses within size limits, and distinguishes the broker's responses from those of a proxy.

use std::time::Duration;

use reqwest::header::{LOCATION, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use serde_json::Value;
use tokio::time::timeout;

use super::{ClientError, SILENCE_MAX, Server};
use crate::text::SecretUrl;

/// How much of a successful response is read. The largest page of a topic's history is smaller.
const SUCCESS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How much of an error response is read. A node's largest error is smaller.
const ERROR_BYTES_MAX: usize = 256 * 1024;

/// Reads the JSON object of a success, or null after a 204.
pub(super) async fn read(server: &Server, response: Response) -> Result<Value, ClientError> {
    match response.status() {
        StatusCode::NO_CONTENT => Ok(Value::Null),
        status if status.is_success() => {
            read_object(server, response).await?.ok_or_else(|| ClientError::Garbled(server.clone()))
        }
        _ => Err(read_error(server, response).await),
    }
}

/// Reads a response that is not a success.
pub(super) async fn read_error(server: &Server, response: Response) -> ClientError {
    let status = response.status();
    let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
    let seconds: u32 = header(RETRY_AFTER).and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
    let origin = response.url().origin().ascii_serialization();
    let foreign_detail = match header(LOCATION).map(SecretUrl::new) {
        Some(location) => format!("A proxy or another server at {origin} redirects to {location:?}."),
        None => format!("A proxy or another server at {origin} responded in place of a node."),
    };

    let problem = match read_object(server, response).await {
        Ok(body) => body.as_ref().and_then(broker_problem),
        Err(error) => return error,
    };
    let (code, detail, line) = problem.unwrap_or_else(|| (status.as_str().to_owned(), foreign_detail, None));
    ClientError::Problem { status, code, detail, line, retry_after: Duration::from_secs(seconds.into()) }
}

/// Reads a body that is a JSON object. Returns `None`, and stops reading, as soon as it can't be the broker's.
pub(super) async fn read_object(server: &Server, response: Response) -> Result<Option<Value>, ClientError> {
    let body = read_body(server, response, |first_byte| first_byte == b'{').await?;
    Ok(body.and_then(|body| serde_json::from_slice(&body).ok()))
}

/// Reads a body. Returns `None` if it is too long, or if `may_begin_with` rejects its first byte after any whitespace.
pub(super) async fn read_body(
    server: &Server,
    mut response: Response,
    may_begin_with: fn(u8) -> bool,
) -> Result<Option<Vec<u8>>, ClientError> {
    let bytes_max = if response.status().is_success() { SUCCESS_BYTES_MAX } else { ERROR_BYTES_MAX };
    let mut body = Vec::new();
    let mut first_byte = None;

    loop {
        let chunk = timeout(SILENCE_MAX, response.chunk()).await.map_err(|_| ClientError::Timeout(SILENCE_MAX))?;
        let Some(chunk) = chunk.map_err(|source| ClientError::unanswered(server, source))? else {
            return Ok(Some(body));
        };

        first_byte = first_byte.or(chunk.trim_ascii_start().first().copied());
        if !first_byte.is_none_or(may_begin_with) || body.len() + chunk.len() > bytes_max {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
}

pub(super) fn has_broker_type(body: &Value) -> bool {
    body.get("type").and_then(Value::as_str).is_some_and(|kind| kind.starts_with("urn:repl:problem:"))
}

/// The code, the description and the line of a problem document, if it is the broker's.
fn broker_problem(body: &Value) -> Option<(String, String, Option<usize>)> {
    let text = |name: &str| body.get(name).and_then(Value::as_str);
    let code = text("code")?;
    if !has_broker_type(body) {
        return None;
    }

    let line = body.get("line").and_then(Value::as_u64).and_then(|line| usize::try_from(line).ok());
    // The line number is removed from the text, since it counts within the batch, not within the user's input.
    let location = line.map(|line| format!("Line {line}: ")).unwrap_or_default();
    let title = text("title").unwrap_or("The request failed");
    let detail = text("detail").unwrap_or_default().trim_start_matches(&location);
    Some((code.to_owned(), format!("{title}. {detail}").trim_end().to_owned(), line))
}
