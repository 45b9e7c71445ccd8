//! `repl::logging` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;

use prometheus_client::metrics::counter::Counter;
use repl::config::LogFormat;
use repl::logging::{LoggingError, check, flush, init, lines_lost};
use tracing_subscriber::util::TryInitError;

const _: fn(&str) -> Result<(), LoggingError> = check;
const _: fn() = flush;
const _: fn(LogFormat, &str) -> Result<(), LoggingError> = init;
const _: fn() -> Counter = lines_lost;

variants! { LoggingError { Filter, Installed(TryInitError) } }
implements! { LoggingError: Send + Sync + Error }
