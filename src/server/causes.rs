//! The errors of a node's components, which [`RunError`](super::RunError) and the server's other errors wrap.

#[doc(inline)]
pub use crate::{
    auth::KeyError,
    consensus::SnapshotError,
    http::OriginError,
    node::{Fault, NodeError},
    rpc::SecretError,
    storage::{DataDirError, LogError},
    tls::TlsError,
};
