//! Checks that subscribers get new messages while a fault lasts, even if their node runs but can't deliver.

use std::time::Duration;

use fastrand::Rng;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::timeout;

use super::client::WorkloadClient;
use super::context::Context;
use super::coverage::CoveragePoint;
use super::event_source::EventSource;
use super::fault::FaultPhase;
use super::topics::{Topics, text};
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{DEADLINE, with_timeout};

/// Fault phases that are shorter than this are not checked. The check keeps a fault active until the subscribers have
/// moved to another node, which would turn every brief fault into a long one.
const PHASE_MIN: Duration = Duration::from_secs(7);

/// Keeps one subscriber on each node, because it isn't known in advance which node a partition will cut off from the
/// leader.
pub(super) struct DeliveryCheck {
    context: Context,
    subscribers: Vec<Subscriber>,
}

struct Subscriber {
    /// When the subscriber's latest message was created.
    newest: watch::Receiver<Timestamp>,
    _reader: Worker<()>,
}

impl DeliveryCheck {
    pub(super) fn applies_to(phase: &FaultPhase, nodes: usize) -> bool {
        let strands_subscribers = phase.faults.iter().any(|fault| fault.strands_subscribers());
        strands_subscribers && phase.leaves_majority(nodes) && phase.duration >= PHASE_MIN
    }

    /// Opens the streams. Call it before the faults begin.
    pub(super) async fn start(context: &Context) -> Self {
        let path = format!("/sse?topic={}", Topics::of(&context.scenario).unbounded.join("&topic="));
        let mut rng = Rng::with_seed(context.scenario.seed);

        let mut subscribers = Vec::new();
        for node in 0..context.scenario.nodes {
            let mut source = EventSource::new(WorkloadClient::new(context, &mut rng), &path).starting_at(node);
            with_timeout("a stream opens", source.next()).await.expect("the stream is allowed");
            let (sender, newest) = watch::channel(Timestamp::MIN);
            subscribers.push(Subscriber { newest, _reader: Worker::start(|_| read(source, sender)) });
        }
        Self { context: context.clone(), subscribers }
    }

    /// Waits until each subscriber has a message that is published from now on. Call it before the faults end.
    pub(super) async fn finish(self) {
        let now = Timestamp::now();
        for (node, mut subscriber) in self.subscribers.into_iter().enumerate() {
            let delivery = subscriber.newest.wait_for(|created| *created > now);
            if !matches!(timeout(DEADLINE, delivery).await, Ok(Ok(_))) {
                self.context.recorder.report(Violation::StrandedSubscriber { node });
            }
        }
    }
}

async fn read(mut source: EventSource, newest: watch::Sender<Timestamp>) {
    while let Ok(event) = source.next().await {
        if event.kind == "message" {
            newest.send_replace(text(&event.json()["createdAt"]).parse().expect("a time"));
        } else if event.kind == "repl.move" {
            source.client.context.recorder.cover(CoveragePoint::MovedDuringFault);
        }
    }
}
