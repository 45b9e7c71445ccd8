//! The causes of logged errors, which `tracing-subscriber` prints in text but leaves out of JSON.

use std::error::Error;
use std::{fmt, iter};

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Wraps a JSON format, and adds the array `FIELD.sources` for each error that has causes.
pub(super) struct WithSources<F>(pub(super) F);

impl<S, N, F> FormatEvent<S, N> for WithSources<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, fields: &FmtContext<'_, S, N>, mut to: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut sources = Sources::default();
        event.record(&mut sources);
        if sources.0.is_empty() {
            return self.0.format_event(fields, to, event);
        }

        let mut line = String::new();
        self.0.format_event(fields, Writer::new(&mut line), event)?;
        to.write_str(line.strip_suffix("}\n").ok_or(fmt::Error)?)?;
        for (field, causes) in sources.0 {
            write!(to, r#","{field}.sources":{causes}"#)?;
        }
        to.write_str("}\n")
    }
}

/// The names of an event's error fields, each with the error's causes.
#[derive(Default)]
struct Sources(Vec<(&'static str, Value)>);

impl Visit for Sources {
    fn record_error(&mut self, field: &Field, error: &(dyn Error + 'static)) {
        if error.source().is_some() {
            let causes = iter::successors(error.source(), |&cause| cause.source());
            self.0.push((field.name(), causes.map(ToString::to_string).collect()));
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}
