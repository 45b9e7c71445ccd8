//! Logs the pages that are refused for their origin. Otherwise only the user's browser would know.

use std::time::Duration;

use axum::http::HeaderValue;
use axum::http::header::ACCESS_CONTROL_ALLOW_ORIGIN;
use axum::response::Response;
use tracing::warn;

use super::echo::ORIGIN_BYTES_MAX;
use super::{ErrorCode, Problem};
use crate::log_throttle::LogThrottle;

/// Within this interval, each origin is logged once, and at most [`LOGGED_ORIGINS_MAX`] are logged, since anybody can
/// invent origins.
const WARNING_INTERVAL: Duration = Duration::from_secs(10 * 60);
const LOGGED_ORIGINS_MAX: usize = 10;

/// A rate-limited log of refused origins.
#[derive(Debug)]
pub(super) struct RefusedOrigins(LogThrottle);

impl Default for RefusedOrigins {
    fn default() -> Self {
        Self(LogThrottle::with_keys(WARNING_INTERVAL, LOGGED_ORIGINS_MAX))
    }
}

impl RefusedOrigins {
    /// Logs a warning if the page may not read the response, or if its cookie was refused.
    pub(super) fn note(&self, page: &HeaderValue, response: &Response) {
        let is_refused = !response.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN)
            || response
                .extensions()
                .get::<Problem>()
                .is_some_and(|problem| problem.error_code() == ErrorCode::OriginNotAllowed);
        if is_refused
            && let Ok(origin) = page.to_str()
            && origin.len() <= ORIGIN_BYTES_MAX
            && self.0.allow_key(origin)
        {
            warn!(origin, "refused a web page: if it is yours, allow its origin with --cors-origin");
        }
    }

    /// Logs that a node without a key has refused a request from elsewhere. `origin` is that of its page, if it has one.
    pub(super) fn note_local_only(&self, origin: Option<&str>) {
        let origin = origin.filter(|origin| origin.len() <= ORIGIN_BYTES_MAX);
        if self.0.allow_key(origin.unwrap_or_default()) {
            warn!(
                origin,
                "refused a request from beyond this machine: give the node a key (REPL_TOKEN_SECRET), or start it with --insecure"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_from_unknown_origins_cannot_flood_the_log() {
        let origins = RefusedOrigins::default();
        for _ in 0..2 {
            assert_eq!((0..100).filter(|number| origins.0.allow_key(&number.to_string())).count(), LOGGED_ORIGINS_MAX);
            tokio::time::advance(WARNING_INTERVAL).await;
        }
    }
}
