//! HTTP/2 over real sockets, with a client that controls its windows.

use std::future::poll_fn;

use axum::http::header::DATE;
use futures_util::future::join_all;
use h2::client::{Builder, SendRequest};
use h2::{Reason, RecvStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::AbortHandle;
use tokio::time::{pause, resume};

use super::sockets::{self, Server, TINY_TIMEOUT, publish_too_much};
use super::*;
use crate::broker::SUBSCRIBERS_MIN;
use crate::http::Limits;

/// The window of a stream. That of the connection is larger, so that one stream can't use it up.
const WINDOW_BYTES: u32 = 5_000;

/// With the task of its connection.
struct Client(SendRequest<Bytes>, AbortHandle);

/// The body of a response.
struct Reader(RecvStream);

impl Client {
    async fn connect(server: &Server) -> Self {
        let mut builder = Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(100 * WINDOW_BYTES);
        let (client, connection) = builder.handshake(server.connect().await.0).await.expect("HTTP/2");
        Self(client, tokio::spawn(connection).abort_handle())
    }

    async fn send(&mut self, method: Method, path: &str, body: String) -> Response<Reader> {
        let request = Request::builder().method(method).uri(format!("http://localhost{path}"));
        let request = request.header("content-type", "application/x-ndjson").header("content-length", body.len());
        poll_fn(|cx| self.0.poll_ready(cx)).await.expect("an open connection");
        let (response, mut stream) = self.0.send_request(request.body(()).expect("a request"), false).expect("sent");
        stream.send_data(body.into(), true).expect("queued");
        timeout(WAIT_TIMEOUT, response).await.expect("in time").expect("a response").map(Reader)
    }

    async fn subscribe(&mut self) -> Reader {
        let mut stream = self.send(Method::GET, "/topics/t/sse?format=value", String::new()).await.into_body();
        stream.read_until("event: repl.ready").await;
        stream
    }
}

impl Reader {
    async fn next(&mut self) -> Option<Result<String, h2::Error>> {
        let bytes = timeout(WAIT_TIMEOUT, self.0.data()).await.expect("bytes in time")?;
        Some(bytes.map(|bytes| {
            let _ = self.0.flow_control().release_capacity(bytes.len());
            String::from_utf8(bytes.to_vec()).expect("ASCII")
        }))
    }

    async fn read_until(&mut self, wanted: &str) {
        let mut text = String::new();
        while !text.contains(wanted) {
            text = text.split_off(text.len().saturating_sub(wanted.len()));
            text += &self.next().await.expect("no end").expect("no error");
        }
    }

    async fn read_to_end(mut self) -> Result<String, h2::Error> {
        let mut text = String::new();
        while let Some(next) = self.next().await {
            text += &next?;
        }
        Ok(text)
    }
}

async fn start(limits: Limits) -> (Server, Client) {
    let server = Server::with(limits).await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let client = Client::connect(&server).await;
    (server, client)
}

#[tokio::test]
async fn bodies_larger_than_the_windows_pass_in_both_directions() {
    let (server, mut client) = start(Limits::default()).await;
    let batch = format!("{{\"value\":\"{}\"}}\n", "x".repeat(50_000)).repeat(30);
    assert_eq!(client.send(Method::POST, "/topics/t", batch).await.status(), StatusCode::CREATED);
    let expected = server.api.get("/topics/t/messages").await;
    for (method, text) in [(Method::GET, expected.text()), (Method::HEAD, "")] {
        let (head, body) = client.send(method, "/topics/t/messages", String::new()).await.into_parts();
        assert_eq!(head.headers["content-length"], expected.body.len().to_string());
        httpdate::parse_http_date(head.headers["date"].to_str().expect("ASCII")).expect("a date");
        assert!(body.read_to_end().await.expect("a body") == text);
    }
}

#[tokio::test]
async fn a_request_may_have_a_hundred_headers_and_any_number_of_cookies() {
    let (_server, Client(mut client, _)) = start(Limits::default()).await;
    for (name, count, status) in [("x", 100, 200), ("x", 101, 431), ("cookie", 1_000, 200)] {
        let request =
            (0..count).fold(Request::get("http://localhost/topics"), |request, _| request.header(name, "a=b"));
        poll_fn(|cx| client.poll_ready(cx)).await.expect("an open connection");
        let (response, _) = client.send_request(request.body(()).expect("a request"), true).expect("sent");
        assert_eq!(response.await.expect("a response").status().as_u16(), status, "{count} of {name}");
    }
}

#[tokio::test]
async fn a_client_that_first_sends_all_of_a_large_body_can_read_the_refusal() {
    let (_server, Client(mut client, _)) = start(Limits::default()).await;
    let request = Request::post("http://localhost/topics/t").header("content-type", "application/json");
    let (response, mut body) = client.send_request(request.body(()).expect("a request"), false).expect("sent");
    let mut left = 5_000_000;
    while left > 0 {
        body.reserve_capacity(left);
        let bytes = poll_fn(|cx| body.poll_capacity(cx)).await.expect("not reset").expect("no error").min(left);
        left -= bytes;
        body.send_data(vec![b'x'; bytes].into(), left == 0).expect("queued");
    }
    assert_eq!(response.await.expect("a response").status(), StatusCode::PAYLOAD_TOO_LARGE);
}

const REFUSALS: &str = "repl_http_refusals_total{setting=\"memory-without-permission\"}";

/// Sends requests at once on a connection that has no room for the body of a response. Returns the responses' heads.
pub(super) async fn leave_unread(
    server: &Server,
    path: &str,
    count: usize,
) -> Vec<Result<Response<RecvStream>, h2::Error>> {
    let handshake = Builder::new().initial_window_size(0).handshake::<_, Bytes>(server.connect().await.0);
    let (mut client, connection) = handshake.await.expect("HTTP/2");
    tokio::spawn(connection);

    let mut responses = Vec::new();
    for _ in 0..count {
        poll_fn(|cx| client.poll_ready(cx)).await.expect("an open connection");
        let request = Request::get(format!("http://localhost{path}")).body(()).expect("a request");
        responses.push(client.send_request(request, true).expect("sent").0);
    }
    join_all(responses).await
}

#[tokio::test]
async fn unread_responses_beyond_the_pool_are_refused_and_other_clients_are_served() {
    let (server, mut connected) = start(Limits { pool_bytes: 1 << 20, ..Limits::default() }).await;
    let mut stream = connected.subscribe().await;

    let (held, refused): (Vec<_>, Vec<_>) =
        leave_unread(&server, "/topics/missing", 256).await.into_iter().partition(Result::is_ok);
    assert!((65..95).contains(&held.len()), "{}", held.len());
    assert!(refused.iter().all(|one| one.as_ref().is_err_and(|error| error.reason() == Some(Reason::REFUSED_STREAM))));
    server.wait_for_metric(&format!("{REFUSALS} {}", refused.len())).await;

    // A new connection has its allowance, and permitted requests don't keep it.
    let served = leave_unread(&server, "/sse?check=buffering", 50).await.into_iter().filter(Result::is_ok).count();
    assert!((8..13).contains(&served), "{served}");
    let mut new = Client::connect(&server).await;
    let mut streams = Vec::new();
    for _ in 0..50 {
        streams.push(new.subscribe().await);
    }
    assert_eq!(new.send(Method::POST, "/topics/t", r#"{"value":7}"#.to_owned()).await.status(), StatusCode::CREATED);
    stream.read_until("data: 7").await;
}

/// A connection may hold four such pages, and the node sixteen.
async fn start_with_large_pages() -> (Server, Client) {
    let limits =
        Limits { unread_bytes_max: 16 * 128 * 1024, write_stall_timeout: WAIT_TIMEOUT * 6, ..Limits::default() };
    let (server, client) = start(limits).await;
    publish_large_messages(&server, 2).await;
    (server, client)
}

async fn publish_large_messages(server: &Server, count: usize) {
    for _ in 0..count {
        let response = server.api.post("/topics/t", format!(r#"{{"value":"{}"}}"#, "x".repeat(50_000))).await;
        assert_eq!(response.status, StatusCode::CREATED);
    }
}

async fn read_page(mut client: SendRequest<Bytes>) -> Result<String, h2::Error> {
    poll_fn(|cx| client.poll_ready(cx)).await?;
    let request = Request::get("http://localhost/topics/t/messages").body(()).expect("a request");
    Reader(client.send_request(request, true)?.0.await?.into_body()).read_to_end().await
}

#[tokio::test]
async fn a_connection_that_reads_gets_more_pages_at_once_than_it_may_hold() {
    let (_server, Client(client, _)) = start_with_large_pages().await;
    for page in join_all((0..20).map(|_| read_page(client.clone()))).await {
        assert!(page.expect("not cut").len() > 100_000);
    }
}

#[tokio::test]
async fn unread_pages_are_cut_for_other_requests_of_their_connection() {
    let (_server, mut proxy) = start_with_large_pages().await;
    let mut unread = Vec::new();
    for _ in 0..6 {
        unread.push(proxy.send(Method::GET, "/topics/t/messages", String::new()).await.into_body());
    }

    assert_eq!(proxy.send(Method::POST, "/topics/t", r#"{"value":7}"#.to_owned()).await.status(), StatusCode::CREATED);
    assert!(read_page(proxy.0.clone()).await.expect("not cut").len() > 100_000);
    let oldest = unread.remove(0).read_to_end().await;
    assert_eq!(oldest.map_err(|error| error.reason()), Err(Some(Reason::CANCEL)));
}

#[tokio::test]
async fn unread_pages_over_http1_are_cut_for_a_client_that_reads() {
    let (server, mut reader) = start_with_large_pages().await;
    publish_large_messages(&server, 40).await;

    let mut unread = server.connect().await.0;
    unread.write_all(b"GET /topics/t/messages HTTP/1.1\r\nHost: localhost\r\n\r\n").await.expect("sent");
    unread.read_exact(&mut [0; 1]).await.expect("a response");

    let page = reader.send(Method::GET, "/topics/t/messages?limit=2", String::new()).await.into_body();
    assert!(page.read_to_end().await.expect("not cut").len() > 100_000);

    let mut rest = Vec::new();
    timeout(WAIT_TIMEOUT, unread.read_to_end(&mut rest)).await.expect("the connection ends").expect("no error");
    assert!(rest.len() < 2_000_000, "{}", rest.len());
}

#[tokio::test]
async fn without_a_flood_a_new_connection_may_send_its_most_requests_at_once_with_large_cookies() {
    let (_server, Client(client, _)) = start(Limits::default()).await;
    let publish = async |number| {
        let mut client = client.clone().ready().await.expect("an open connection");
        let request = Request::post("http://localhost/topics/t").header("content-type", "application/json");
        let request = request.header("cookie", format!("c={number:x>16000}")).body(()).expect("a request");
        let (response, mut body) = client.send_request(request, false).expect("sent");
        body.send_data(Bytes::from_static(br#"{"value":1}"#), true).expect("queued");
        response.await.expect("a response").status()
    };
    assert_eq!(join_all((0..256).map(publish)).await, [StatusCode::CREATED; 256]);
}

#[tokio::test]
async fn trailers_are_ignored_and_a_body_that_is_reset_is_not_published() {
    let (server, Client(client, _)) = start(Limits::default()).await;
    let begin = async |value: u32| {
        let mut client = client.clone().ready().await.expect("an open connection");
        let request = Request::post("http://localhost/topics/t").header("content-type", "application/x-ndjson");
        let (response, mut body) = client.send_request(request.body(()).expect("a request"), false).expect("sent");
        body.send_data(format!("{{\"value\":{value}}}\n").into(), false).expect("queued");
        (response, body)
    };

    let (_, mut cancelled) = begin(1).await;
    server.wait_for_metric("repl_http_requests_in_flight 2").await;
    cancelled.send_reset(Reason::NO_ERROR);
    server.wait_for_metric("repl_http_requests_in_flight 1").await;

    let (response, mut body) = begin(2).await;
    body.send_trailers(HeaderMap::from_iter([(DATE, "today".parse().expect("ASCII"))])).expect("queued");
    assert_eq!(response.await.expect("a response").status(), StatusCode::CREATED);
    assert_eq!(server.api.get("/topics/t").await.json()["nextSeq"], 2);
}

#[tokio::test]
async fn only_a_connection_without_a_permitted_request_is_closed_gracefully_after_much_input() {
    for (path, expected) in [("/livez", Some(Reason::NO_ERROR)), ("/topics/t", None)] {
        let (_server, Client(mut client, _)) = start(Limits::default()).await;
        let request = Request::get(format!("http://localhost{path}")).header("x", "x".repeat(20_000));
        let request = request.body(()).expect("a request");
        let send_all = async {
            for _ in 0..100 {
                poll_fn(|cx| client.poll_ready(cx)).await?;
                let response = client.send_request(request.clone(), true)?.0.await?;
                Reader(response.into_body()).read_to_end().await?;
            }
            Ok(())
        };
        assert_eq!(send_all.await.err().and_then(|error: h2::Error| error.reason()), expected, "{path}");
    }
}

#[tokio::test]
async fn with_a_full_pool_a_new_connection_gets_a_result_or_a_safe_refusal_for_each_publish() {
    let (server, Client(client, _)) = start(Limits { pool_bytes: 0, ..Limits::default() }).await;
    let publish = async |number| {
        let mut client = client.clone().ready().await?;
        let request = Request::post("http://localhost/topics/t").header("content-type", "application/json");
        let request = request.header("cookie", format!("c={number:x>8000}")).body(()).expect("a request");
        let (response, mut body) = client.send_request(request, false)?;
        body.send_data(format!(r#"{{"value":"{number:x>8000}"}}"#).into(), true)?;
        response.await.map(|response| response.status())
    };

    let mut stored = 0;
    for result in join_all((0..100).map(publish)).await {
        match result {
            Ok(StatusCode::CREATED) => stored += 1,
            other => assert_eq!(other.map_err(|error| error.reason()), Err(Some(Reason::REFUSED_STREAM))),
        }
    }
    assert!(stored > 0);
    assert_eq!(server.api.get("/topics/t").await.json()["nextSeq"], stored + 1);
}

#[tokio::test]
async fn with_a_full_pool_a_connection_that_keeps_sending_large_heads_without_permission_is_closed() {
    let server =
        Server::with(Limits { pool_bytes: 0, write_stall_timeout: WAIT_TIMEOUT * 6, ..Limits::default() }).await;
    let path = format!("/livez?{}", "x".repeat(30_000));
    let responses = timeout(WAIT_TIMEOUT, leave_unread(&server, &path, 20)).await.expect("an outcome for each");
    assert!(responses.last().expect("requests").as_ref().is_err_and(h2::Error::is_go_away));
    server.wait_for_metric("repl_http_connections 0").await;
}

/// With a connection each, and all on one: the broker writes for the former, and only queues for the latter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_and_paused_streams_of_a_popular_topic_get_every_message_exactly_once() {
    let (server, mut shared) = start(Limits { write_stall_timeout: WAIT_TIMEOUT * 6, ..Limits::default() }).await;
    let mut streams = Vec::new();
    for _ in 0..SUBSCRIBERS_MIN {
        streams.extend([shared.subscribe().await, Client::connect(&server).await.subscribe().await]);
    }
    // Half of them read at once, the others only when their windows have long been full.
    let paused = streams.split_off(SUBSCRIBERS_MIN);
    let reading: Vec<_> = streams.into_iter().map(|stream| tokio::spawn(stream.read_to_end())).collect();
    let published: Vec<_> = (0..100).map(|number| format!("\"{number:x>width$}\"", width = number * 30)).collect();
    for (number, value) in published.iter().enumerate() {
        server.api.post("/topics/t", format!(r#"{{"value":{value},"end":{}}}"#, number == 99)).await;
    }
    for stream in reading.into_iter().chain(paused.into_iter().map(|stream| tokio::spawn(stream.read_to_end()))) {
        let text = stream.await.expect("no panic").expect("a clean end");
        assert!(
            text.lines()
                .filter_map(|line| line.strip_prefix("data: "))
                .filter(|data| data.starts_with('"'))
                .eq(&published)
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_stream_that_is_not_read_is_reset_and_its_connection_goes_on() {
    let (server, mut client) = start(Limits { write_stall_timeout: SHORT_TIMEOUT, ..Limits::default() }).await;
    let (stalled, mut reading) = (client.subscribe().await, client.subscribe().await);
    tokio::join!(publish_too_much(&server), reading.read_until("the end"));
    server.wait_for_metric("repl_http_streams 1").await;
    assert_eq!(stalled.read_to_end().await.expect_err("cut").reason(), Some(Reason::CANCEL));
    server.api.post("/topics/t", r#"{"value":"still here"}"#).await;
    reading.read_until("still here").await;
}

#[tokio::test]
async fn a_stream_ends_when_its_client_resets_it_or_disconnects() {
    let (server, mut client) = start(Limits::default()).await;
    let (first, second) = (client.subscribe().await, client.subscribe().await);
    server.wait_for_metric("repl_http_streams 2").await;
    drop(first);
    server.wait_for_metric("repl_http_streams 1").await;
    drop((second, client));
    server.wait_for_metric("repl_http_streams 0").await;
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="client"} 1"#).await;
}

#[tokio::test]
async fn a_stop_ends_streams_cleanly_without_waiting_for_the_drain_timeout() {
    let (server, mut client) = start(Limits { drain_timeout: WAIT_TIMEOUT * 6, ..Limits::default() }).await;
    let stream = client.subscribe().await;
    server.stop().await;
    stream.read_to_end().await.expect("a clean end");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_response_blocked_by_flow_control_ends_when_its_client_disconnects() {
    // Nothing but the client's leaving can end it in time.
    let (server, mut client) = start(Limits { write_stall_timeout: WAIT_TIMEOUT * 6, ..Limits::default() }).await;
    server.api.post("/topics/t", format!("{{\"value\":\"{}\"}}", "x".repeat(50_000))).await;
    // More than a connection may have at a time.
    for _ in 0..600 {
        assert_eq!(client.send(Method::GET, "/topics/t/messages", String::new()).await.status(), StatusCode::OK);
    }
    let _unread = client.send(Method::GET, "/topics/t/messages", String::new()).await;
    client.1.abort();
    server.stop().await;
}

#[tokio::test]
async fn a_client_that_expects_100_continue_gets_it_unless_its_headers_are_refused() {
    let (_server, Client(mut client, _)) = start(Limits::default()).await;
    let mut publish = |media_type| {
        let request = Request::post("http://localhost/topics/t").header("expect", "100-Continue");
        client
            .send_request(request.header("content-type", media_type).body(()).expect("a request"), false)
            .expect("sent")
    };
    let (mut response, mut body) = publish("application/json");
    let interim = timeout(WAIT_TIMEOUT, poll_fn(|cx| response.poll_informational(cx))).await.expect("in time");
    assert_eq!(interim.expect("an interim response").expect("no error").status(), StatusCode::CONTINUE);
    body.send_data(r#"{"value":1}"#.into(), true).expect("queued");
    assert_eq!(response.await.expect("a response").status(), StatusCode::CREATED);

    let (response, _body) = publish("image/png");
    assert_eq!(response.await.expect("a response").status(), StatusCode::UNSUPPORTED_MEDIA_TYPE);
}

/// A client that has had the response to one request, and answers nothing, like one that reads only during its requests.
async fn silent_client(server: &Server) -> sockets::Client {
    let mut client = server.connect().await;
    // The preface, empty settings, and the headers of `GET /livez` on stream 1.
    client.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x15\x01\x05\0\0\0\x01").await;
    client.0.write_all(b"\x82\x86\x04\x06/livez\x01\x09localhost").await.expect("written");
    let mut read = Vec::new();
    while !read.ends_with(b"alive") {
        read.push(client.0.read_u8().await.expect("a byte"));
    }
    client
}

/// Checks that the last frame is a GOAWAY with this error code, which names stream 1.
async fn check_goaway(mut client: sockets::Client, reason: Reason) {
    let mut read = Vec::new();
    client.0.read_to_end(&mut read).await.expect("closed without a reset");
    let goaway = [&[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1][..], &u32::from(reason).to_be_bytes()].concat();
    assert!(read.ends_with(&goaway), "{read:?}");
}

#[tokio::test]
async fn a_client_that_answers_no_ping_is_closed_with_goaway() {
    let server = Server::with(Limits::default()).await;
    let silent = silent_client(&server).await;
    pause();
    check_goaway(silent, Reason::NO_ERROR).await;
    resume();
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="stalled"} 1"#).await;
}

/// What a silent client with an idle stream receives after `repl.ready`, until the node closes its connection.
async fn read_silently(server: &Server) -> Vec<u8> {
    let mut silent = silent_client(server).await;
    // The headers of a request on stream 3.
    let request = b"\0\0\x22\x01\x05\0\0\0\x03\x82\x86\x04\x13/sse?topic=t&as=ada\x01\x09localhost";
    silent.0.write_all(request).await.expect("written");
    let mut read = Vec::new();
    while !read.ends_with(b"repl.ready") {
        read.push(silent.0.read_u8().await.expect("a byte"));
    }
    read.clear();
    pause();
    silent.0.read_to_end(&mut read).await.expect("closed without a reset");
    resume();
    read
}

#[tokio::test]
async fn a_ping_is_sent_with_a_heartbeat_and_times_out_only_after_the_next_heartbeat() {
    let read = read_silently(&Server::with(Limits::default()).await).await;
    let frame_at = |bytes: &[u8]| match bytes {
        [0, 0, 8, 6, 0, 0, 0, 0, 0] => Some("ping"),
        [0, 0, 1..=255, 0, 0, 0, 0, 0, 3] => Some("heartbeat"),
        _ => None,
    };
    assert_eq!(read.windows(9).filter_map(frame_at).collect::<Vec<_>>(), ["ping", "heartbeat", "heartbeat"]);
}

#[tokio::test]
async fn a_ping_timeout_closes_the_streams_of_a_client_and_reports_them_as_stalled() {
    let server = Server::with(Limits::default()).await;
    read_silently(&server).await;
    server.wait_for_metric("repl_http_streams 0").await;
    let report = server.api.get("/users/ada").await;
    assert!(report.text().contains("because its connection stalled"), "{}", report.text());
}

#[tokio::test]
async fn an_idle_connection_is_closed_with_goaway() {
    let server = Server::with(Limits { idle_timeout: TINY_TIMEOUT, ..Limits::default() }).await;
    check_goaway(silent_client(&server).await, Reason::NO_ERROR).await;
    server.wait_for_metric(r#"repl_http_connections_closed_total{reason="idle"} 1"#).await;
}

#[tokio::test]
async fn a_connection_that_outlasts_the_drain_timeout_is_closed_with_goaway() {
    let server = Server::with(Limits { drain_timeout: TINY_TIMEOUT, ..Limits::default() }).await;
    let silent = silent_client(&server).await;
    server.stop().await;
    check_goaway(silent, Reason::NO_ERROR).await;
}

#[tokio::test]
async fn a_connection_goes_on_after_many_requests_were_cancelled_before_the_node_read_them() {
    let server = Server::with(Limits::default()).await;
    let mut client = silent_client(&server).await;
    let request =
        |stream: u8| [&b"\0\0\x15\x01\x05\0\0\0"[..], &[stream], b"\x82\x86\x04\x06/livez\x01\x09localhost"].concat();
    let cancel = |stream: u8| vec![0, 0, 4, 3, 0, 0, 0, 0, stream, 0, 0, 0, 8];
    let cancelled = (3..200).step_by(2).flat_map(|stream| [request(stream), cancel(stream)]);
    let frames: Vec<u8> = cancelled.chain([request(201)]).flatten().collect();
    client.0.write_all(&frames).await.expect("written");
    let mut read = Vec::new();
    // The end of the header of a frame for the last request.
    while !read.ends_with(&[1, 4, 0, 0, 0, 201]) {
        read.push(client.0.read_u8().await.expect("the connection is open"));
    }
}

#[tokio::test]
async fn a_client_that_goes_on_sending_after_its_error_can_read_the_goaway() {
    let server = Server::with(Limits::default()).await;
    let mut client = silent_client(&server).await;
    // Empty DATA frames on stream 0, more than the kernels buffer.
    client.0.write_all(&vec![0; 16_000_000]).await.expect("no reset");
    check_goaway(client, Reason::PROTOCOL_ERROR).await;
}
