//! `compress=gzip`, over real sockets.

use std::io::Read;

use flate2::read::GzDecoder;
use flate2::write;

use super::sockets::{Server, connect_http_2};
use super::*;
use crate::broker::SUBSCRIBERS_MIN;
use crate::http::Limits;

fn accepting_gzip(url: &str) -> Request<Body> {
    with_headers(request(Method::GET, url, ""), &[("accept-encoding", "gzip, br")])
}

/// Checks the trailer too.
async fn inflate(response: Response) -> (String, usize) {
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let body = timeout(WAIT_TIMEOUT, response.into_body().collect()).await.expect("an end").expect("no error");
    let (body, mut text) = (body.to_bytes(), String::new());
    GzDecoder::new(&*body).read_to_string(&mut text).expect("gzip");
    (text, body.len())
}

fn line(number: usize) -> String {
    format!("{{\"value\":\"Grüße, message {number} of this test\"}}\n")
}

/// Comments, `retry` and `repl.ready` differ between streams.
fn messages(text: &str) -> Vec<&str> {
    text.lines().filter(|line| line.contains("Grüße")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_and_live_messages_inflate_to_the_plain_stream_over_both_protocols() {
    let server = Server::with(Limits::default()).await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    server.api.post_lines("/topics/t", (0..600).map(line).collect::<String>()).await;
    let plain = server.api.get_raw("/topics/t/sse?after=earliest", None).await;
    let (url, mut streams) = (server.url("/topics/t/sse?after=earliest&compress=gzip"), Vec::new());
    for number in 600..600 + 3 * SUBSCRIBERS_MIN {
        // Each joins at another message.
        let response = if number % 2 == 0 {
            let response = reqwest::Client::new().get(&url).header("accept-encoding", "gzip").send().await;
            Response::from(response.expect("a response")).map(Body::new)
        } else {
            let response = connect_http_2(server.connect().await.0).await.send_request(accepting_gzip(&url)).await;
            response.expect("a response").map(Body::new)
        };
        streams.push(tokio::spawn(inflate(response)));
        server.api.post("/topics/t", line(number)).await;
    }
    server.api.post("/topics/t", r#"{"value":"Grüße","end":true}"#).await;
    let plain = read_to_end(plain.into_body()).await;
    assert_eq!(messages(&plain).len(), 601 + 3 * SUBSCRIBERS_MIN);
    for stream in streams {
        let (text, bytes) = stream.await.expect("no panic");
        assert!(messages(&text) == messages(&plain));
        assert!(bytes < text.len() / 5, "{bytes} of {}", text.len());
    }
}

#[tokio::test]
async fn each_event_can_be_inflated_at_once_and_compression_is_shared_only_within_a_topic() {
    let api = Api::with_topics(&["a", "b", "inbox:ada"]).await;
    for (topics, shrinks) in [(["a", "a"], true), (["a", "b"], false), (["inbox:ada", "inbox:ada"], false)] {
        let url = "/sse?topic=a&topic=b&topic=inbox:ada&compress=gzip";
        let (mut body, mut inflater) =
            (api.respond(accepting_gzip(url)).await.into_body(), write::GzDecoder::new(Vec::new()));
        // Returns the bytes on the wire, and those of the text.
        let mut read_until = async |wanted: &str| {
            let mut bytes = 0;
            inflater.get_mut().clear();
            while !String::from_utf8_lossy(inflater.get_ref()).contains(wanted) {
                let frame =
                    timeout(WAIT_TIMEOUT, body.frame()).await.expect("in time").expect("no end").expect("no error");
                let piece = frame.into_data().expect("data");
                bytes += piece.len();
                std::io::Write::write_all(&mut inflater, &piece).expect("gzip");
                std::io::Write::flush(&mut inflater).expect("gzip");
            }
            (bytes, inflater.get_ref().len())
        };
        read_until("repl.ready").await;
        let mut sizes = (0, 0);
        for topic in topics {
            api.post(&format!("/topics/{topic}"), line(0)).await;
            sizes = read_until("of this test").await;
        }
        assert_eq!(sizes.0 < sizes.1 / 2, shrinks, "{topics:?}: {sizes:?}");
    }
}

#[tokio::test]
async fn gzip_is_used_only_with_both_the_compress_parameter_and_accept_encoding() {
    let api = Api::with_topics(&["t", "inbox:ada"]).await;
    api.post_lines("/topics/t", (0..50).map(line).collect::<String>()).await;
    let (page, bytes) = inflate(api.respond(accepting_gzip("/topics/t/messages?compress=gzip")).await).await;
    assert_eq!(page, api.get("/topics/t/messages").await.text());
    assert!(bytes < page.len() / 5);
    let is_plain = |response: Response| {
        response.status() == StatusCode::OK && !response.headers().contains_key("content-encoding")
    };
    assert!(is_plain(api.respond(accepting_gzip("/topics/inbox:ada/messages?compress=gzip")).await));
    for path in ["/topics/t/messages?", "/topics/t/sse?", "/sse?topic=t&"] {
        assert!(is_plain(api.respond(accepting_gzip(path)).await), "{path}");
        assert!(is_plain(api.get_raw(&format!("{path}compress=gzip"), None).await), "{path}");
        assert_eq!(api.get(&format!("{path}compress=br")).await.code(), "invalid-query");
    }
}
