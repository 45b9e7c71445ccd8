//! The retry policy: what follows a failed attempt. It is the table in docs/reference/protocol.md, and does no I/O.

use std::time::Duration;

use super::{ClientError, Idempotent};

/// Every proxy accepts requests of this size, so a 413 or 414 for one of them can't be due to its size.
const REQUEST_BYTES_SAFE: usize = 1024;

/// An intermediary's rejection is final when probes have confirmed it this often. A probe is a harmless request to the
/// same address. If it reaches the broker, the intermediary works, and objects to the original request in particular.
const REJECTIONS_MAX: usize = 3;

/// How many probes must reach the broker before the last rejection fails the request. One is not enough, since a load
/// balancer may alternate between a working and a broken proxy.
const FINAL_PROBES: usize = 2;

/// Limits the `Retry-After` of an intermediary: a maintenance page may ask for hours.
const FOREIGN_WAIT_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// Several messages that the client has put together.
    Batch,
    /// A request that can't be split.
    Unit(Idempotent),
}

/// What is known about a failed attempt, apart from its error.
#[derive(Debug)]
pub(super) struct Situation {
    pub(super) kind: RequestKind,
    pub(super) request_bytes: usize,
    /// Whether a node has ever responded to this client.
    pub(super) has_met_broker: bool,
    /// For each probe (a test request to the same address) since this attempt, whether it reached the broker.
    pub(super) probes: Vec<bool>,
    /// How often a proxy has rejected this request before, although a probe then reached the broker.
    pub(super) rejections: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Try again after a backoff of at least `wait`. With `failover`, the server is of no use for other requests either.
    Retry {
        failover: bool,
        wait: Duration,
    },
    /// Send the batch again in smaller parts.
    Split,
    /// Fail, unless there is another server to try.
    WrongAddress,
    Fail,
}

/// Decides what follows a failed attempt. Returns `None` if the caller must first send another probe.
pub(super) fn decide(error: &ClientError, situation: &Situation) -> Option<Decision> {
    let Situation { kind, request_bytes, has_met_broker, ref probes, rejections } = *situation;
    let (status, code, wait) = match error {
        _ if kind == RequestKind::Unit(Idempotent::NO) && !error.was_not_executed() => return Some(Decision::Fail),
        ClientError::Setup(_) | ClientError::Ended(_) => return Some(Decision::Fail),
        ClientError::Unanswered { .. } | ClientError::Timeout(_) | ClientError::Garbled(_) => {
            return Some(Decision::Retry { failover: true, wait: Duration::ZERO });
        }
        ClientError::Problem { status, code, retry_after, .. } => (status.as_u16(), code, *retry_after),
    };

    let is_from_broker = !error.is_foreign();
    let wait = if is_from_broker { wait } else { wait.min(FOREIGN_WAIT_MAX) };
    let split_or_fail = if kind == RequestKind::Batch { Decision::Split } else { Decision::Fail };
    let is_blocked = probes.contains(&false);

    Some(match status {
        _ if code.ends_with("-full") && code != "tickets-full" => Decision::Fail,
        ..400 | 408 | 425 | 429 | 500.. => Decision::Retry { failover: status != 429, wait },
        _ if is_from_broker && (status == 413 || error.line().is_some()) => split_or_fail,
        _ if is_from_broker => Decision::Fail,

        // An intermediary has rejected the request.
        413 | 414 if request_bytes > REQUEST_BYTES_SAFE => split_or_fail,
        _ if !has_met_broker && (status == 401 || is_blocked) => Decision::WrongAddress,
        _ if probes.is_empty() => return None,
        _ if status == 401 || is_blocked => Decision::Retry { failover: is_blocked, wait },
        _ if kind == RequestKind::Batch => Decision::Split,
        _ if rejections + 1 < REJECTIONS_MAX => Decision::Retry { failover: false, wait },
        _ if probes.len() < FINAL_PROBES => return None,
        _ => Decision::Fail,
    })
}

#[cfg(test)]
mod tests {
    use std::io::{self, BufRead, BufReader, Read};
    use std::net::TcpListener;

    use serde::Deserialize;
    use serde_json::Value;

    use super::*;
    use crate::client::attempts::Attempts;
    use crate::client::stream::Stream;
    use crate::client::{Client, Method, Options, Server};

    /// A test case of the retry policy that all clients share. tests/retries/README.md describes the fields.
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase", deny_unknown_fields)]
    struct Case {
        name: String,
        request: String,
        bytes: Option<usize>,
        response: Value,
        has_met_broker: Option<bool>,
        can_renew: bool,
        probes: Vec<bool>,
        rejections: usize,
        browser: bool,
        expect: Expected,
    }

    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Expected {
        action: String,
        failover: bool,
        wait_ms: u64,
    }

    /// Starts a server that responds to one request.
    fn serve(response: Value) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("a connection");
            BufReader::new(&socket).lines().map_while(Result::ok).find(String::is_empty).expect("a request");
            let Some(status) = response.get("status") else { return };
            let wait = response["retryAfter"].as_str().map(|seconds| format!("retry-after: {seconds}\r\n"));
            let body = response["body"].as_str().map_or_else(|| response["body"].to_string(), str::to_owned);
            let start = format!("HTTP/1.1 {status} X\r\n{}\r\n{body}", wait.unwrap_or_default());
            let rest = io::repeat(b'x').take(if response["endless"] == true { u64::MAX } else { 0 });
            // This fails when the client stops reading.
            let _ = io::copy(&mut start.as_bytes().chain(rest), &mut socket);
        });
        Server::parse(&address.to_string()).expect("an address")
    }

    #[tokio::test]
    async fn the_retry_policy_passes_the_test_cases_that_all_clients_share() {
        let cases: Vec<Case> = serde_json::from_str(include_str!("../../tests/retries/cases.json")).expect("cases");
        let options = Options { servers: Vec::new(), token: None, authorities: Vec::new(), patience: None };
        let client = Client::new(options).expect("a client");
        for case in cases.into_iter().filter(|case| !case.browser) {
            client.switch_to(serve(case.response));
            let mut attempts = Attempts::new(&client);
            let error = match case.request.as_str() {
                "stream" => Stream::open(&mut attempts, "/", |request| request).await.err(),
                _ => attempts.fetch(Method::POST, "/", |request| request, |json| json["seq"].as_u64()).await.err(),
            };
            let situation = Situation {
                kind: if case.request == "batch" { RequestKind::Batch } else { RequestKind::Unit(Idempotent::YES) },
                request_bytes: case.bytes.unwrap_or(100),
                has_met_broker: case.has_met_broker.unwrap_or(true),
                probes: case.probes,
                rejections: case.rejections,
            };
            let decided = match error.map(|error| decide(&error, &situation)) {
                None => ("accept", false, 0),
                Some(None) => ("probe", false, 0),
                Some(Some(Decision::Retry { failover, wait })) => ("retry", failover, wait.as_millis()),
                Some(Some(Decision::Split)) => ("split", false, 0),
                Some(Some(Decision::WrongAddress | Decision::Fail)) => ("fail", false, 0),
            };
            let Expected { action, failover, wait_ms } = case.expect;
            // This client can't get a new token.
            let action = if case.can_renew && action == "renew" { "fail" } else { &action };
            assert_eq!(decided, (action, failover, wait_ms.into()), "{}", case.name);
        }
    }
}
