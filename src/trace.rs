//! Tracing of requests, within a node and between nodes.
//!
//! Every request belongs to a [trace](TraceContext): its caller's, or a new one. The id is attached to the task, and
//! appears in log lines and error responses. Writes pass it on to the leader. Spans are only *recorded* for sampled
//! traces, if the [`Tracer`] has a queue for them. Otherwise a span is a few words on the stack: nothing is allocated
//! or formatted, and no clock is read.
//!
//! - Nothing here blocks: when the queue is full, spans are dropped and counted.
//! - There is no global tracer, so several nodes can run in one process.
//! - The receiver of the queue converts spans for a collector.

use std::borrow::Cow;
use std::num::{NonZeroU64, NonZeroU128};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;
use tokio::task_local;

use crate::domain::{SpanId, TraceContext, TraceId};

task_local! {
    static CURRENT: Current;
}

/// The request that a task is handling.
struct Current {
    context: TraceContext,
    /// The tracer that begins the request's child spans.
    tracer: Tracer,
}

/// The trace context of the current task, if it is handling a request.
pub(crate) fn current() -> Option<TraceContext> {
    CURRENT.try_with(|current| current.context).ok()
}

/// Begins a span of the current task, if it is handling a request.
pub(crate) fn span(kind: Kind, name: &'static str) -> Option<Span> {
    CURRENT.try_with(|current| current.tracer.span(current.context, kind, || name.into())).ok()
}

/// Begins spans, and queues those that have ended. The default records nothing. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tracer(Option<Arc<Recorder>>);

#[derive(Debug)]
struct Recorder {
    ratio: f64,
    queue: mpsc::Sender<Record>,
    dropped: Counter,
}

impl Tracer {
    /// Sends spans to a queue, and counts those that are dropped because it is full. `ratio` is the share of requests to
    /// record if their callers don't decide it.
    pub(crate) fn new(ratio: f64, queue: mpsc::Sender<Record>, dropped: Counter) -> Self {
        Self(Some(Arc::new(Recorder { ratio, queue, dropped })))
    }

    /// Begins the span of a request, in its caller's trace or a new one.
    pub(crate) fn request(&self, caller: Option<TraceContext>, name: impl FnOnce() -> String) -> Span {
        let name = || name().into();
        match caller {
            Some(caller) => self.span(caller, Kind::Server, name),
            None => {
                let trace = TraceId::new(NonZeroU128::MIN | fastrand::u128(..));
                let sampled = self.0.as_ref().is_some_and(|recorder| fastrand::f64() < recorder.ratio);
                self.begin(TraceContext { trace, span: new_span(), sampled }, None, Kind::Server, name)
            }
        }
    }

    /// Begins a child span.
    pub(crate) fn span(&self, parent: TraceContext, kind: Kind, name: impl FnOnce() -> Cow<'static, str>) -> Span {
        // A span that is not recorded has no id of its own.
        let is_recorded = parent.sampled && self.0.is_some();
        let context = if is_recorded { TraceContext { span: new_span(), ..parent } } else { parent };
        self.begin(context, Some(parent.span), kind, name)
    }

    fn begin(
        &self,
        context: TraceContext,
        parent: Option<SpanId>,
        kind: Kind,
        name: impl FnOnce() -> Cow<'static, str>,
    ) -> Span {
        let recorder = if context.sampled { self.0.as_ref() } else { None };
        let recording = recorder.map(|recorder| {
            let record = Record {
                context,
                parent,
                kind,
                name: name(),
                began: wall_clock(),
                took: Duration::ZERO,
                attributes: Vec::new(),
                failed: false,
            };
            Box::new(Recording { recorder: Arc::clone(recorder), since: Instant::now(), record })
        });
        Span { context, recording }
    }
}

fn new_span() -> SpanId {
    SpanId::new(NonZeroU64::MIN | fastrand::u64(..))
}

#[expect(clippy::disallowed_methods, reason = "spans of several nodes are compared, to less than a millisecond")]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}

/// A piece of work. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Span {
    context: TraceContext,
    recording: Option<Box<Recording>>,
}

#[derive(Debug)]
struct Recording {
    recorder: Arc<Recorder>,
    since: Instant,
    record: Record,
}

impl Span {
    /// The trace context to send to other nodes, or `None` if the trace is not sampled.
    pub(crate) fn context_to_propagate(&self) -> Option<TraceContext> {
        if self.context.sampled { Some(self.context) } else { None }
    }

