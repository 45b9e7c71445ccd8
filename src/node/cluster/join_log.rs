//! Explains why the calls of a joining node fail, so that the node can log the cause and report it on its admin socket.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use super::seeds::Seed;
use crate::consensus::call::AskError;
use crate::control::join_problems::JoinProblem::{Misconfiguration, Transient};
use crate::control::join_problems::{JoinProblem, JoinProblems, LogLevel};
use crate::rpc::{CallError, ConnectError, HandshakeError, NotSent, Refusal, Unanswered};
use crate::text::with_causes;
use crate::tls::is_certificate_error;

/// Where an address comes from, which tells the operator which setting to check.
#[derive(Clone, Copy, Debug)]
pub(super) enum AddressSource {
    Seed,
    Advertised,
    Own,
}

/// Collects and logs the problems that keep this node from joining its cluster. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct JoinLog(watch::Sender<JoinProblems>);

impl Default for JoinLog {
    fn default() -> Self {
        Self(watch::Sender::new(JoinProblems::new(Instant::now())))
    }
}

impl JoinLog {
    /// One line for each address that has a problem. Only operators may see these lines.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.borrow().lines()
    }

    pub(crate) async fn wait_for_problem(&self) {
        // The wait can't fail, because `self` owns the channel's sender.
        let _ = self.0.subscribe().wait_for(|problems| !problems.lines().is_empty()).await;
    }

    pub(super) fn record(&self, address: &str, problem: &JoinProblem) {
        let mut level = None;
        self.0.send_modify(|problems| level = problems.record(address, problem, Instant::now()));
        match level {
            Some(LogLevel::Info) => info!(peer = address, error = problem.text(), "can't join yet, retrying"),
            Some(LogLevel::Warn) => warn!(peer = address, error = problem.text(), "can't join yet, retrying"),
            None => {}
        }
    }

    pub(super) fn clear(&self, address: &str) {
        self.0.send_modify(|problems| problems.clear(address));
    }

    pub(super) fn clear_all(&self) {
        self.0.send_modify(JoinProblems::clear_all);
    }

    /// Looks up the current addresses of the seeds, and records the lookups that fail.
    pub(super) async fn resolve(&self, seeds: &[Seed]) -> BTreeSet<String> {
        let mut addresses = BTreeSet::new();
        for (seed, found) in seeds.iter().zip(join_all(seeds.iter().map(Seed::look_up)).await) {
            let (Seed::Address(name) | Seed::Service(name)) = seed;
            match found {
                Ok(found) => addresses.extend(found),
                Err(error) => {
                    self.record(name, &Transient(format!("the SRV name doesn't resolve: check --join ({error})")));
                }
            }
        }
        addresses
    }
}

/// Names the cause of a failed call, and the setting to check.
pub(super) fn explain_call_error(error: &AskError, origin: AddressSource) -> JoinProblem {
    let setting = match origin {
        AddressSource::Seed => "--join",
        AddressSource::Advertised => "the --advertise-peer of that node",
        AddressSource::Own => {
            return Transient(format!(
                "this node can't reach its own advertised address: check --advertise-peer ({})",
                with_causes(error)
            ));
        }
    };

    let AskError::Call(call) = error else { return Transient(with_causes(error)) };
    match call {
        CallError::NotSent(NotSent::Connect(error)) => explain_connect_error(error, setting),
        CallError::NotSent(NotSent::Expired { .. }) | CallError::Unanswered(Unanswered::Expired { .. }) => {
            timed_out(setting)
        }
        CallError::Refused(
            refusal @ (Refusal::SecretMissing | Refusal::SecretUnexpected | Refusal::SecretMismatch),
        ) => Misconfiguration(format!("wrong secret: check --cluster-secret-file ({refusal})")),
        CallError::Refused(refusal @ Refusal::ForeignCluster { actual: None }) => Transient(refusal.to_string()),
        CallError::Refused(refusal) => Misconfiguration(refusal.to_string()),
        CallError::Unanswered(Unanswered::Dropped) => Transient(
            "that node ignores the request: check that all new nodes have --bootstrap-expect, and see its log"
                .to_owned(),
        ),
        CallError::NotSent(NotSent::Lost(_))
        | CallError::Unanswered(Unanswered::Lost(_))
        | CallError::TooLarge { .. } => Transient(with_causes(call)),
    }
}

fn explain_connect_error(error: &ConnectError, setting: &str) -> JoinProblem {
    match error {
        ConnectError::Socket(error) if error.kind() == ErrorKind::ConnectionRefused => {
            Transient(format!("connection refused: start that node, or check its --peer-listen and {setting}"))
        }
        // An error without an OS error code comes from the DNS resolver.
        ConnectError::Socket(error) if error.raw_os_error().is_none() => {
            Transient(format!("the name doesn't resolve: check {setting} ({error})"))
        }
        ConnectError::Socket(error) => Transient(format!("can't connect: check the network and {setting} ({error})")),
        ConnectError::Timeout | ConnectError::Handshake(HandshakeError::Timeout) => timed_out(setting),
        ConnectError::Handshake(HandshakeError::Tls(error)) if error.kind() == ErrorKind::TimedOut => {
            timed_out(setting)
        }
        ConnectError::Handshake(HandshakeError::Tls(error)) if is_certificate_error(error) => Misconfiguration(
            format!("untrusted certificate: check --peer-tls-ca and --peer-tls-cert on both nodes ({error})"),
        ),
        ConnectError::Handshake(HandshakeError::Foreign) => Misconfiguration(format!(
            "this is a client port, or that of another program: {setting} needs the port of --peer-listen"
        )),
        ConnectError::Handshake(
            error @ (HandshakeError::Tls(_) | HandshakeError::TlsExpected | HandshakeError::Io(_)),
        ) => Transient(format!(
            "the handshake fails: check that {setting} is not a client port, and that all nodes or none have --peer-tls-cert ({})",
            with_causes(error)
        )),
        ConnectError::Handshake(error @ HandshakeError::Altered(_)) => Transient(with_causes(error)),
        ConnectError::Handshake(
            error @ (HandshakeError::Refused(_) | HandshakeError::Impostor | HandshakeError::Unencrypted { .. }),
        ) => Misconfiguration(with_causes(error)),
    }
}

fn timed_out(setting: &str) -> JoinProblem {
    Transient(format!("timed out: check firewalls, DNS and {setting}"))
}
