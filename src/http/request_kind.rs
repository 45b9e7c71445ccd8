//! Classifies each request once, before it is routed. No other code decides from a URL whether a request is for a
//! stream.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Extensions, Method};
use jiff::SignedDuration;

use super::path::{self, HadUnescapedSlashes};
use super::query;
use crate::mercure;

/// The metric label for all paths without a route, so that clients can't increase the label's cardinality.
const NO_ROUTE: &str = "none";

/// Which kind of event stream a `GET` or `HEAD` request asks for, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// An ordinary stream of one topic or of many.
    Stream,
    /// A stream with `format=raw`, whose reader doesn't reconnect.
    RawStream,
    /// A long poll: `/sse?wait=DURATION`.
    Poll { wait: Duration },
    /// `/sse?check=buffering`, with which a client tests whether a proxy buffers its responses.
    BufferingCheck,
    /// A subscription to the Mercure hub.
    HubStream,
    /// Any other request, and all requests to the admin socket and to the port for monitors.
    #[default]
    Other,
}

impl RequestKind {
    /// The kind that [`Classifier::classify`] has stored in the request.
    pub(super) fn of(parts: &Parts) -> Self {
        Self::from_extensions(&parts.extensions)
    }

    pub(super) fn from_extensions(extensions: &Extensions) -> Self {
        extensions.get().copied().unwrap_or_default()
    }

    pub(super) fn is_stream(self) -> bool {
        self != Self::Other
    }

    /// Whether the client will read events. `HEAD` is authenticated like a stream, but gets only the headers.
    pub(super) fn opens_stream(self, method: &Method) -> bool {
        self.is_stream() && method == Method::GET
    }

    /// Determines the kind of stream from its query string. Invalid parameters are ignored here, since the handler
    /// validates them later.
    fn from_query(route: StreamRoute, query: &str) -> Self {
        if route == StreamRoute::Hub {
            return Self::HubStream;
        }
        if route == StreamRoute::MultiTopic && query == "check=buffering" {
            return Self::BufferingCheck;
        }

        let mut wait = None;
        for (name, value) in query::encoded_pairs(query) {
            match &*query::decode(name) {
                b"format" if *query::decode(value) == *b"raw" => return Self::RawStream,
                b"wait" if route == StreamRoute::MultiTopic => wait = parse_wait(&query::decode(value)),
                _ => {}
            }
        }
        wait.map_or(Self::Stream, |wait| Self::Poll { wait })
    }
}

/// The routes that serve streams. Each open stream stores its route for log messages, and this enum is smaller than the
/// path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamRoute {
    SingleTopic,
    MultiTopic,
    Hub,
}

impl StreamRoute {
    const ALL: [Self; 3] = [Self::SingleTopic, Self::MultiTopic, Self::Hub];

    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::SingleTopic => "/topics/{topic}/sse",
            Self::MultiTopic => "/sse",
            Self::Hub => mercure::PATH,
        }
    }
}

/// What a request asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    /// The path of the route, such as `/topics/{topic}`, or [`NO_ROUTE`].
    pub(super) route: &'static str,
    pub(super) kind: RequestKind,
}

/// Matches requests against the paths of a set of routes.
#[derive(Clone, Debug)]
pub(super) struct Classifier {
    routes: Arc<[&'static str]>,
}

impl Classifier {
    pub(super) fn new(routes: &[&'static str]) -> Self {
        Self { routes: routes.into() }
    }

    /// A classifier for a starting node, which only has to recognize streams.
    pub(super) fn for_streams() -> Self {
        Self::new(&StreamRoute::ALL.map(StreamRoute::path))
    }

    /// Finds the request's route and kind, and stores the kind in the request.
    pub(super) fn classify(&self, request: &mut Request) -> Target {
        let route = self.route(request.uri().path()).or_else(|| self.reencode_slashes(request)).unwrap_or(NO_ROUTE);

        let mut kind = RequestKind::Other;
        if matches!(*request.method(), Method::GET | Method::HEAD)
            && let Some(stream_route) = StreamRoute::ALL.into_iter().find(|stream| stream.path() == route)
        {
            kind = RequestKind::from_query(stream_route, request.uri().query().unwrap_or_default());
            request.extensions_mut().insert(kind);
        }
        Target { route, kind }
    }

    pub(super) fn route(&self, path: &str) -> Option<&'static str> {
        let route = *self.routes.iter().find(|route| matches_route(path, route))?;
        // `/console/` is the same page as `/console`.
        Some(route.strip_suffix('/').filter(|route| !route.is_empty()).unwrap_or(route))
    }

    /// Repairs a URL in which a proxy has decoded the slashes of a name, and returns its route.
    fn reencode_slashes(&self, request: &mut Request) -> Option<&'static str> {
        *request.uri_mut() = path::with_encoded_slashes(request.uri(), &self.routes)?;
        request.extensions_mut().insert(HadUnescapedSlashes);
        self.route(request.uri().path())
    }
}

fn matches_route(path: &str, route: &str) -> bool {
    let mut segments = path.split('/');
    let matches_segment = |part: &str| {
        segments.next().is_some_and(|segment| segment == part || part.starts_with('{') && !segment.is_empty())
    };
    route.split('/').all(matches_segment) && segments.next().is_none()
}

/// Parses the `wait` parameter of a poll. A bare number means seconds. Other values, such as `true`, are assumed to be
/// another tool's, and give `None`.
fn parse_wait(value: &[u8]) -> Option<Duration> {
    let text = std::str::from_utf8(value).ok()?;
    text.parse().map(Duration::from_secs).ok().or_else(|| text.parse::<SignedDuration>().ok()?.try_into().ok())
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;
    use crate::http::{hub, routes};

    #[test]
    fn starting_and_serving_nodes_agree_on_the_kind_of_a_request() {
        let paths: Vec<_> = routes::routes().into_iter().chain(hub::routes()).map(|(path, _)| path).collect();
        let poll = RequestKind::Poll { wait: Duration::from_secs(25) };
        let cases = [
            ("GET", "/sse?topic=a", RequestKind::Stream),
            ("HEAD", "/topics/a/sse", RequestKind::Stream),
            ("GET", "/topics/sse/sse", RequestKind::Stream),
            ("GET", "/topics/a/sse?wait=25s", RequestKind::Stream),
            ("GET", "/sse?topic=a&wait=true", RequestKind::Stream),
            ("GET", "/sse?topic=a&wait=-1s", RequestKind::Stream),
            ("GET", "/sse?topic=a&check=buffering", RequestKind::Stream),
            ("GET", "/sse?topic=a&wait=25s", poll),
            ("GET", "/sse?w%61it=2%35", poll),
            ("GET", "/topics/a/b/sse?format=r%61w", RequestKind::RawStream),
            ("GET", "/sse?check=buffering", RequestKind::BufferingCheck),
            ("GET", "/.well-known/mercure?format=raw", RequestKind::HubStream),
            ("POST", "/.well-known/mercure", RequestKind::Other),
            ("POST", "/sse", RequestKind::Other),
            ("GET", "/topics/sse?format=raw", RequestKind::Other),
            ("GET", "/topics//sse", RequestKind::Other),
            ("GET", "/users/a/sse", RequestKind::Other),
        ];

        for classifier in [Classifier::new(&paths), Classifier::for_streams()] {
            for (method, uri, kind) in cases {
                let mut request = Request::builder().method(method).uri(uri).body(Body::empty()).expect("a request");
                classifier.classify(&mut request);
                assert_eq!(RequestKind::from_extensions(request.extensions()), kind, "{method} {uri}");
            }
        }
    }
}
