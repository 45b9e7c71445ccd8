//! The listener, over real sockets.

use std::net::SocketAddr;

use axum::http::Version;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::interval;

use super::*;
use crate::http::{ClientPort, Limits, Proxies, StartupGate, serve};
use crate::tls::Acceptor;

/// A timeout before which nothing has to happen: a busy machine may pause for longer.
pub(super) const TINY_TIMEOUT: Duration = Duration::from_millis(300);

/// The API on a port of its own.
pub(super) struct Server {
    pub(super) address: SocketAddr,
    pub(super) api: Api,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Server {
    /// With the default limits, except for those that a test on a busy machine may be too slow for.
    pub(super) async fn start() -> Self {
        let patience = WAIT_TIMEOUT * 6;
        Self::with(Limits { write_stall_timeout: patience, drain_timeout: patience, ..Limits::default() }).await
    }

    pub(super) async fn with(limits: Limits) -> Self {
        Self::with_tls(limits, None).await
    }

    pub(super) async fn with_tls(limits: Limits, tls: Option<Acceptor>) -> Self {
        Self::with_stream_runtime(limits, tls, Handle::current()).await
    }

    pub(super) async fn with_stream_runtime(limits: Limits, tls: Option<Acceptor>, stream_runtime: Handle) -> Self {
        Self::serving(app(Options::default()).await, limits, tls, stream_runtime).await
    }

    pub(super) async fn serving(app: App, limits: Limits, tls: Option<Acceptor>, stream_runtime: Handle) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (metrics, stop) = (app.metrics.clone(), app.stop.clone());
        let (gate, api) = (StartupGate::new(&app.options, false), Api::new(app));
        gate.open(api.clone());
        let port = ClientPort { gate, metrics };
        let task = tokio::spawn(serve(Proxies::default(), listener, tls, port, limits, stop.clone(), stream_runtime));
        Self { address, api, stop, task }
    }

