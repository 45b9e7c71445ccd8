//! Old names of modules, and in [`crate::trace`].

use crate::{domain, trace};

#[deprecated(note = "renamed to `histogram`")]
pub mod durations {
    //! Moved to [`crate::histogram`].
    #[deprecated(note = "renamed to `histogram::DurationHistogram`")]
    pub type Durations = crate::histogram::DurationHistogram;
}

#[deprecated(note = "renamed to `logging`")]
pub mod telemetry {
    pub use crate::logging::{LoggingError as TelemetryError, check, init};
}

impl trace::Span {
    #[deprecated(note = "renamed to `context_to_propagate`")]
    #[must_use]
    pub fn passed_on(&self) -> Option<domain::TraceContext> {
        self.context_to_propagate()
    }

    #[deprecated(note = "renamed to `set_attribute`")]
    pub fn note(&mut self, name: &'static str, value: impl Into<trace::Value>) {
        self.set_attribute(name, value);
    }
}
