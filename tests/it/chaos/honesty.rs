//! Honesty: whatever stands still for 30 s has a finding that names it, and no node says "Healthy" meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::scene::Actor;
use super::situation::Situation;
use super::topics::text;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// In samples, so that a test that is itself held up doesn't blame the nodes.
const STANDSTILL_SAMPLES: u32 = 30;
pub(super) const STANDSTILL: Duration = SAMPLE_INTERVAL.saturating_mul(STANDSTILL_SAMPLES);

/// The findings that explain why nothing is written, and so why anything stands still.
const OUTAGES: [&str; 5] = ["no_quorum", "no_leader", "publishes_refused", "disk_full", "disk_stalled"];

/// Something that has to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Flow {
    Publishes,
    /// Of the outbox.
    Rows,
    Webhook,
    Repair,
    /// Freeing it.
    Space,
}

/// The flows for which something waits.
#[derive(Clone, Debug, Default)]
pub(super) struct Flows(Arc<Mutex<BTreeMap<Flow, Standstill>>>);

/// The samples since a flow has last moved.
#[derive(Clone, Copy, Debug, Default)]
struct Standstill {
    all: u32,
    /// In a row, up to now.
    unexplained: u32,
}

/// The codes of the findings of each node that has answered.
type Sample = Vec<BTreeSet<String>>;

impl Flow {
    fn is_named_by(self, finding: &str) -> bool {
        let is_own = match self {
            Self::Publishes => false,
            Self::Rows => ["outbox_failing", "outbox_held"].contains(&finding),
            Self::Webhook => finding == "webhook_failing",
            Self::Repair => finding == "store_damaged",
            Self::Space => finding.contains("backup"),
        };
        is_own || OUTAGES.contains(&finding)
    }
}

impl Flows {
    /// Says whether something waits for a flow.
    pub(super) fn expect(&self, flow: Flow, is_awaited: bool) {
        if is_awaited {
            self.lock().entry(flow).or_default();
        } else {
            self.lock().remove(&flow);
        }
    }

    pub(super) fn moved(&self, flow: Flow) {
        self.lock().entry(flow).and_modify(|standstill| *standstill = Standstill::default());
    }

    /// Whether it has been judged, for better or worse.
    pub(super) fn stands_still(&self, flow: Flow) -> bool {
        self.lock().get(&flow).is_some_and(|standstill| standstill.all > STANDSTILL_SAMPLES)
    }

    /// Returns the flows that have now stood still for long, each with whether that is explained.
    fn judge(&self, sample: &Sample) -> Vec<(Flow, bool)> {
        let mut verdicts = Vec::new();
        for (flow, standstill) in self.lock().iter_mut() {
            let is_named = sample.iter().flatten().any(|finding| flow.is_named_by(finding));
            let is_explained = sample.is_empty() || is_named && !sample.iter().any(BTreeSet::is_empty);
            standstill.all += 1;
            standstill.unexplained = if is_explained { 0 } else { standstill.unexplained + 1 };
            if standstill.unexplained == STANDSTILL_SAMPLES {
                verdicts.push((*flow, false));
            } else if standstill.all == STANDSTILL_SAMPLES && is_named {
                verdicts.push((*flow, true));
            }
        }
        verdicts
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Flow, Standstill>> {
        self.0.lock().expect("no panic")
    }
}

/// Asks all nodes for their findings, as an operator would. Returns the codes of all that it has seen.
pub(super) fn watch(mut caller: Caller) -> Actor<BTreeSet<String>> {
    let scene = caller.scene.clone();
    let mut callers: Vec<(String, Caller)> = scene.nodes.iter().map(|node| (node.clone(), caller.fork())).collect();
    Actor::start(|stop: CancellationToken| async move {
        let (mut ticks, mut seen, mut last) = (interval(SAMPLE_INTERVAL), BTreeSet::new(), Sample::new());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let answers = join_all(callers.iter_mut().map(|(node, caller)| findings(caller, node))).await;
            let sample: Sample = answers.into_iter().flatten().collect();
            for (flow, is_explained) in scene.flows.judge(&sample) {
                match is_explained {
                    true => scene.journal.count(Situation::NamedStandstill(flow)),
                    false => scene.journal.breach(Breach::SilentStandstill(flow)),
                }
            }
            seen.extend(sample.iter().flatten().cloned());
            if sample != last {
                scene.journal.note(format_args!("findings: {sample:?}"));
                last = sample;
            }
        }
        seen
    })
}

/// `None` if the node doesn't answer.
pub(super) async fn findings(caller: &mut Caller, node: &str) -> Option<BTreeSet<String>> {
    let response = timeout(2 * SAMPLE_INTERVAL, caller.call(node, &Call::get("/cluster"))).await.ok()?;
    let response = response.ok().filter(|response| response.status == 200)?;
    Some(response.json()["health"]["findings"].as_array()?.iter().map(|finding| text(&finding["code"])).collect())
}

#[test]
fn a_standstill_is_explained_only_by_its_own_finding_while_no_node_says_healthy() {
    let verdicts = |nodes: &[&[&str]]| {
        let sample = nodes.iter().map(|codes| codes.iter().map(|&code| code.to_owned()).collect()).collect();
        let flows = Flows::default();
        flows.expect(Flow::Rows, true);
        let early: Vec<_> = (1..STANDSTILL_SAMPLES).flat_map(|_| flows.judge(&sample)).collect();
        assert_eq!(early, []);
        flows.judge(&sample)
    };
    assert_eq!(verdicts(&[&["outbox_failing"], &["no_leader"]]), [(Flow::Rows, true)]);
    assert_eq!(verdicts(&[&["outbox_failing"], &[]]), [(Flow::Rows, false)]);
    assert_eq!(verdicts(&[&["webhook_failing"]]), [(Flow::Rows, false)]);
    assert_eq!(verdicts(&[]), []);
}
