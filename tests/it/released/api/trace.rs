//! `repl::trace` as released in 64f7c26. This file never changes: see [`super`].

use std::borrow::Cow;
use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use prometheus_client::metrics::counter::Counter;
use repl::domain::{SpanId, TraceContext};
use repl::trace::{Kind, Record, Span, Tracer, Value, current, span};
use tokio::sync::mpsc;

const _: fn() -> Option<TraceContext> = current;
const _: fn(Kind, &'static str) -> Option<Span> = span;

variants! { Kind { Internal, Server, Client } }
implements! { Kind: Send + Sync + Debug + Copy + Eq }

fields! { Record {
    context: TraceContext, parent: Option<SpanId>, kind: Kind, name: Cow<'static, str>, began: SystemTime,
    took: Duration, attributes: Vec<(&'static str, Value)>, failed: bool,
} }
implements! { Record: Send + Sync + Debug }

implements! { Span: Send + Sync + Debug }
const _: fn(&Span) -> Option<TraceContext> = Span::context_to_propagate;
const _: fn(&mut Span) = Span::fail;
const _: fn(&Span) -> Option<TraceContext> = Span::passed_on;
fn span_scope<F: Future>(it: &Span, work: F) -> impl Future<Output = F::Output> + use<F> {
    Span::scope(it, work)
}
fn span_set_attribute(it: &mut Span, name: &'static str, value: impl Into<Value>) {
    Span::set_attribute(it, name, value);
}
fn span_note(it: &mut Span, name: &'static str, value: impl Into<Value>) {
    Span::note(it, name, value);
}

implements! { Tracer: Send + Sync + Debug + Clone + Default }
const _: fn(f64, mpsc::Sender<Record>, Counter) -> Tracer = Tracer::new;
fn tracer_request(it: &Tracer, caller: Option<TraceContext>, name: impl FnOnce() -> String) -> Span {
    Tracer::request(it, caller, name)
}
fn tracer_span(it: &Tracer, parent: TraceContext, kind: Kind, name: impl FnOnce() -> Cow<'static, str>) -> Span {
    Tracer::span(it, parent, kind, name)
}

variants! { Value { Text(&'static str), Number(u64) } }
implements! { Value: Send + Sync + Debug + Clone + Eq + From<&'static str> + From<u64> }