    pub(super) async fn connect(&self) -> Client {
        Client(TcpStream::connect(self.address).await.expect("a connection"))
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Stops the server, and waits for it.
    pub(super) async fn stop(self) {
        self.stop.cancel();
        timeout(WAIT_TIMEOUT, self.task).await.expect("the server stops in time").expect("no panic");
    }

    /// Waits until `/metrics` has this line.
    pub(super) async fn wait_for_metric(&self, metric: &str) {
        let reached = async {
            while !self.api.get("/metrics").await.text().lines().any(|line| line == metric) {
                tokio::task::yield_now().await;
            }
        };
        timeout(WAIT_TIMEOUT, reached).await.unwrap_or_else(|_| panic!("{metric} never appeared"));
    }
}

pub(super) async fn connect_http_2(socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> SendRequest<Body> {
    let (client, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await.expect("HTTP/2");
    tokio::spawn(connection);
    client
}

pub(super) async fn get_over_http_2(client: &mut SendRequest<Body>, url: &str) -> Response {
    let request = Request::get(url).body(Body::empty()).expect("a request");
    client.send_request(request).await.expect("a response").map(Body::new)
}

/// A client that sends and receives bytes.
pub(super) struct Client<S = TcpStream>(pub(super) S);

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub(super) async fn write(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.expect("written");
    }

    pub(super) async fn send_get(&mut self, path: &str) {
        self.write(&format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")).await;
    }

    pub(super) async fn check_alive(&mut self) {
        self.send_get("/livez").await;
        self.read_until("alive").await;
    }

    /// Opens an SSE stream, and reads it until it is live.
    pub(super) async fn subscribe(&mut self, path: &str) {
        self.send_get(path).await;
        self.read_until("event: repl.ready").await;
    }

    pub(super) async fn read_until(&mut self, wanted: &str) -> String {
        let (mut found, mut seen) = (Vec::new(), 0);
        while !found[seen..].windows(wanted.len()).any(|window| window == wanted.as_bytes()) {
            seen = found.len().saturating_sub(wanted.len());
            let read =
                timeout(WAIT_TIMEOUT, self.0.read_buf(&mut found)).await.expect("bytes in time").expect("no error");
            assert_ne!(read, 0, "closed before {wanted:?}");
        }
        String::from_utf8(found).expect("UTF-8")
    }

    /// Reads until the server closes the connection.
    pub(super) async fn read_until_closed(&mut self) -> String {
        let mut found = Vec::new();
        let read = async {
            // A reset counts, too: the server needn't read what it refuses.
            while self.0.read_buf(&mut found).await.is_ok_and(|read| read > 0) {}
        };
        timeout(WAIT_TIMEOUT, read).await.expect("closed in time");
        String::from_utf8_lossy(&found).into_owned()
    }
}

#[tokio::test]
async fn one_port_speaks_http_1_and_cleartext_http_2() {
    let server = Server::start().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let url = server.url("/topics/t/sse?format=value");
    let http_1 = Response::from(reqwest::get(&url).await.expect("a response"));
    let http_2 = get_over_http_2(&mut connect_http_2(server.connect().await.0).await, &url).await;
    for (response, version) in [(http_1.map(Body::new), Version::HTTP_11), (http_2, Version::HTTP_2)] {
        assert_eq!((response.status(), response.version()), (StatusCode::OK, version));
        read_until(&mut response.into_body(), "event: repl.ready").await;
    }
    server.stop().await;
}

#[tokio::test]
async fn a_stream_sends_its_headers_and_first_bytes_before_any_event() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    client.send_get("/sse?topic=t").await;
    let head = client.read_until("retry: ").await;
    let (head, body) = head.split_once("\r\n\r\n").expect("a head");
    let is_time = |line: &str| line.starts_with("date: ") || line.starts_with("repl-time: ");
    let mut lines: Vec<_> = head.lines().filter(|line| !is_time(line)).collect();
    lines.sort_unstable();
    let expected = [
        "HTTP/1.1 200 OK",
        "access-control-expose-headers: date,location,retry-after,www-authenticate,repl-time",
        "cache-control: no-store, no-transform",
        "connection: close",
        "content-type: text/event-stream; charset=utf-8",
        "transfer-encoding: chunked",
        "vary: origin",
        "x-accel-buffering: no",
    ];
    assert_eq!(lines, expected);
    assert!(body.lines().nth(1).is_some_and(|line| line.starts_with(':')), "{body:?}");
    server.stop().await;
}

#[tokio::test]
async fn a_stream_can_follow_other_requests_on_its_connection() {
    let server = Server::start().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut client = server.connect().await;
    client.check_alive().await;
    // Pipelined: the first response is written before the stream.
    client.send_get("/topics/t").await;
    client.send_get("/topics/t/sse").await;
    let text = client.read_until("event: repl.ready").await;
    let (first, stream) = text.split_once("}\nHTTP/1.1 200 OK\r\n").expect("two responses");
    assert!(first.contains("application/json") && stream.contains("text/event-stream"), "{text}");
    server.api.post("/topics/t", r#"{"value":"published"}"#).await;
    client.read_until("published").await;
    server.stop().await;
}

#[tokio::test]
async fn a_stream_ends_when_its_client_disconnects_even_if_nothing_is_sent() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    client.subscribe("/sse?topic=t").await;
    server.wait_for_metric("repl_http_streams 1").await;
    drop(client);
    server.wait_for_metric("repl_http_streams 0").await;
    server.wait_for_metric("repl_http_connections 0").await;
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="client"} 1"#).await;
    server.stop().await;
}

/// Requests for each kind of stream that hyper writes, of the topic `t`.
pub(super) const STREAMS_THROUGH_HYPER: [&str; 5] = [
    "GET /sse?topic=t HTTP/1.0\r\n\r\n",
    "GET /sse?topic=t&compress=gzip HTTP/1.0\r\nAccept-Encoding: gzip\r\n\r\n",
    "GET /sse?topic=t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx",
    "GET /topics/t/sse?format=raw HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "GET /console/feed HTTP/1.1\r\nHost: localhost\r\n\r\n",
];

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Closes only its side of a stream, so that no failed write can tell the server.
    pub(super) async fn check_leaving_is_noticed(mut self, request: &str) {
        self.write(request).await;
        let mut status = [0; 12];
        self.0.read_exact(&mut status).await.expect("a response");
        assert!(status.ends_with(b" 200"), "{request}");
        self.0.shutdown().await.expect("shut down");
        self.read_until_closed().await;
    }
}

#[tokio::test]
async fn every_kind_of_stream_ends_when_its_client_closes_without_waiting_for_a_failed_write() {
    let server = Server::start().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    for request in STREAMS_THROUGH_HYPER {
        server.connect().await.check_leaving_is_noticed(request).await;
    }
    server.wait_for_metric("repl_http_streams 0").await;
    server.stop().await;
}

