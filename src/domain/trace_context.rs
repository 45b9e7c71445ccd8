//! W3C Trace Context: <https://www.w3.org/TR/trace-context/>.

use std::fmt;
use std::num::{NonZeroU64, NonZeroU128};

use serde::{Deserialize, Serialize};

/// A trace: all work for one request, in all processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TraceId(NonZeroU128);

/// A span: one piece of work in a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SpanId(NonZeroU64);

/// The context that a span propagates to its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TraceContext {
    pub(crate) trace: TraceId,
    /// The span that is the parent of any span begun in this context.
    pub(crate) span: SpanId,
    pub(crate) sampled: bool,
}

impl TraceContext {
    const SAMPLED: u64 = 1;

    /// Parses a `traceparent` of this or a later version of the standard. `None` if it is invalid and must be ignored.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(5, '-');
        let mut field = |digits| hex(fields.next()?, digits);
        let version = field(2)?;
        let trace = field(32)?;
        let span = field(16)?;
        let flags = field(2)?;

        // Version 0xff is invalid. Version 0 has exactly four fields, but later versions may append more.
        if version == 0xff || (version == 0 && fields.next().is_some()) {
            return None;
        }

        Some(Self {
            trace: TraceId(NonZeroU128::new(trace)?),
            span: SpanId(NonZeroU64::new(u64::try_from(span).ok()?)?),
            sampled: u64::try_from(flags).ok()? & Self::SAMPLED != 0,
        })
    }
}

/// Parses a number with exactly `digits` lower-case hexadecimal digits.
fn hex(text: &str, digits: usize) -> Option<u128> {
    let is_hex = text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_hex { u128::from_str_radix(text, 16).ok() } else { None }
}

impl TraceId {
    pub(crate) const fn new(number: NonZeroU128) -> Self {
        Self(number)
    }
}

impl SpanId {
    pub(crate) const fn new(number: NonZeroU64) -> Self {
        Self(number)
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const SPAN: &str = "00b7ad6b71692033";

    #[test]
    fn a_traceparent_has_a_trace_a_span_and_flags() {
        for (flags, sampled) in [("00", false), ("01", true), ("02", false), ("ff", true)] {
            let context = TraceContext::parse(&format!("00-{TRACE}-{SPAN}-{flags}")).expect("a valid traceparent");
            assert_eq!((context.trace.to_string(), context.span.to_string()), (TRACE.to_owned(), SPAN.to_owned()));
            assert_eq!(context.sampled, sampled, "{flags}");
        }
    }

    /// These cases are from the standard's test suite.
    #[test]
    fn an_invalid_traceparent_is_ignored() {
        let no_trace = "0".repeat(32);
        let no_span = "0".repeat(16);
        for text in [
            String::new(),
            "00".to_owned(),
            TRACE.to_owned(),
            format!("00-{TRACE}-{SPAN}"),
            format!("00-{TRACE}-{SPAN}-"),
            format!("00-{TRACE}-{SPAN}-1"),
            format!("00-{TRACE}-{SPAN}-001"),
            format!("00-{TRACE}-{SPAN}-.0"),
            format!("00-{TRACE}-{SPAN}-01-"),
            format!("00-{TRACE}-{SPAN}-01-more"),
            format!("00-{TRACE}-{SPAN}-01.more"),
            format!("cc-{TRACE}-{SPAN}-01.more"),
            format!("ff-{TRACE}-{SPAN}-01"),
            format!(".0-{TRACE}-{SPAN}-01"),
            format!("0-{TRACE}-{SPAN}-01"),
            format!("00-{}-{SPAN}-01", TRACE.to_uppercase()),
            format!("00-{no_trace}-{SPAN}-01"),
            format!("00-{TRACE}-{no_span}-01"),
            format!("00-{}-{SPAN}-01", &TRACE[1..]),
            format!("00-{TRACE}-{}-01", &SPAN[1..]),
            format!("00-+{}-{SPAN}-01", &TRACE[1..]),
        ] {
            assert_eq!(TraceContext::parse(&text), None, "{text}");
        }
    }

    #[test]
    fn a_traceparent_of_a_later_version_is_accepted_even_with_extra_fields() {
        let context = TraceContext::parse(&format!("00-{TRACE}-{SPAN}-01"));
        assert_eq!(TraceContext::parse(&format!("cc-{TRACE}-{SPAN}-01")), context);
        assert_eq!(TraceContext::parse(&format!("cc-{TRACE}-{SPAN}-01-what-the-future-will-be-like")), context);
    }
}
