//! The proofs of a handshake, and the keys for the tags of frames.

use super::endpoint::Endpoint;
use super::hello::{Challenge, Finished, HandshakeOutcome, encode_outcome};
use super::link::{Link, Socket};
use super::mac::{FrameMac, MacKey};

/// What both sides of a handshake must agree on, and the secret's key. The proofs and the frame keys derive from them.
pub(super) struct Transcript {
    key: MacKey,
    messages: Vec<u8>,
    /// Whether frames need tags, as they do between nodes with both a secret and certificates. With only a secret, the
    /// proofs have authenticated the TLS connection.
    needs_tags: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Side {
    Caller,
    Callee,
}

impl Transcript {
    // These labels begin the HMAC's input. None is a prefix of another, so each HMAC is valid for one purpose only.
    const CALLER_PROOF: &[u8] = b"caller proof";
    const CALLEE_PROOF: &[u8] = b"called proof";
    const CALLER_FRAMES: &[u8] = b"caller frames";
    const CALLEE_FRAMES: &[u8] = b"called frames";

    pub(super) fn new(local: &Endpoint, hello: &[u8], challenge: &Challenge) -> Self {
        let key = local.secret.as_ref().map_or_else(|| MacKey::new(b""), |secret| secret.key().clone());
        Self { key, messages: [hello, &challenge.encode()].concat(), needs_tags: local.secret.is_some() }
    }

    /// Makes the proofs valid only on the one TLS connection whose server has this key.
    pub(super) fn bind_to_tls_key(&mut self, public_key: &[u8]) {
        self.messages.extend_from_slice(public_key);
        self.needs_tags = false;
    }

    pub(super) fn caller_proof(&self) -> [u8; 32] {
        self.key.tag(&[Self::CALLER_PROOF, &self.messages])
    }

    pub(super) fn verify_caller(&self, proof: &[u8; 32]) -> bool {
        self.key.verifies(&[Self::CALLER_PROOF, &self.messages], proof)
    }

    pub(super) fn finished(&self, outcome: HandshakeOutcome) -> Finished {
        Finished { outcome, proof: self.key.tag(&[Self::CALLEE_PROOF, &self.messages, &encode_outcome(outcome)]) }
    }

    pub(super) fn verify_callee(&self, finished: &Finished) -> bool {
        self.key.verifies(&[Self::CALLEE_PROOF, &self.messages, &encode_outcome(finished.outcome)], &finished.proof)
    }

    pub(super) fn into_link(self, socket: Socket, side: Side) -> Link {
        let mac = |label| self.needs_tags.then(|| FrameMac::new(MacKey::new(&self.key.tag(&[label, &self.messages]))));
        let (sending, receiving) = match side {
            Side::Caller => (Self::CALLER_FRAMES, Self::CALLEE_FRAMES),
            Side::Callee => (Self::CALLEE_FRAMES, Self::CALLER_FRAMES),
        };
        Link { socket, sending: mac(sending), receiving: mac(receiving) }
    }
}
