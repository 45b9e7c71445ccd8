//! How often a presence member's stream is rechecked: as the setting says, unless a `Repl-Presence-Recheck` header
//! asks for less time.
//!
//! The header needs no authentication, since it only shortens the sender's own stream.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use jiff::SignedDuration;

use crate::http::limits::Remote;
use crate::http::{App, ErrorCode, Problem};

const HEADER: &str = "repl-presence-recheck";

const ALLOWED_INTERVALS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);

/// With the default grace period, a user whose connection has died is then offline within 90 s.
const BEHIND_PROXY: Duration = Duration::from_secs(50);

/// The value of `--presence-recheck`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PresenceRecheck {
    /// Only if a trusted proxy has forwarded the stream. Without a proxy, the node detects a dead connection itself.
    BehindProxy,
    Every(Duration),
    Never,
}

/// The recheck interval of a request's stream, if it has one.
#[derive(Debug)]
pub(crate) struct RecheckInterval(pub(crate) Option<Duration>);

impl FromRequestParts<Arc<App>> for RecheckInterval {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let is_forwarded = parts.extensions.get::<Remote>().is_some_and(|remote| remote.is_forwarded);
        let configured = match app.options.presence_recheck {
            PresenceRecheck::BehindProxy => is_forwarded.then_some(BEHIND_PROXY),
            PresenceRecheck::Every(interval) => Some(interval),
            PresenceRecheck::Never => None,
        };

        let asked: Option<Vec<_>> = parts.headers.get_all(HEADER).iter().map(parse).collect();
        let detail = "The header Repl-Presence-Recheck needs a duration from 1s to 24h with its unit, such as `50s`.";
        Ok(Self(
            asked.ok_or_else(|| Problem::new(ErrorCode::InvalidQuery, detail))?.into_iter().chain(configured).min(),
        ))
    }
}

fn parse(value: &HeaderValue) -> Option<Duration> {
    let interval: SignedDuration = value.to_str().ok()?.parse().ok()?;
    interval.try_into().ok().filter(|interval| ALLOWED_INTERVALS.contains(interval))
}
