//! The `Repl-Presence-Recheck` header, with which a proxy that can't detect vanished clients turns on rechecks for a
//! stream.
//!
//! The header needs no authentication, since it only shortens the sender's own stream.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use jiff::SignedDuration;

use crate::http::{ErrorCode, Problem};

const HEADER: &str = "repl-presence-recheck";

const ALLOWED_INTERVALS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);

/// The shortest interval in the request's `Repl-Presence-Recheck` headers, if it has any.
#[derive(Debug)]
pub(crate) struct RecheckInterval(pub(super) Option<Duration>);

impl<S: Sync> FromRequestParts<S> for RecheckInterval {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let asked: Option<Vec<_>> = parts.headers.get_all(HEADER).iter().map(parse).collect();
        let detail = "The header Repl-Presence-Recheck needs a duration from 1s to 24h with its unit, such as `50s`.";
        Ok(Self(asked.ok_or_else(|| Problem::new(ErrorCode::InvalidQuery, detail))?.into_iter().min()))
    }
}

fn parse(value: &HeaderValue) -> Option<Duration> {
    let interval: SignedDuration = value.to_str().ok()?.parse().ok()?;
    interval.try_into().ok().filter(|interval| ALLOWED_INTERVALS.contains(interval))
}
