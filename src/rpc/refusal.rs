//! Why a node refuses an incoming peer connection.

use thiserror::Error;
use uuid::Uuid;

use crate::domain::NodeId;

/// Why a called node refuses a caller. Both sides log the same text, so it names the caller and the called node, never
/// "this node".
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    #[error("the called node speaks version {called} of the peer protocol, the caller another: upgrade the older one")]
    Version { called: u8 },
    #[error("the called node does not support the requested channel: upgrade it")]
    UnknownChannel,
    #[error("the called node has a cluster secret, the caller has none: give every node the same secret file")]
    SecretMissing,
    #[error("the caller has a cluster secret, the called node has none: give every node the same secret file")]
    SecretUnexpected,
    #[error("the caller's cluster secret is not the called node's: compare the secret files of both")]
    SecretMismatch,
    #[error("cluster id mismatch: the called node belongs to {}, the caller to another one: compare their \
        addresses and data directories",
        cluster_name(*actual))]
    ForeignCluster { actual: Option<Uuid> },
    #[error("the caller belongs to no cluster, so it may only join")]
    NotMember,
    #[error(
        "the caller's certificate does not match the address of the node it claims to be: if its address has \
         changed, it has to announce itself first"
    )]
    Certificate,
    /// The called node is not the one that the caller expected: the address is wrong, or another node now uses it.
    #[error("the called address is that of {}, the caller expected another one", node_name(*actual))]
    WrongNode { actual: Option<NodeId> },
}

impl Refusal {
    /// The refusal on the wire: its code and a detail. Code 0 means accepted.
    pub(super) fn encode(self) -> (u8, [u8; 16]) {
        let none = [0; 16];
        match self {
            Self::Version { called } => (1, u128::from(called).to_be_bytes()),
            Self::UnknownChannel => (2, none),
            Self::SecretMissing => (3, none),
            Self::SecretUnexpected => (4, none),
            Self::SecretMismatch => (5, none),
            Self::ForeignCluster { actual } => (6, actual.map_or(none, Uuid::into_bytes)),
            Self::NotMember => (7, none),
            Self::Certificate => (9, none),
            Self::WrongNode { actual } => (8, u128::from(actual.map_or(0, NodeId::get)).to_be_bytes()),
        }
    }

    /// Reverses `encode`. Returns `None` if this version knows no such refusal.
    pub(super) fn decode(code: u8, detail: [u8; 16]) -> Option<Self> {
        let number = u128::from_be_bytes(detail);
        Some(match code {
            1 => Self::Version { called: u8::try_from(number).ok()? },
            2 => Self::UnknownChannel,
            3 => Self::SecretMissing,
            4 => Self::SecretUnexpected,
            5 => Self::SecretMismatch,
            6 => Self::ForeignCluster { actual: (number != 0).then(|| Uuid::from_bytes(detail)) },
            7 => Self::NotMember,
            8 => {
                let number = u64::try_from(number).ok()?;
                Self::WrongNode { actual: (number != 0).then(|| NodeId::new(number)) }
            }
            9 => Self::Certificate,
            _ => return None,
        })
    }
}

fn cluster_name(cluster: Option<Uuid>) -> String {
    cluster.map_or_else(|| "no cluster".into(), |cluster| format!("cluster {cluster}"))
}

fn node_name(node: Option<NodeId>) -> String {
    node.map_or_else(|| "a node without an id".into(), |node| format!("node {node}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_round_trip() {
        for refusal in [
            Refusal::Version { called: 9 },
            Refusal::UnknownChannel,
            Refusal::SecretMissing,
            Refusal::SecretUnexpected,
            Refusal::SecretMismatch,
            Refusal::ForeignCluster { actual: None },
            Refusal::ForeignCluster { actual: Some(Uuid::from_u128(7 << 64)) },
            Refusal::NotMember,
            Refusal::Certificate,
            Refusal::WrongNode { actual: None },
            Refusal::WrongNode { actual: Some(NodeId::new(u64::MAX)) },
        ] {
            let (code, detail) = refusal.encode();
            assert_eq!(Refusal::decode(code, detail), Some(refusal));
        }
        for (code, detail) in [(0, [0; 16]), (10, [0; 16]), (1, [255; 16]), (8, [255; 16])] {
            assert_eq!(Refusal::decode(code, detail), None);
        }
    }
}
