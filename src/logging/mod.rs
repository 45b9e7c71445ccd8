//! The log on standard error, including panics: text for people, or JSON for programs.
//!
//! It must never contain payloads or tokens. Libraries don't know this rule, so their messages below `warn` are left out by
//! default.
//!
//! Logging never blocks. Lines that can't be written are lost, and counted.

mod journal;
mod writer;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, IsTerminal};
use std::panic::{self, PanicHookInfo};
use std::sync::{LazyLock, OnceLock};
use std::thread;

use prometheus_client::metrics::counter::Counter;
use thiserror::Error;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber, error};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use self::journal::JournalWriter;
pub(crate) use self::journal::mark_as_error;
use self::writer::LogWriter;
use crate::config::LogFormat;
use crate::trace;

/// The log of this process, once it is set up.
static WRITER: OnceLock<LogWriter> = OnceLock::new();

static LOST: LazyLock<Counter> = LazyLock::new(Counter::default);

/// Why the log can't be set up.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LoggingError {
    #[error("is neither a level (error, warn, info, debug or trace) nor filter directives such as info,openraft=debug")]
    Filter,
    #[error("the log is already set up")]
    Installed(#[source] tracing_subscriber::util::TryInitError),
}

/// Sets up the log of this process, which then includes panics.
///
/// `filter` is a level for repl, with libraries at `warn` and openraft at `error`, or directives as in [`EnvFilter`].
///
/// # Errors
/// The filter is invalid, or there is a log already.
pub fn init(format: LogFormat, filter: &str) -> Result<(), LoggingError> {
    let stderr_is_terminal = io::stderr().is_terminal();
    let as_text = match format {
        LogFormat::Auto => stderr_is_terminal,
        LogFormat::Text => true,
        LogFormat::Json => false,
    };

    let filter = parse_filter(filter)?;
    let writer = WRITER.get_or_init(|| LogWriter::start(io::stderr(), lines_lost())).clone();
    let writer =
        if journal::receives_stderr() { BoxMakeWriter::new(JournalWriter(writer)) } else { BoxMakeWriter::new(writer) };
    let subscriber: Box<dyn Subscriber + Send + Sync> =
        if as_text { Box::new(text(filter, writer, stderr_is_terminal)) } else { Box::new(json(filter, writer)) };

    subscriber.try_init().map_err(LoggingError::Installed)?;
    panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// Waits until the log is written, but at most a second: its reader may have stopped. Call before exiting.
pub(crate) fn flush() {
    if let Some(writer) = WRITER.get() {
        writer.flush();
    }
}

/// Counts the lines that could not be written.
pub(crate) fn lines_lost() -> Counter {
    LOST.clone()
}

/// Checks a filter for [`init`].
///
/// # Errors
/// [`LoggingError::Filter`].
pub(crate) fn check(filter: &str) -> Result<(), LoggingError> {
    parse_filter(filter).map(drop)
}

/// Builds a subscriber that writes one line of text per event, coloured if `ansi` is set.
fn text(
    filter: EnvFilter,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
    ansi: bool,
) -> impl Subscriber + Send + Sync {
    let format = Traced { format: Format::default().with_ansi(ansi), end: "\n", before: " trace_id=", after: "\n" };
    let builder = tracing_subscriber::fmt().event_format(format);
    builder.with_env_filter(filter).with_writer(writer).finish()
}

/// Builds a subscriber that writes one JSON object per line, with the event's fields and `timestamp`, `level`, `target`
/// and `message`. The causes of an error are in `FIELD.sources`.
fn json(
    filter: EnvFilter,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> impl Subscriber + Send + Sync {
    let format = Format::default().json().flatten_event(true).with_span_list(false);
    let format = Traced { format, end: "}\n", before: r#","trace_id":""#, after: "\"}\n" };
    let builder = tracing_subscriber::fmt().json().event_format(format);
    builder.with_env_filter(filter).with_writer(writer).finish()
}

/// Adds the id of the current trace, if there is one, to the end of each line.
struct Traced<F> {
    format: F,
    /// The line ending that `format` writes, which is removed to append the trace id.
    end: &'static str,
    /// The text before the trace id.
    before: &'static str,
    /// The text after the trace id, including the line ending.
    after: &'static str,
}

impl<S, N, F> FormatEvent<S, N> for Traced<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, fields: &FmtContext<'_, S, N>, mut to: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let Some(context) = trace::current() else { return self.format.format_event(fields, to, event) };

        let mut line = String::new();
        self.format.format_event(fields, Writer::new(&mut line), event)?;
        let line = line.strip_suffix(self.end).unwrap_or(&line);
        write!(to, "{line}{}{}{}", self.before, context.trace, self.after)
    }
}

fn parse_filter(text: &str) -> Result<EnvFilter, LoggingError> {
    const RAFT_TARGET: &str = "openraft";

    if let Some(level) = parse_level(text) {
        // Hide openraft's warnings, which repeat ten times a second while a node is down. The `rpc` module logs an
        // unreachable node once.
        let raft = level.min(LevelFilter::ERROR);
        // Its `stream_append` reports every planned stop as an error. The node logs a fatal one itself.
        let libraries = level.min(LevelFilter::WARN);
        return Ok(EnvFilter::new(format!(
            "{libraries},{RAFT_TARGET}={raft},{RAFT_TARGET}::raft::stream_append=off,repl={level}"
        )));
    }

    // `EnvFilter` treats a single word as a module name, so a misspelt level would disable the log.
    let is_directive = |directive: &str| directive.contains(['=', '[']) || parse_level(directive).is_some();
    if !text.split(',').all(is_directive) {
        return Err(LoggingError::Filter);
    }
    EnvFilter::try_new(text).map_err(|_| LoggingError::Filter)
}

fn parse_level(text: &str) -> Option<LevelFilter> {
    // `LevelFilter` parses an empty string as `error`.
    if text.is_empty() { None } else { text.parse().ok() }
}

/// Logs a panic. Its message contains no user data, since the types that hold such data don't print it.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let payload = panic.payload();
    let message = payload.downcast_ref::<&str>().copied();
    let message = message.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("?");
    let location = panic.location().map(ToString::to_string);

    // Captured only if RUST_BACKTRACE is set.
    let backtrace = Backtrace::capture();
    let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());

    error!(thread = thread::current().name(), location, backtrace, "panicked: {message}");
    // Write the pending lines now, since the panic may end the process.
    flush();
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use parking_lot::Mutex;
    use tracing::{debug, info, subscriber};

    use super::*;
    use crate::trace::Tracer;

    /// The lines that `act` logs.
    fn logged(filter: &str, act: impl FnOnce()) -> Vec<serde_json::Value> {
        let lines = Lines::default();
        subscriber::with_default(json(parse_filter(filter).expect(filter), lines.clone()), act);
        lines.text().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Lines {
        fn text(&self) -> String {
            String::from_utf8(self.0.lock().clone()).expect("UTF-8")
        }
    }

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl MakeWriter<'_> for Lines {
        type Writer = Self;

        fn make_writer(&self) -> Self {
            self.clone()
        }
    }

    #[test]
    fn a_json_line_contains_the_fields_of_the_event() {
        let lines = logged("info", || info!(node = 3, "became leader"));
        assert_eq!(lines.len(), 1);
        assert_eq!(lines[0]["message"], "became leader");
        assert_eq!(lines[0]["node"], 3);
        assert_eq!(lines[0]["level"], "INFO");
        assert_eq!(lines[0]["target"], "repl::logging::tests");
    }

    #[test]
    fn a_json_line_contains_the_causes_of_an_error() {
        #[derive(Debug, Error)]
        #[error("{0}")]
        struct Failure(&'static str, #[source] Box<dyn std::error::Error>);

        let error = Failure("can't join", Box::new(Failure("can't connect", "\"node1\" is unknown".into())));
        let lines = logged("info", || info!(error = &error as &dyn std::error::Error, "retrying"));
        assert_eq!(lines[0]["error"], "can't join");
        assert_eq!(lines[0]["error.sources"], serde_json::json!(["can't connect", "\"node1\" is unknown"]));
    }

    #[test]
    fn a_json_line_has_the_key_of_the_causes_only_once() {
        #[derive(Debug, Error)]
        #[error("can't reload")]
        struct Failure(#[source] io::Error);

        // Parsing the line would hide a repeated key.
        let lines = Lines::default();
        let error = Failure(io::Error::other("no such file"));
        let log = || info!(error = &error as &dyn std::error::Error, "retrying");
        subscriber::with_default(json(parse_filter("info").expect("a level"), lines.clone()), log);
        assert_eq!(lines.text().matches(r#""error.sources":"#).count(), 1, "{}", lines.text());
    }

    /// Logs a line in a request. Returns the id of its trace.
    fn log_in_request() -> String {
        let log = async {
            info!(code = "busy", "refused");
            trace::current().expect("there is a request").trace.to_string()
        };
        Tracer::default().request(None, String::new).scope(log).now_or_never().expect("it waits for nothing")
    }

    #[test]
    fn a_line_logged_in_a_request_has_its_trace_id() {
        let mut trace = String::new();
        let lines = logged("info", || {
            trace = log_in_request();
            info!("outside a request");
        });
        assert_eq!(lines[0]["trace_id"], trace);
        assert_eq!((&lines[0]["message"], &lines[0]["code"]), (&"refused".into(), &"busy".into()));
        assert_eq!(lines[1].get("trace_id"), None);

        for ansi in [false, true] {
            let lines = Lines::default();
            let subscriber = text(parse_filter("info").expect("a level"), lines.clone(), ansi);
            let trace = subscriber::with_default(subscriber, log_in_request);
            let text = lines.text();
            assert!(text.ends_with(&format!(" trace_id={trace}\n")) && text.contains("refused"), "{text}");
            assert_eq!(text.contains('\x1b'), ansi, "{text}");
        }
    }

    #[test]
    fn the_log_level_applies_to_repl_while_libraries_log_only_warnings() {
        let count = |filter| {
            let act = || {
                debug!("ours");
                info!(target: "hyper", "theirs");
                tracing::warn!(target: "hyper", "theirs");
                tracing::warn!(target: "openraft", "the engine's");
            };
            logged(filter, act).len()
        };
        assert_eq!(count("debug"), 2);
        assert_eq!(count("info"), 1);
        assert_eq!(count("error"), 0);
        assert_eq!(count("off"), 0);
        assert_eq!(count("error,hyper=info"), 2);
    }

    #[test]
    fn a_misspelt_level_is_refused() {
        for text in ["inof", "", "info,", "info,openraft", "repl=loud"] {
            assert!(matches!(parse_filter(text), Err(LoggingError::Filter)), "{text}");
        }
    }

    #[test]
    fn a_panic_is_logged_with_its_location() {
        let lines = logged("info", || {
            let before = panic::take_hook();
            panic::set_hook(Box::new(log_panic));
            let _ = panic::catch_unwind(|| panic!("a bug"));
            panic::set_hook(before);
        });
        assert_eq!(lines.len(), 1);
        assert_eq!(lines[0]["message"], "panicked: a bug");
        assert!(lines[0]["location"].as_str().expect("a place").starts_with("src/logging/mod.rs:"));
    }
}
