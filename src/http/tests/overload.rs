//! A node whose threads for streams don't keep up.

use std::io::Write;
use std::iter;
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;

use futures_util::FutureExt;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use super::http2::leave_unread;
use super::sockets::{Server, connect_http_2, get_over_http_2};
use super::*;
use crate::forward_auth::{Arrival, ForwardAuth};
use crate::http::Limits;
use crate::text::SecretUrl;

/// One thread for streams.
struct StreamThread(Option<Runtime>);

impl StreamThread {
    fn start() -> Self {
        Self(Some(Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")))
    }

    fn handle(&self) -> Handle {
        self.0.as_ref().expect("it runs").handle().clone()
    }

    /// Keeps it from running any task until the result is dropped.
    async fn occupy(&self) -> mpsc::Sender<()> {
        let ((release, released), (has_begun, begun)) = (mpsc::channel(), oneshot::channel());
        self.handle().spawn(async move { has_begun.send(()).map(|()| released.recv()) });
        begun.await.expect("the task runs");
        release
    }
}

impl Drop for StreamThread {
    fn drop(&mut self) {
        self.0.take().expect("it runs").shutdown_background();
    }
}

#[tokio::test]
async fn an_overloaded_node_sheds_new_streams_with_a_retry_delay_and_still_accepts_publishes() {
    let thread = StreamThread::start();
    let api = Api::with_node(Options::default(), |node| node.fan_out = thread.handle()).await;
    api.post("/topics", r#"{"name":"t"}"#).await;
    let (busy, node) = (thread.occupy().await, &api.app().node);
    // Lets a refill finish that was under way.
    api.post("/topics/t", r#"{"value":1}"#).await;
    // Use up the budget, and fill the queue with requests of 1 KiB until many have been shed.
    let mut permits = Vec::new();
    let mut waiting = Vec::new();
    for _ in 0..400_000 {
        let mut admitted = Box::pin(node.overload().admit_stream(1_024));
        match admitted.as_mut().now_or_never() {
            Some(outcome) => permits.extend(outcome.ok()),
            None => waiting.push(admitted),
        }
    }
    assert!(node.overload().is_overloaded());

    let retry_ms = |text: &str| text.lines().find_map(|line| line.strip_prefix("retry: ")?.parse::<u64>().ok());
    let page = [("origin", "http://localhost:3000")];
    for path in ["/sse?topic=t", "/topics/t/sse"] {
        let refused = api.respond(with_headers(request(Method::GET, path, ""), &page)).await;
        assert_eq!(refused.status(), StatusCode::OK, "an EventSource gives up on any other");
        assert_eq!(refused.headers()["access-control-allow-origin"], page[0].1, "and without this");
        let text = read_to_end(refused.into_body()).await;
        assert!(retry_ms(&text).is_some_and(|ms: u64| (4_000..=123_000).contains(&ms)), "{text}");
    }
    let raw = api.get_raw("/topics/t/sse?format=raw", None).await;
    let seconds = raw.headers()["retry-after"].to_str().expect("ASCII").parse();
    assert!(raw.status() == 503 && seconds.is_ok_and(|seconds: u64| seconds > 3), "{raw:?}");
    api.check_metric(r#"repl_http_streams_opened_total{result="overloaded"} 3"#).await;
    let hub = read_to_end(api.get_raw("/.well-known/mercure?topic=t", None).await.into_body()).await;
    assert!(retry_ms(&hub).is_some_and(|ms| ms <= 3_000), "no hub stream would reset a longer delay: {hub}");
    assert_eq!(api.post("/topics/t", r#"{"value":2}"#).await.status, StatusCode::CREATED);

    // The permits are still held, so only a refill can admit the next stream.
    drop((waiting, busy));
    read_until(&mut api.get_raw("/sse?topic=t", None).await.into_body(), "repl.ready").await;
}

#[tokio::test]
async fn message_delivery_has_priority_over_parsing_the_stream_requests_of_new_connections() {
    const CLIENTS: usize = 40;
    let thread = StreamThread::start();
    let server = Server::with_stream_runtime(Limits::default(), None, thread.handle()).await;
    let busy = thread.occupy().await;

    // This route responds as soon as its request is parsed.
    let clients: [_; CLIENTS] = std::array::from_fn(|_| {
        let mut client = TcpStream::connect(server.address).unwrap();
        client.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n").unwrap();
        client.set_nonblocking(true).unwrap();
        client
    });
    server.wait_for_metric(&format!("repl_http_connections {CLIENTS}")).await;
    // Yielding lets the I/O driver see that the accepted connections are readable.
    tokio::task::yield_now().await;

    // The delivery enters the run queue behind all of the connections.
    let count_responses = async move { clients.iter().filter(|client| client.peek(&mut [0]).is_ok()).count() };
    let delivery = thread.handle().spawn(count_responses);
    drop(busy);

    let responses_before_delivery = delivery.await.unwrap();
    assert!(responses_before_delivery < CLIENTS / 2, "{responses_before_delivery}");
}

#[tokio::test]
async fn a_stopping_node_answers_a_request_that_still_waits_to_be_parsed() {
    let thread = StreamThread::start();
    let limits = Limits { drain_timeout: WAIT_TIMEOUT, ..Limits::default() };
    let server = Server::with_stream_runtime(limits, None, thread.handle()).await;
    let mut idle = server.connect().await;
    idle.check_alive().await;

    let busy = thread.occupy().await;
    let mut waiting = server.connect().await;
    waiting.write("GET /sse?topic=t HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n").await;
    server.wait_for_metric("repl_http_connections 2").await;

    // The thread continues only after the server has begun to close connections.
    let release_thread = async {
        idle.read_until_closed().await;
        drop(busy);
    };
    tokio::join!(server.stop(), release_thread);

    let response = waiting.read_until_closed().await;
    assert!(response.starts_with("HTTP/1.1 200 ") && response.contains("retry: "), "{response}");
}

#[tokio::test]
async fn after_its_first_publish_an_http_2_connection_can_publish_while_stream_threads_are_busy() {
    let thread = StreamThread::start();
    let server = Server::with_stream_runtime(Limits::default(), None, thread.handle()).await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut client = connect_http_2(server.connect().await.0).await;
    let mut stream = get_over_http_2(&mut client, &server.url("/sse?topic=t")).await.into_body();
    read_until(&mut stream, "repl.ready").await;
    let mut publish = async |value: &str| {
        let request = json(Method::POST, &server.url("/topics/t"), format!(r#"{{"value":"{value}"}}"#));
        let response = timeout(WAIT_TIMEOUT, client.send_request(request)).await.expect("in time");
        assert_eq!(response.expect("a response").status(), StatusCode::CREATED);
    };
    publish("first").await;
    let busy = thread.occupy().await;
    publish("second").await;
    drop(busy);
    read_until(&mut stream, "second").await;
}

#[tokio::test]
async fn http_2_requests_stay_on_the_stream_threads_until_one_of_their_connection_is_permitted() {
    const REQUESTS: usize = 50;
    let thread = StreamThread::start();
    let server = Server::with_stream_runtime(Limits::default(), None, thread.handle()).await;

    let _responses = leave_unread(&server, "/livez", REQUESTS).await;
    let tasks = thread.handle().metrics().num_alive_tasks();
    assert!(tasks > REQUESTS, "{tasks}");
}

#[tokio::test]
async fn an_auth_call_waits_neither_for_the_stream_threads_nor_for_those_of_raft() {
    let application = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = SecretUrl::new(format!("http://{}", application.local_addr().unwrap()).parse().unwrap());
    let verifier = access::options().auth.unwrap();
    let forward_auth = Arc::new(ForwardAuth::new(url, Vec::new(), iter::empty(), verifier).unwrap());
    let arrival = Arrival { headers: &HeaderMap::new(), host: None, client: None, is_from_trusted_proxy: false };
    let session = forward_auth.session(HeaderMap::new(), arrival, None);

    let thread = StreamThread::start();
    let _busy = thread.occupy().await;
    {
        let stream_runtime = thread.handle();
        let _entered = stream_runtime.enter();
        assert!(forward_auth.identify(&session, true, |_| false).now_or_never().is_none());
    }

    // This blocks the only thread of the test's runtime, on which Raft would run.
    let (accepted, connection) = mpsc::channel();
    std::thread::spawn(move || accepted.send(application.accept()));
    connection.recv_timeout(WAIT_TIMEOUT).expect("the node calls the application").unwrap();
}
