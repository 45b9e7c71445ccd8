//! Lets a caller withdraw a call, and learn for certain whether it was sent.

use std::sync::{Arc, OnceLock};

/// Decides once whether a call is sent or withdrawn, whichever comes first. Clones refer to the same call.
#[derive(Clone, Debug, Default)]
pub(crate) struct SendGate(Arc<OnceLock<Decision>>);

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Sent,
    Withdrawn,
}

impl SendGate {
    /// Withdraws the call, unless it has been sent. Returns `true` if no byte of it was or ever will be sent.
    pub(crate) fn withdraw(&self) -> bool {
        *self.0.get_or_init(|| Decision::Withdrawn) == Decision::Withdrawn
    }

    /// Records that the call is being sent. Returns `false` if it has been withdrawn, and must not be sent.
    pub(super) fn pass(&self) -> bool {
        *self.0.get_or_init(|| Decision::Sent) == Decision::Sent
    }
}
