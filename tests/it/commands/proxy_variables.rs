//! Commands on a machine whose environment names a proxy.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::support::cluster::Cluster;
use crate::support::program::{repl, run_command};

/// The request of `repl topic list`, and the probe that follows its rejection.
const PATHS: [&str; 2] = ["/topics?prefix=&count=cluster", "/cursor"];

/// Refuses every request.
#[derive(Clone)]
struct Proxy {
    url: String,
    /// The first line of each request. SOCKS puts the host and port before it.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    fn start(scheme: &str) -> Self {
        let is_socks = scheme.starts_with("socks");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("{scheme}://{}", listener.local_addr().expect("an address"));
        let proxy = Self { url, requests: Arc::default() };
        let requests = Arc::clone(&proxy.requests);
        std::thread::spawn(move || {
            for mut socket in listener.incoming().map_while(Result::ok) {
                let target = if is_socks { format!("{} ", accept_socks5(&socket)) } else { String::new() };
                let mut head = [0; 4096];
                let length = socket.read(&mut head).unwrap_or_default();
                let head = String::from_utf8_lossy(&head[..length]);
                requests.lock().extend(head.lines().next().map(|line| target + line));
                let _ = socket.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            }
        });
        proxy
    }

    /// Runs `repl topic list` with these variables, each of which names this proxy. Returns the exit code and what the proxy saw.
    async fn list_topics(&self, server: &str, variables: &[&str]) -> (Option<i32>, Vec<String>) {
        let mut command = repl(&["topic", "list", "--server", server]);
        command.env("REPL_TOKEN", "secret").envs(variables.iter().map(|name| (name, &self.url)));
        let status = run_command(command).await.status;
        (status.code(), std::mem::take(&mut self.requests.lock()))
    }
}

/// Accepts a connection without authentication, to a host that is given by its name (RFC 1928). Returns host and port.
fn accept_socks5(mut socket: &TcpStream) -> String {
    let read = |length: u8| {
        let mut bytes = vec![0; length.into()];
        (&mut &*socket).read_exact(&mut bytes).expect("SOCKS5");
        bytes
    };
    read(read(2)[1]);
    socket.write_all(&[5, 0]).expect("sent");
    let host = read(read(5)[4]);
    let port = read(2);
    socket.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).expect("sent");
    format!("{}:{}", String::from_utf8_lossy(&host), u16::from_be_bytes([port[0], port[1]]))
}

#[tokio::test]
async fn loopback_requests_bypass_the_proxy() {
    let (cluster, proxy) = (Cluster::of(1).await, Proxy::start("http"));
    let port = cluster.url(0).rsplit(':').next().expect("a port");
    for variable in ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"] {
        for host in ["127.0.0.1", "localhost"] {
            let listed = proxy.list_topics(&format!("http://{host}:{port}"), &[variable]).await;
            assert_eq!(listed, (Some(0), Vec::new()), "{variable}, {host}");
        }
    }
}

#[tokio::test]
async fn commands_reach_other_machines_through_the_proxy_that_curl_would_use() {
    let proxy = Proxy::start("http");
    let plain = proxy.list_topics("http://repl.invalid", &["http_proxy"]).await;
    assert_eq!(plain, (Some(6), PATHS.map(|path| format!("GET http://repl.invalid{path} HTTP/1.1")).into()));
    for variable in ["https_proxy", "HTTPS_PROXY", "ALL_PROXY"] {
        let (_, requests) = proxy.list_topics("https://repl.invalid", &[variable]).await;
        assert!(requests.iter().all(|request| request == "CONNECT repl.invalid:443 HTTP/1.1"), "{requests:?}");
        assert!(!requests.is_empty(), "{variable}");
    }
}

#[tokio::test]
async fn commands_reach_other_machines_through_a_socks_proxy() {
    let proxy = Proxy::start("socks5h");
    let listed = proxy.list_topics("http://repl.invalid", &["ALL_PROXY"]).await;
    assert_eq!(listed, (Some(6), PATHS.map(|path| format!("repl.invalid:80 GET {path} HTTP/1.1")).into()));
}
