//! Sessions that are kept after their request, so that they can be checked later.

use std::sync::Arc;

use reqwest::header::HeaderValue;
use tokio::sync::OwnedSemaphorePermit;

use super::{ForwardAuth, Session};

/// Bounds the headers of all retained sessions, since anyone can send large cookies.
pub(super) const BYTES_MAX: usize = 32 << 20;

/// A session that counts against [`BYTES_MAX`] until it is dropped.
#[derive(Debug)]
pub(crate) struct RetainedSession {
    pub(crate) session: Session,
    _permit: OwnedSemaphorePermit,
}

impl ForwardAuth {
    /// Copies a session for a later check. Returns `None` if there is no room for it.
    pub(crate) fn retain(&self, session: &Session) -> Option<RetainedSession> {
        let bytes: usize = session.headers.values().map(HeaderValue::len).sum();
        let permit = Arc::clone(&self.retention_budget).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()?;

        // A cloned value could keep the connection's whole read buffer alive.
        let mut session = session.clone();
        for value in session.headers.values_mut() {
            *value = HeaderValue::from_bytes(value.as_bytes()).expect("made of a header value");
        }
        Some(RetainedSession { session, _permit: permit })
    }
}