#[tokio::test]
async fn a_request_that_is_sent_during_a_raw_stream_is_answered_after_it() {
    let server = Server::start().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut client = server.connect().await;
    client.send_get("/topics/t/sse?format=raw").await;
    client.read_until("\r\n\r\n").await;
    client.send_get("/livez").await;
    server.api.post("/topics/t", r#"{"value":"last","end":true}"#).await;
    assert!(client.read_until("alive").await.contains("data: last"));
    server.stop().await;
}

#[tokio::test]
async fn what_a_client_sends_during_a_stream_is_ignored_up_to_a_limit() {
    let server = Server::start().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut client = server.connect().await;
    let request = "GET /topics/t/sse HTTP/1.1\r\nHost: localhost\r\n\r\n";
    client.write(&request.repeat(2)).await;
    client.read_until("event: repl.ready").await;
    client.write(request).await;
    server.api.post("/topics/t", r#"{"value":"published"}"#).await;
    let text = client.read_until("published").await;
    assert!(!text.contains("HTTP/1.1"), "{text}");
    server.wait_for_metric("repl_http_streams 1").await;

    // The server may have closed before all of it is sent.
    let _ = client.0.write_all(&[b'x'; 32 * 1024]).await;
    client.read_until_closed().await;
    server.wait_for_metric("repl_http_streams 0").await;
    server.stop().await;
}

#[tokio::test]
async fn over_http_1_0_a_stream_has_no_chunks() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    client.write("GET /sse?topic=t HTTP/1.0\r\nHost: localhost\r\n\r\n").await;
    let text = client.read_until("event: repl.ready").await;
    assert!(!text.contains("chunked") && text.contains("\r\n\r\n:\nretry: "), "{text}");
    server.stop().await;
}

#[tokio::test]
async fn request_headers_that_take_too_long_close_the_connection_even_if_bytes_keep_coming() {
    let server = Server::with(Limits { head_timeout: TINY_TIMEOUT, ..Limits::default() }).await;
    let mut silent = server.connect().await;
    let mut partial = server.connect().await;
    partial.write("GET /livez HTTP/1.1\r\nHost: local").await;
    let mut trickling = server.connect().await;
    let trickle = async {
        trickling.write("GET /livez HTTP/1.1\r\nX: ").await;
        // Slow enough to stay below the size limit, fast enough to look alive.
        let mut pace = interval(TINY_TIMEOUT / 20);
        while trickling.0.write_all(b"x").await.is_ok() {
            pace.tick().await;
        }
    };
    let (silent, partial, trickled) =
        tokio::join!(silent.read_until_closed(), partial.read_until_closed(), timeout(WAIT_TIMEOUT, trickle));
    trickled.expect("closed in time");
    assert_eq!((silent.as_str(), partial.as_str()), ("", ""));
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="idle"} 3"#).await;
    server.stop().await;
}

#[tokio::test]
async fn a_connection_is_kept_between_requests_until_the_idle_timeout() {
    let server = Server::with(Limits { idle_timeout: SHORT_TIMEOUT, ..Limits::default() }).await;
    let mut client = server.connect().await;
    for _ in 0..2 {
        client.check_alive().await;
    }
    client.read_until_closed().await;
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="idle"} 1"#).await;
    server.stop().await;
}

#[tokio::test]
async fn an_http_2_connection_is_closed_after_the_idle_timeout() {
    let server = Server::with(Limits { idle_timeout: SHORT_TIMEOUT, ..Limits::default() }).await;
    let mut client = connect_http_2(server.connect().await.0).await;
    get_over_http_2(&mut client, &server.url("/livez")).await;
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="idle"} 1"#).await;
    server.stop().await;
}

