//! The errors of a node's components, which [`RunError`](super::RunError) and the server's other errors wrap.

#[doc(inline)]
pub use crate::{
    auth::KeyError,
    consensus::{Fault, SnapshotError},
    http::OriginError,
    node::NodeError,
    rpc::SecretError,
    storage::{DataDirError, LogError},
    tls::TlsError,
};
