//! The messages of a handshake. Each has a fixed length, so that an unauthenticated caller can't make this node allocate
//! anything.

use bytes::{Buf, BufMut};
use uuid::Uuid;

use super::endpoint::{Channel, Endpoint};
use super::refusal::Refusal;
use crate::domain::NodeId;

/// The first bytes of every connection.
pub(super) const MAGIC: [u8; 4] = *b"repl";

/// The version of the handshake and of the frames. Incremented when either changes.
pub(super) const VERSION: u8 = 2;

/// In every version, the first message of both sides starts with the magic and the version.
pub(super) const PREFIX_BYTES: usize = 5;

/// Random bytes that make each handshake unique.
pub(super) type Nonce = [u8; 32];

/// The caller's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    /// Whether the caller has a cluster secret.
    pub(super) secret: bool,
    pub(super) offers_encryption: bool,
    /// The raw code of the [`Channel`], since the callee may know fewer channels.
    pub(super) channel: u8,
    pub(super) cluster: Option<Uuid>,
    pub(super) from: Option<NodeId>,
    pub(super) to: Option<NodeId>,
    pub(super) nonce: Nonce,
}

impl Hello {
    /// The length of the message after the magic bytes and the version.
    pub(super) const REST_BYTES: usize = 1 + 1 + 16 + 8 + 8 + 32;

    const SECRET: u8 = 1;
    const CLUSTER: u8 = 2;
    const FROM: u8 = 4;
    const TO: u8 = 8;
    const ENCRYPTION: u8 = 16;

    pub(super) fn new(caller: &Endpoint, channel: Channel, to: Option<NodeId>) -> Self {
        Self {
            secret: caller.secret.is_some(),
            offers_encryption: caller.wants_encryption(),
            channel: channel.code(),
            cluster: caller.cluster,
            from: caller.node,
            to,
            nonce: nonce(),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut flags = 0;
        for (is_set, flag) in [
            (self.secret, Self::SECRET),
            (self.cluster.is_some(), Self::CLUSTER),
            (self.from.is_some(), Self::FROM),
            (self.to.is_some(), Self::TO),
            (self.offers_encryption, Self::ENCRYPTION),
        ] {
            if is_set {
                flags |= flag;
            }
        }

        let mut out = Vec::with_capacity(PREFIX_BYTES + Self::REST_BYTES);
        out.put_slice(&MAGIC);
        out.put_u8(VERSION);
        out.put_u8(flags);
        out.put_u8(self.channel);
        out.put_slice(self.cluster.unwrap_or_default().as_bytes());
        out.put_u64(self.from.map_or(0, NodeId::get));
        out.put_u64(self.to.map_or(0, NodeId::get));
        out.put_slice(&self.nonce);
        out
    }

    /// Decodes the part of the message that follows the magic bytes and the version.
    pub(super) fn decode(rest: &[u8; Self::REST_BYTES]) -> Self {
        let mut rest = rest.as_slice();
        let flags = rest.get_u8();
        let channel = rest.get_u8();
        let cluster = Uuid::from_u128(rest.get_u128());
        let from = NodeId::new(rest.get_u64());
        let to = NodeId::new(rest.get_u64());

        // Optional fields are always on the wire, and the flags say which of them are set.
        let has = |flag| flags & flag != 0;
        Self {
            secret: has(Self::SECRET),
            offers_encryption: has(Self::ENCRYPTION),
            channel,
            cluster: has(Self::CLUSTER).then_some(cluster),
            from: has(Self::FROM).then_some(from),
            to: has(Self::TO).then_some(to),
            nonce: *rest.first_chunk().expect("32 bytes are left"),
        }
    }
}

/// Whether the callee accepts the caller, and if not, why.
pub(super) type HandshakeOutcome = Result<(), Refusal>;

const OUTCOME_BYTES: usize = 1 + 16;

/// Encodes an outcome as the refusal's code and its 16 bytes of detail, or as zeros if the caller is accepted.
pub(super) fn encode_outcome(outcome: HandshakeOutcome) -> [u8; OUTCOME_BYTES] {
    let (code, detail) = outcome.err().map_or((0, [0; 16]), Refusal::encode);
    let mut out = [0; OUTCOME_BYTES];
    let mut rest = out.as_mut_slice();
    rest.put_u8(code);
    rest.put_slice(&detail);
    out
}

/// Decodes an outcome, or returns `None` if it is unknown. Only the canonical encoding is accepted: the handshake's
/// HMAC is checked against the re-encoded outcome, and would miss changes to bytes that decoding ignores.
fn decode_outcome(bytes: &[u8; OUTCOME_BYTES]) -> Option<HandshakeOutcome> {
    let mut rest = bytes.as_slice();
    let code = rest.get_u8();
    let detail = rest.get_u128().to_be_bytes();

    let outcome = if code == 0 { Ok(()) } else { Err(Refusal::decode(code, detail)?) };
    if encode_outcome(outcome) == *bytes { Some(outcome) } else { None }
}

/// The callee's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    pub(super) outcome: HandshakeOutcome,
    pub(super) nonce: Nonce,
}

impl Challenge {
    /// The length of the message after the magic bytes and the version.
    pub(super) const REST_BYTES: usize = OUTCOME_BYTES + 32;

    /// How the nonce of a callee that agrees to encrypt ends. The message has no spare field, so this follows RFC 8446,
    /// section 4.1.3.
    const ENCRYPTION: [u8; 8] = *b"TLS 1.3\0";

    pub(super) fn new(outcome: HandshakeOutcome) -> Self {
        Self { outcome, nonce: nonce() }
    }

    pub(super) fn agreeing_to_encrypt() -> Self {
        let mut nonce = nonce();
        *nonce.last_chunk_mut().expect("a nonce is longer") = Self::ENCRYPTION;
        Self { outcome: Ok(()), nonce }
    }

    pub(super) fn agrees_to_encrypt(&self) -> bool {
        self.nonce.ends_with(&Self::ENCRYPTION)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [MAGIC.as_slice(), &[VERSION], &encode_outcome(self.outcome), &self.nonce].concat()
    }

    /// Decodes the part of the message that follows the magic bytes and the version.
    pub(super) fn decode(rest: &[u8; Self::REST_BYTES]) -> Option<Self> {
        let (outcome, nonce) = rest.split_first_chunk().expect("an outcome comes first");
        Some(Self { outcome: decode_outcome(outcome)?, nonce: *nonce.first_chunk().expect("32 bytes are left") })
    }
}

/// The callee's last message: the outcome, and the proof that the sender knows the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finished {
    pub(super) outcome: HandshakeOutcome,
    pub(super) proof: [u8; 32],
}

impl Finished {
    pub(super) const BYTES: usize = OUTCOME_BYTES + 32;

    pub(super) fn encode(&self) -> Vec<u8> {
        [encode_outcome(self.outcome).as_slice(), &self.proof].concat()
    }

    pub(super) fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let (outcome, proof) = bytes.split_first_chunk().expect("an outcome comes first");
        Some(Self { outcome: decode_outcome(outcome)?, proof: *proof.first_chunk().expect("32 bytes are left") })
    }
}

fn nonce() -> Nonce {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).expect("the operating system has random bytes");
    nonce
}
