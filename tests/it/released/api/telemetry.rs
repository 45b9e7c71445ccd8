//! `repl::telemetry` as released in 64f7c26. This file never changes: see [`super`].

use repl::config::LogFormat;
use repl::logging::LoggingError;
use repl::telemetry::{TelemetryError, check, init};

const _: fn(&str) -> Result<(), LoggingError> = check;
const _: fn(LogFormat, &str) -> Result<(), LoggingError> = init;

same! { TelemetryError = repl::logging::LoggingError }
