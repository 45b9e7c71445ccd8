//! Bounds how much of a request its response repeats.
//!
//! A response stays in memory until its client reads it, and one HTTP/2 connection can leave 256 responses unread.
//! Names and ids have limits of their own, so only text that hasn't been parsed into one needs the limits here.

use axum::http::HeaderValue;
use axum::http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN};
use axum::response::Response;

/// The size limit for an origin that a response echoes. It fits a scheme, the longest host name and a port.
pub(super) const ORIGIN_BYTES_MAX: usize = 300;

/// The size limit for the header names that a CORS preflight response echoes. It fits 100 names of 40 characters.
const HEADER_NAMES_BYTES_MAX: usize = 4 * 1024;

/// How much of a parameter's name an error quotes.
const PARAMETER_NAME_BYTES_MAX: usize = 255;

/// The size limit for the text of an error response. It fits any explanation that quotes two topic names.
const ERROR_TEXT_BYTES_MAX: usize = 1024;

/// Truncates the name of a query parameter, so that an error response can quote it.
pub(super) fn truncate_parameter_name(name: &str) -> &str {
    name.split_at(name.floor_char_boundary(PARAMETER_NAME_BYTES_MAX)).0
}

/// Shortens a long error text by removing its middle. The end is kept, because parsers put their explanation after the
/// quoted input.
pub(super) fn abbreviate(text: String) -> String {
    if text.len() <= ERROR_TEXT_BYTES_MAX {
        return text;
    }
    let (start, _) = text.split_at(text.floor_char_boundary(ERROR_TEXT_BYTES_MAX / 2));
    let (_, end) = text.split_at(text.ceil_char_boundary(text.len() - ERROR_TEXT_BYTES_MAX / 2));
    format!("{start}…{end}")
}

/// Removes a CORS header that mirrors an oversized request header, which makes a browser deny the request.
pub(super) fn bound_cors_headers(response: &mut Response) {
    let headers = response.headers_mut();
    for (name, bytes_max) in
        [(ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN_BYTES_MAX), (ACCESS_CONTROL_ALLOW_HEADERS, HEADER_NAMES_BYTES_MAX)]
    {
        let Some(value) = headers.get_mut(&name) else { continue };
        if value.len() > bytes_max {
            headers.remove(name);
        } else {
            // A mirrored value can be a slice of the buffer with the whole request head, and would keep that buffer
            // alive.
            *value = HeaderValue::from_bytes(value.as_bytes()).expect("the bytes are those of a valid header");
        }
    }
}