#[tokio::test]
async fn the_idle_timeout_does_not_close_an_open_stream() {
    let server =
        Server::with(Limits { idle_timeout: SHORT_TIMEOUT, head_timeout: SHORT_TIMEOUT, ..Limits::default() }).await;
    let mut stream = server.connect().await;
    stream.subscribe("/sse?topic=t").await;
    // Once a connection without a request is closed, the stream would have timed out, too.
    let mut idle = server.connect().await;
    idle.read_until_closed().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    server.api.post("/topics/t", r#"{"value":"still here"}"#).await;
    stream.read_until("still here").await;
    server.stop().await;
}

#[tokio::test]
async fn a_request_head_over_64_kib_or_100_headers_is_refused_with_advice() {
    let server = Server::start().await;
    let topics = |count: usize| "&topic=room:5e94c686-2c0b-4f9b-958c-92ccc3bbb4eb".repeat(count);
    let head = |query: &str, headers: &str| format!("GET /sse?{query} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
    let large = |bytes: usize| format!("X: {}\r\n", "x".repeat(bytes));
    let mut stream = server.connect().await;
    stream.write(&head(&topics(250), &(large(50_000) + &large(1).repeat(98)))).await;
    stream.read_until("event: repl.ready").await;

    // Also after other requests on the same connection.
    for is_first in [true, false] {
        for (head, status, advice) in [
            (head(&topics(2_000), ""), "414 ", "a pattern"),
            (head("topic=t", &large(100_000)), "431 ", "cookies"),
            (head(&topics(1_000), &large(1).repeat(100)), "431 ", "100 headers"),
        ] {
            let mut client = server.connect().await;
            if !is_first {
                client.check_alive().await;
            }
            client.write(&head).await;
            let response = client.read_until_closed().await;
            let response = response.rsplit_once("HTTP/1.1 ").map(|(_, response)| response).expect("a response");
            assert!(response.starts_with(status) && response.contains(advice), "{response}");
        }
    }
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="head"} 6"#).await;
    server.stop().await;
}

#[tokio::test]
async fn an_http_2_connection_can_have_256_concurrent_requests() {
    let server = Server::start().await;
    let Client(mut socket) = server.connect().await;
    // The preface, and empty settings (RFC 9113, sections 3.4 and 6.5).
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    socket.write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings].concat()).await.expect("sent");
    let mut head = [0; 9];
    socket.read_exact(&mut head).await.expect("a frame");
    let [_, high, low, kind, ..] = head;
    assert_eq!(kind, 4, "the server's settings come first");
    let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
    socket.read_exact(&mut payload).await.expect("the settings");
    let (settings, _) = payload.as_chunks::<6>();
    // SETTINGS_MAX_CONCURRENT_STREAMS
    assert!(settings.contains(&[0, 3, 0, 0, 1, 0]), "{settings:?}");
    drop(socket);
    server.stop().await;
}

#[tokio::test]
async fn a_body_whose_announced_length_is_too_large_is_refused_before_it_is_read() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    client
        .write(
            "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
             Content-Length: 65537\r\nExpect: 100-continue\r\n\r\n",
        )
        .await;
    let response = client.read_until("too-large").await;
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    server.stop().await;
}

#[tokio::test]
async fn a_health_check_without_a_host_is_answered() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    client.write("GET /readyz HTTP/1.0\r\n\r\n").await;
    let response = client.read_until_closed().await;
    assert!(response.starts_with("HTTP/1.0 200 OK"), "{response}");
    server.stop().await;
}

#[tokio::test]
async fn a_client_that_closes_its_side_still_gets_the_response() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    let body = r#"{"name":"t"}"#;
    let head =
        "POST /topics HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 12\r\n\r\n";
    client.write(&format!("{head}{body}")).await;
    client.0.shutdown().await.expect("shut down");
    let response = client.read_until_closed().await;
    assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
    server.wait_for_metric("repl_http_connections 0").await;
    server.stop().await;
}

/// Publishes 24 MB to the topic `t`, which is more than both kernels buffer for a connection, and then "the end".
pub(super) async fn publish_too_much(server: &Server) {
    let batch = format!("{{\"value\":\"{}\"}}\n", "x".repeat(60_000)).repeat(4);
    for _ in 0..100 {
        server.api.post_lines("/topics/t", batch.clone()).await;
    }
    server.api.post("/topics/t", r#"{"value":"the end"}"#).await;
}

#[tokio::test]
async fn only_the_connection_of_a_client_that_does_not_read_is_closed() {
    let server = Server::with(Limits { write_stall_timeout: SHORT_TIMEOUT, ..Limits::default() }).await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut clients = [server.connect().await, server.connect().await];
    for client in &mut clients {
        client.subscribe("/topics/t/sse").await;
    }
    let [stalled, mut reading] = clients;
    tokio::join!(publish_too_much(&server), reading.read_until("the end"));
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="stalled"} 1"#).await;
    drop(stalled);
    server.stop().await;
}