    /// Runs a future as part of this span.
    pub(crate) fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let tracer = Tracer(self.recording.as_ref().map(|recording| Arc::clone(&recording.recorder)));
        CURRENT.scope(Current { context: self.context, tracer }, work)
    }

    pub(crate) fn set_attribute(&mut self, name: &'static str, value: impl Into<Value>) {
        if let Some(recording) = &mut self.recording {
            recording.record.attributes.push((name, value.into()));
        }
    }

    /// Marks the span as failed, for errors that the caller didn't cause.
    pub(crate) fn fail(&mut self) {
        if let Some(recording) = &mut self.recording {
            recording.record.failed = true;
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(recording) = self.recording.take() {
            let Recording { recorder, since, mut record } = *recording;
            record.took = since.elapsed();
            if recorder.queue.try_send(record).is_err() {
                recorder.dropped.inc();
            }
        }
    }
}

/// A span that has ended.
#[derive(Debug)]
pub(crate) struct Record {
    /// The trace context, with the span's own id.
    pub(crate) context: TraceContext,
    /// `None` for the root of the trace.
    pub(crate) parent: Option<SpanId>,
    pub(crate) kind: Kind,
    pub(crate) name: Cow<'static, str>,
    pub(crate) began: SystemTime,
    pub(crate) took: Duration,
    pub(crate) attributes: Vec<(&'static str, Value)>,
    pub(crate) failed: bool,
}

/// The role of a span, as in OpenTelemetry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Internal,
    /// Handles a request.
    Server,
    /// The span covers a call to another node.
    Client,
}

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// A constant, never user input.
    Text(&'static str),
    Number(u64),
}

impl From<&'static str> for Value {
    fn from(text: &'static str) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALLER: &str = "00-0af7651916cd43dd8448eb211c80319c-00b7ad6b71692033-01";

    fn caller() -> TraceContext {
        TraceContext::parse(CALLER).expect("a valid traceparent")
    }

    fn tracer(ratio: f64, capacity: usize) -> (Tracer, mpsc::Receiver<Record>, Counter) {
        let (sender, receiver) = mpsc::channel(capacity);
        let dropped = Counter::default();
        (Tracer::new(ratio, sender, dropped.clone()), receiver, dropped)
    }

    #[tokio::test]
    async fn spans_of_a_request_are_in_its_callers_trace() {
        let (tracer, mut records, _) = tracer(0.0, 8);
        let request = tracer.request(Some(caller()), || "GET /".to_owned());
        request
            .scope(async {
                let mut child = span(Kind::Internal, "part").expect("of a request");
                child.set_attribute("number", 7);
                child.fail();
            })
            .await;
        drop(request);
        let child = records.try_recv().expect("the part");
        let request = records.try_recv().expect("the request");
        assert_eq!([child.context.trace, request.context.trace], [caller().trace; 2]);
        assert_eq!(child.parent, Some(request.context.span));
        assert_eq!(request.parent, Some(caller().span));
        assert_eq!((child.kind, child.name.as_ref(), child.failed), (Kind::Internal, "part", true));
        assert_eq!(child.attributes, [("number", Value::Number(7))]);
        assert_eq!((request.kind, request.name.as_ref(), request.failed), (Kind::Server, "GET /", false));
        assert!(span(Kind::Internal, "part").is_none() && current().is_none(), "outside of a request");
    }

    #[tokio::test]
    async fn the_caller_or_the_ratio_decides_whether_a_trace_is_recorded() {
        let unsampled = TraceContext { sampled: false, ..caller() };
        for (ratio, caller, is_recorded) in
            [(0.0, None, false), (1.0, None, true), (0.0, Some(caller()), true), (1.0, Some(unsampled), false)]
        {
            let (tracer, mut records, _) = tracer(ratio, 8);
            let request = tracer.request(caller, || "GET /".to_owned());
            assert_eq!(request.context_to_propagate().is_some(), is_recorded);
            request.scope(async { drop(span(Kind::Client, "part")) }).await;
            drop(request);
            assert_eq!(std::iter::from_fn(|| records.try_recv().ok()).count(), if is_recorded { 2 } else { 0 });
        }
    }

    #[tokio::test]
    async fn a_node_that_records_nothing_passes_on_the_callers_context() {
        let request = Tracer::default().request(Some(caller()), || unreachable!("the name is not needed"));
        assert_eq!(request.scope(async { current() }).await, Some(caller()));
        assert_eq!(request.context_to_propagate(), Some(caller()));
        let request = Tracer::default().request(None, || unreachable!("the name is not needed"));
        assert!(request.scope(async { current() }).await.is_some(), "requests always have an id");
        assert_eq!(request.context_to_propagate(), None);
    }

    #[test]
    fn spans_are_dropped_and_counted_when_the_queue_is_full() {
        let (tracer, records, dropped) = tracer(1.0, 2);
        for _ in 0..5 {
            drop(tracer.request(None, String::new));
        }
        assert_eq!((records.len(), dropped.get()), (2, 3));
    }
}
