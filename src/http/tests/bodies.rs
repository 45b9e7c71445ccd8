//! What a request body costs, on every route of the OpenAPI document and on the Mercure hub.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures_util::stream;

use super::*;

/// Every route that takes a body accepts this size.
const BODY_BYTES: usize = 16_000;

struct Route {
    method: Method,
    url: String,
    /// `None` if the route takes no body.
    media_type: Option<&'static str>,
    /// A token that allows the request.
    token: String,
}

#[derive(Debug)]
struct Outcome {
    status: StatusCode,
    bytes_read: usize,
    peak_bytes: usize,
}

#[tokio::test]
async fn a_body_that_arrives_byte_by_byte_takes_a_small_multiple_of_its_size() {
    let api = start().await;
    for route in routes() {
        // The first request fills caches, such as that of verified tokens.
        send_byte_by_byte(&api, &route, Some(&route.token)).await;
        let outcome = send_byte_by_byte(&api, &route, Some(&route.token)).await;
        let what = format!("{} {}: {outcome:?}", route.method, route.url);
        if route.media_type.is_some() {
            assert_eq!(outcome.bytes_read, BODY_BYTES, "{what}");
            assert!(outcome.peak_bytes < 5 * BODY_BYTES, "{what}");
        } else {
            assert_eq!(outcome.bytes_read, 0, "{what}");
        }
    }
}

#[tokio::test]
async fn missing_or_invalid_credentials_are_rejected_before_the_body_is_read() {
    let api = start().await;
    for route in routes().iter().filter(|route| route.media_type.is_some()) {
        for token in [None, Some(format!("{}x", route.token))] {
            let Outcome { status, bytes_read, .. } = send_byte_by_byte(&api, route, token.as_deref()).await;
            assert_eq!((status, bytes_read), (StatusCode::UNAUTHORIZED, 0), "{} {}", route.method, route.url);
        }
    }
}

async fn start() -> Api {
    Api::with(Options { hub: Some(Arc::new(mercure::hub())), ..access::options() }).await
}

/// Lists each operation once for each of its media types.
fn routes() -> Vec<Route> {
    let mut routes = vec![Route {
        method: Method::POST,
        url: crate::mercure::PATH.to_owned(),
        media_type: Some("application/x-www-form-urlencoded"),
        token: mercure::token(mercure::PUBLISHERS, "*"),
    }];
    for (path, operations) in openapi::paths() {
        for (method, operation) in operations.as_object().expect("operations") {
            let route = |media_type| Route {
                method: method.to_uppercase().parse().expect("a method"),
                url: format!("{}?{}", path.replace(['{', '}'], ""), required_query(operation)),
                media_type,
                token: access::token(&["**"], &["**"], &["**"], true),
            };
            match operation["requestBody"]["content"].as_object() {
                Some(content) => routes.extend(content.keys().map(|media_type| route(Some(media_type.as_str())))),
                None => routes.push(route(None)),
            }
        }
    }
    routes
}

fn required_query(operation: &Value) -> String {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let required = parameters.filter(|parameter| parameter["in"] == "query" && parameter["required"] == true);
    required.map(|parameter| format!("{}=1&", parameter["name"].as_str().expect("a name"))).collect()
}

/// Each byte is a slice of a read buffer of its own, as it is when hyper reads from a slow client.
async fn send_byte_by_byte(api: &Api, route: &Route, token: Option<&str>) -> Outcome {
    let bytes_read = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&bytes_read);
    let chunks = (0..BODY_BYTES).map(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        Ok::<_, Infallible>(Bytes::from(vec![b' '; 4096]).slice(..1))
    });
    let request = request(route.method.clone(), &route.url, Body::from_stream(stream::iter(chunks)));
    let request = with_headers(request, &[("content-type", route.media_type.unwrap_or("application/json"))]);
    let (response, peak_bytes) = with_peak_bytes(api.respond(with_token(request, token))).await;
    Outcome { status: response.status(), bytes_read: bytes_read.load(Ordering::Relaxed), peak_bytes }
}

/// Runs a future, and measures the most memory that it holds. The allocations of other tasks don't count.
async fn with_peak_bytes<T>(future: impl Future<Output = T>) -> (T, usize) {
    let mut future = pin!(future);
    let mut held = 0;
    let mut peak = 0;
    let output = poll_fn(|cx| {
        let mut poll = Poll::Pending;
        let memory = allocation_counter::measure(|| poll = future.as_mut().poll(cx));
        peak = memory.bytes_max.saturating_add_signed(held).max(peak);
        held += memory.bytes_current;
        poll
    })
    .await;
    (output, usize::try_from(peak).expect("it fits in memory"))
}