#[cfg(all(target_os = "linux", not(feature = "fallbacks")))]
#[tokio::test]
#[ignore = "needs root, for a socket filter"]
async fn the_stream_of_a_client_that_has_lost_its_network_ends_as_stalled() {
    let server = Server::with(Limits { write_stall_timeout: TINY_TIMEOUT, ..Limits::default() }).await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    for version in ["1.0", "1.1"] {
        let mut client = server.connect().await;
        client.write(&format!("GET /sse?topic=t&as={version} HTTP/{version}\r\nHost: localhost\r\n\r\n")).await;
        client.read_until("event: repl.ready").await;
        let drop_all = socket2::SockFilter::new(0x06, 0, 0, 0);
        socket2::SockRef::from(&client.0).attach_filter(&[drop_all]).expect("a filter");
        server.api.post("/topics/t", r#"{"value":1}"#).await;
        server.wait_for_metric("repl_http_streams 0").await;
        let report = server.api.get(&format!("/users/{version}?topic=t")).await;
        assert_eq!(report.at("/verdict/cause"), "stalled", "{}", report.text());
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_is_listed_as_slow_until_it_does() {
    let server = Server::start().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let [mut stalled, mut reading] = [server.connect().await, server.connect().await];
    for client in [&mut stalled, &mut reading] {
        client.subscribe("/topics/t/sse").await;
    }
    // Waits until exactly these are listed as slow, and returns them.
    let await_slow = async |addresses: &[String]| {
        let listed = async {
            loop {
                let page = server.api.get("/streams?slow=true").await.at("/streams");
                let slow = page.as_array().expect("streams");
                if slow.iter().map(|stream| &stream["address"]).eq(addresses) {
                    return slow.clone();
                }
                tokio::task::yield_now().await;
            }
        };
        timeout(WAIT_TIMEOUT, listed)
            .await
            .unwrap_or_else(|_| panic!("the list of slow streams never equalled {addresses:?}"))
    };
    tokio::join!(publish_too_much(&server), reading.read_until("the end"));
    let address = stalled.0.local_addr().expect("an address").to_string();
    let slow = await_slow(&[address]).await;
    assert!(slow[0]["blockedMs"].as_u64() >= Some(1_000) && slow[0]["behind"].as_u64() > Some(0), "{slow:?}");

    stalled.read_until("the end").await;
    await_slow(&[]).await;
    server.stop().await;
}

#[tokio::test]
async fn a_stop_ends_streams_cleanly_and_closes_idle_connections() {
    let server = Server::with(Limits { drain_timeout: WAIT_TIMEOUT * 6, ..Limits::default() }).await;
    let mut stream = server.connect().await;
    stream.subscribe("/sse?topic=t").await;
    let mut idle = server.connect().await;
    idle.check_alive().await;
    let address = server.address;
    server.stop().await;
    assert!(stream.read_until_closed().await.ends_with("0\r\n\r\n"), "the last chunk");
    assert_eq!(idle.read_until_closed().await, "");
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn a_request_that_arrives_during_shutdown_is_answered_and_its_connection_is_closed() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    client.check_alive().await;
    server.stop.cancel();
    client.send_get("/livez").await;
    let response = client.read_until_closed().await;
    assert!(response.starts_with("HTTP/1.1 200 ") && response.contains("connection: close"), "{response}");
}

#[tokio::test]
async fn a_stop_waits_for_requests_in_flight_up_to_the_drain_timeout() {
    const HEAD: &str = "POST /topics HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
                        Content-Length: 12\r\n\r\n{\"name\"";
    let server = Server::start().await;
    let mut client = server.connect().await;
    client.write(HEAD).await;
    server.wait_for_metric("repl_http_requests_in_flight 2").await;
    server.stop.cancel();
    client.write(":\"t\"}").await;
    assert!(client.read_until_closed().await.starts_with("HTTP/1.1 201 "));
    server.stop().await;

    let server = Server::with(Limits { drain_timeout: TINY_TIMEOUT, ..Limits::default() }).await;
    let mut client = server.connect().await;
    client.write(HEAD).await;
    server.wait_for_metric("repl_http_requests_in_flight 2").await;
    server.stop().await;
    assert_eq!(client.read_until_closed().await, "");
}

#[tokio::test]
async fn a_client_that_first_sends_all_of_a_large_body_can_read_the_refusal() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    let body = "x".repeat(8_000_000);
    let head = "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: ";
    client.write(&format!("{head}{}\r\n\r\n{body}", body.len())).await;
    let response = client.read_until_closed().await;
    assert!(response.starts_with("HTTP/1.1 413 ") && response.contains("too-large"), "{response}");
    server.stop().await;
}

#[tokio::test]
async fn a_client_whose_body_is_not_read_is_told_that_the_connection_closes() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    let head = "POST /topics HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: ";
    client.write(&format!("{head}10000000\r\n\r\n")).await;
    let refused = client.read_until("\r\n\r\n").await;
    assert!(refused.starts_with("HTTP/1.1 413") && refused.contains("connection: close"), "{refused}");

    let mut client = server.connect().await;
    client.write(&format!("{head}2\r\n\r\n{{}}")).await;
    let refused = client.read_until("\r\n\r\n").await;
    assert!(refused.starts_with("HTTP/1.1 400") && !refused.contains("connection: close"), "{refused}");
    server.stop().await;
}
