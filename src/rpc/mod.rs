//! Calls between nodes: framed bytes with a deadline, over TCP.
//!
//! [`Peer`] is the client, [`Connection`] the server side. One connection serves one [`Channel`] (traffic class) in one
//! direction and carries many calls at once. A call is a type code and a payload, which higher layers interpret.
//!
//! Invariants:
//!
//! - Every wait has a timeout: a DNS lookup, connecting, the handshake, a call, silence, a write. A partition that sends no reset is
//!   noticed when the first call times out, and on an idle connection within [`link::IDLE_TIMEOUT`].
//! - A failed call says whether it was certainly not sent or may have been executed ([`CallError`]). Nothing is
//!   retried here.
//! - Calls arrive in the order in which they were sent. Responses come in any order.
//! - Both sides know how much may be in flight ([`link::IN_FLIGHT_BYTES_MAX`]), so every queue is bounded.
//! - Nodes that have reached each other need no DNS. A remembered address is verified before it is called as a member,
//!   and only calls between nodes use one (`dial`).
//! - With a [`Secret`], both sides prove that they know it before anything else happens, and a frame that is forged,
//!   changed, replayed, dropped or reordered is detected. Frames are always encrypted with TLS: a node that won't
//!   encrypt is refused.
//! - With certificates, the cluster's own CA proves who is a node. A caller that says it is a member needs a certificate
//!   for that member's address.
//!
//! This module knows neither Raft nor the format of payloads, and doesn't decide which node to call.

mod call_error;
mod calls;
mod client;
mod dial;
mod endpoint;
mod frame;
mod handshake;
mod hello;
mod last_contact;
mod link;
mod mac;
mod refusal;
mod secret;
mod send_gate;
mod server;
#[cfg(test)]
mod tests;
mod transcript;

pub use call_error::CallError;
pub(crate) use call_error::{ConnectError, NotSent, Unanswered};
pub use client::Peer;
pub(crate) use client::Pending;
pub(crate) use dial::CONNECT_TIMEOUT;
pub use endpoint::{Channel, Endpoint, Target};
pub(crate) use handshake::{Callers, HandshakeError, PeerHello};
pub use last_contact::LastContact;
pub(crate) use last_contact::Sighting;
pub use refusal::Refusal;
pub(crate) use secret::Secret;
pub use secret::SecretError;
pub(crate) use send_gate::SendGate;
pub use server::Connection;
pub(crate) use server::{Replier, Request};
