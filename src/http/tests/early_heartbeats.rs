//! The heartbeats that release what WebKit's `fetch` holds back.

use super::sockets::{Client, Server};
use super::*;
use crate::broker::SUBSCRIBERS_MIN;
use crate::http::Limits;

const SAFARI: &str = "User-Agent: Mozilla/5.0 (Macintosh) AppleWebKit/605.1.15 Version/26.4 Safari/605.1.15";
const CHROME: &str = "User-Agent: Mozilla/5.0 (X11) AppleWebKit/537.36 Chrome/140.0.0.0 Safari/537.36";

/// A heartbeat as a chunk of HTTP/1.1.
const HEARTBEAT: &str = "2\r\n:\n\r\n";

async fn subscribe(server: &Server, headers: &str) -> Client {
    let mut client = server.connect().await;
    client.write(&format!("GET /topics/t/sse?format=value HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n")).await;
    client.read_until("event: repl.ready").await;
    client
}

#[tokio::test]
async fn only_a_fetch_in_webkit_gets_two_heartbeats_after_each_last_message() {
    let node = node(|settings| settings.keep_alive = Duration::from_secs(3_600)).await;
    let server = Server::serving(app_of(node, Options::default()), Limits::default(), None, Handle::current()).await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;

    // With this many subscribers, the broker writes to their sockets directly from the second message on.
    let mut spared = vec![subscribe(&server, &format!("{SAFARI}\r\nContent-Language: x-0")).await];
    for _ in 0..SUBSCRIBERS_MIN {
        spared.push(subscribe(&server, CHROME).await);
    }
    let mut safari = subscribe(&server, SAFARI).await;

    for value in ["first", "second"] {
        server.api.post("/topics/t", format!(r#"{{"value":"{value}"}}"#)).await;
        safari.read_until(&format!("{value}\"\n\n\r\n{HEARTBEAT}{HEARTBEAT}")).await;
    }

    server.api.post("/topics/t", r#"{"value":"last"}"#).await;
    for client in &mut spared {
        let text = client.read_until("last").await;
        assert!(!text.contains(HEARTBEAT), "{text}");
    }
}
