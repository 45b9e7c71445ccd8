//! How a client connects, and what it sends with every request.

use std::io;
use std::net::IpAddr;
use std::sync::LazyLock;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::socket::{Socket, Tls};

/// Signs all tokens (HS256).
pub(crate) const TOKEN_SECRET: &str = "the-secret-of-a-server-that-only-benchmarks-use";

/// Longer than any measurement.
const TOKEN_LIFE_SECONDS: i64 = 12 * 60 * 60;

/// What Chrome sends for an `EventSource`, besides `accept`.
const BROWSER_HEADERS: &str = "sec-ch-ua-platform: \"Windows\"\r\n\
    cache-control: no-cache\r\n\
    user-agent: Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) \
    Chrome/140.0.0.0 Safari/537.36\r\n\
    sec-ch-ua: \"Chromium\";v=\"140\", \"Not=A?Brand\";v=\"24\", \"Google Chrome\";v=\"140\"\r\n\
    sec-ch-ua-mobile: ?0\r\n\
    sec-fetch-site: same-origin\r\n\
    sec-fetch-mode: cors\r\n\
    sec-fetch-dest: empty\r\n\
    referer: https://localhost/rooms/general\r\n\
    accept-encoding: gzip, deflate, br, zstd\r\n\
    accept-language: en-US,en;q=0.9\r\n\
    priority: u=1, i\r\n";

static HTTP1_TLS: LazyLock<Tls> = LazyLock::new(|| Tls::new("http/1.1"));
static HTTP2_TLS: LazyLock<Tls> = LazyLock::new(|| Tls::new("h2"));

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Transport {
    /// HTTP/1.1 without TLS.
    #[default]
    Http1,
    /// HTTP/1.1 over TLS.
    Tls,
    /// HTTP/2 over TLS.
    Http2,
}

/// The default has no TLS, and sends no more headers than it must.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    pub(super) tls: Option<Tls>,
    pub(super) http2: bool,
    /// Set for [a single device](Self::on_device).
    pub(super) device_address: Option<IpAddr>,
    /// Complete lines, including line breaks.
    pub(super) headers: String,
    /// The claims of a subscriber's token.
    claims: Option<String>,
}

impl Transport {
    pub(crate) const ALL: [Self; 3] = [Self::Http1, Self::Tls, Self::Http2];

    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http1 => "http1",
            Self::Tls => "tls",
            Self::Http2 => "h2",
        }
    }

    pub(crate) fn has_tls(self) -> bool {
        self != Self::Http1
    }
}

impl Serialize for Transport {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.name())
    }
}

impl Client {
    /// A client that publishes to the listener for this transport. It always speaks HTTP/1.1, as most backends do.
    pub(crate) fn backend(transport: Transport) -> Self {
        Self { tls: transport.has_tls().then(|| HTTP1_TLS.clone()), ..Self::default() }
    }

    /// A client that subscribes. With TLS, it sends the headers of a browser.
    pub(crate) fn subscriber(transport: Transport) -> Self {
        match transport {
            Transport::Http1 => Self::default(),
            Transport::Tls => Self::backend(transport).with_browser_headers(),
            Transport::Http2 => Self::http2().with_browser_headers(),
        }
    }

    /// A client for HTTP/2 over TLS that is no browser.
    pub(crate) fn http2() -> Self {
        Self { tls: Some(HTTP2_TLS.clone()), http2: true, ..Self::default() }
    }

    /// `headers` are complete lines, including line breaks.
    pub(crate) fn with_headers(mut self, headers: &str) -> Self {
        self.headers.push_str(headers);
        self
    }

    pub(crate) fn with_browser_headers(self) -> Self {
        self.with_headers(BROWSER_HEADERS)
    }

    /// The same client on one user's device. It has its own address and TLS sessions, and opens an HTTP/2 connection for each
    /// request.
    pub(crate) fn on_device(&self, address: IpAddr) -> Self {
        let tls = self.tls.as_ref().map(|tls| tls.keeping_sessions(1));
        Self { tls, device_address: Some(address), ..self.clone() }
    }

    pub(crate) fn accepting_gzip(self) -> Self {
        if self.headers.contains("accept-encoding:") { self } else { self.with_headers("accept-encoding: gzip\r\n") }
    }

    /// Gives each subscriber a token with these claims, and a subject of its own.
    pub(crate) fn with_token(self, claims: Value) -> Self {
        Self { claims: Some(all_claims("user-{user}", claims)), ..self }
    }

    /// Completes the handshake of the client with this number, if it uses TLS.
    pub(crate) async fn socket(&self, tcp: TcpStream, number: usize) -> io::Result<Socket> {
        Socket::new(tcp, self.tls.as_ref().map(|tls| tls.config(number))).await
    }

    /// Replaces `{user}` by the number of a subscriber, and `{token}` by its token.
    pub(super) fn personalize(&self, text: &str, user: usize) -> String {
        let with_user = |text: &str| text.replace("{user}", &user.to_string());
        match &self.claims {
            Some(claims) if text.contains("{token}") => with_user(text).replace("{token}", &sign(&with_user(claims))),
            _ => with_user(text),
        }
    }
}

/// A JWT with these claims.
pub(crate) fn token(subject: &str, claims: Value) -> String {
    sign(&all_claims(subject, claims))
}

fn all_claims(subject: &str, mut claims: Value) -> String {
    let now = Timestamp::now().as_second();
    if let Some(claims) = claims.as_object_mut() {
        let standard = [("sub", json!(subject)), ("iat", json!(now)), ("exp", json!(now + TOKEN_LIFE_SECONDS))];
        claims.extend(standard.map(|(name, value)| (name.to_owned(), value)));
    }
    claims.to_string()
}

fn sign(claims: &str) -> String {
    let signed = [r#"{"alg":"HS256","typ":"JWT"}"#, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, TOKEN_SECRET.as_bytes()), signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}
