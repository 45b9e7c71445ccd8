//! How much memory a request takes while it waits.

use axum::http::{Request, Version};

const HTTP1_TASK_BYTES: usize = 4 * 1024;

/// The task of an HTTP/2 request, the state that `h2` has for it, and its handler or a short response. A request that
/// waits for room for a page of history takes 8.8 KiB, or 10.3 KiB on a node with `--auth-url`.
pub(in crate::http) const HTTP2_TASK_BYTES: usize = 11 * 1024;

const HEADER_ENTRY_BYTES: usize = 100;

/// Estimates the bytes of a request's task, its URL and its headers.
pub(in crate::http) fn request_bytes<B>(request: &Request<B>) -> usize {
    let task_bytes = if request.version() == Version::HTTP_2 { HTTP2_TASK_BYTES } else { HTTP1_TASK_BYTES };
    let uri = request.uri();
    let host_bytes = uri.authority().map_or(0, |host| host.as_str().len());
    let path_bytes = uri.path_and_query().map_or(0, |path| path.as_str().len());

    let headers = request.headers();
    let entry_bytes = HEADER_ENTRY_BYTES * headers.len().max(headers.capacity());
    let text_bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    task_bytes + host_bytes + path_bytes + entry_bytes + text_bytes
}
