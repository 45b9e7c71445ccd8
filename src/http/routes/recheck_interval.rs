//! `Repl-Presence-Recheck`: a proxy that doesn't notice when a client vanishes asks for what `--presence-recheck` does.
//!
//! Anybody may send it, since it only shortens the stream that it comes with.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use jiff::SignedDuration;

use crate::http::{ErrorCode, Problem};

const HEADER: &str = "repl-presence-recheck";

const ALLOWED: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);

/// The shortest time that a proxy on the way has asked for.
#[derive(Debug)]
pub(crate) struct RecheckInterval(pub(super) Option<Duration>);

impl<S: Sync> FromRequestParts<S> for RecheckInterval {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let asked: Option<Vec<_>> = parts.headers.get_all(HEADER).iter().map(parse).collect();
        let detail = "The header Repl-Presence-Recheck needs a duration from 1s to 24h with its unit, such as `50s`.";
        Ok(Self(asked.ok_or_else(|| Problem::of(ErrorCode::InvalidQuery, detail))?.into_iter().min()))
    }
}

fn parse(value: &HeaderValue) -> Option<Duration> {
    let interval: SignedDuration = value.to_str().ok()?.parse().ok()?;
    interval.try_into().ok().filter(|interval| ALLOWED.contains(interval))
}
