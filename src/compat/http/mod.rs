//! Old names in [`crate::http`].

mod code;

pub use self::code::Code;
use crate::http::{Api, Problem, RateLimiter, StartupGate, StreamLimit};
use crate::node::{WriteError, write};
use crate::state::{Refusal, log};

#[deprecated(note = "renamed to `StartupGate`")]
pub type Front = StartupGate;

#[deprecated(note = "renamed to `StreamLimit`")]
pub type StreamPlaces = StreamLimit;

impl RateLimiter {
    #[deprecated(note = "renamed to `for_creations`")]
    #[must_use]
    pub fn of_creations(per_minute: u32) -> Self {
        Self::for_creations(per_minute)
    }

    #[deprecated(note = "renamed to `for_publishes`")]
    #[must_use]
    pub fn of_publishes(per_second: u32) -> Self {
        Self::for_publishes(per_second)
    }
}

impl Api {
    #[deprecated(note = "renamed to `handle`")]
    pub async fn answer(&self, request: axum::extract::Request) -> axum::response::Response {
        self.handle(request).await
    }
}

#[deprecated(note = "renamed to `RateLimiter`")]
pub type Rates = RateLimiter;

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        log::Refusal::from(refusal).into()
    }
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        write::WriteError::from(error).into()
    }
}
