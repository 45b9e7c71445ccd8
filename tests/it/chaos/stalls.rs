//! Checks that stalls are reported: if an activity makes no progress for 30 s, a finding (a health warning) must name
//! it, and no node may report "Healthy".

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::topics::text;
use super::violation::Violation;
use super::worker::Worker;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// After this many polls of the nodes' health, a stall must be reported. Polls are counted instead of seconds, so that
/// a delay of the test itself is not blamed on the nodes.
const STALL_SAMPLES: u32 = 30;
pub(super) const STALL_LIMIT: Duration = SAMPLE_INTERVAL.saturating_mul(STALL_SAMPLES);

/// The findings that mean that the cluster can't write at all. Each of them explains any stall.
const OUTAGES: [&str; 5] = ["no_quorum", "no_leader", "publishes_refused", "disk_full", "disk_stalled"];

/// Something that must keep making progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Publishes,
    /// Publishing the rows of the outbox.
    Outbox,
    Webhook,
    Repair,
    /// Freeing the disk space of deleted topics.
    Space,
}

/// Tracks the activities that have pending work.
#[derive(Clone, Debug, Default)]
pub(super) struct ProgressTracker(Arc<Mutex<BTreeMap<Activity, Stall>>>);

/// Counts the samples since an activity last made progress.
#[derive(Clone, Copy, Debug, Default)]
struct Stall {
    all: u32,
    /// For how many polls in a row no finding has explained the stall.
    unexplained: u32,
}

/// The finding codes of each node that responded.
type Sample = Vec<BTreeSet<String>>;

impl Activity {
    fn is_named_by(self, finding: &str) -> bool {
        let is_own = match self {
            Self::Publishes => false,
            Self::Outbox => finding == "outbox_failing",
            Self::Webhook => finding == "webhook_failing",
            Self::Repair => finding == "store_damaged",
            Self::Space => finding.contains("backup"),
        };
        is_own || OUTAGES.contains(&finding)
    }
}

impl ProgressTracker {
    /// Records whether an activity has pending work.
    pub(super) fn set_pending(&self, activity: Activity, is_pending: bool) {
        if is_pending {
            self.0.lock().entry(activity).or_default();
        } else {
            self.0.lock().remove(&activity);
        }
    }

    pub(super) fn record_progress(&self, activity: Activity) {
        self.0.lock().entry(activity).and_modify(|stall| *stall = Stall::default());
    }

    /// Whether the activity has stalled for so long that the check for a matching finding has run.
    pub(super) fn is_stalled(&self, activity: Activity) -> bool {
        self.0.lock().get(&activity).is_some_and(|stall| stall.all > STALL_SAMPLES)
    }

    /// Returns the activities whose stall has just reached the limit, each with whether a finding explains it.
    fn evaluate(&self, sample: &Sample) -> Vec<(Activity, bool)> {
        let mut results = Vec::new();
        for (activity, stall) in self.0.lock().iter_mut() {
            let is_named = sample.iter().flatten().any(|finding| activity.is_named_by(finding));
            let is_any_node_healthy = sample.iter().any(BTreeSet::is_empty);
            let is_explained = sample.is_empty() || (is_named && !is_any_node_healthy);

            stall.all += 1;
            stall.unexplained = if is_explained { 0 } else { stall.unexplained + 1 };
            if stall.unexplained == STALL_SAMPLES {
                results.push((*activity, false));
            } else if stall.all == STALL_SAMPLES && is_named {
                results.push((*activity, true));
            }
        }
        results
    }
}

/// Polls all nodes for their findings, as an operator's monitoring would. The worker returns every code that it has
/// seen.
pub(super) fn watch(mut client: WorkloadClient) -> Worker<BTreeSet<String>> {
    let context = client.context.clone();
    let mut clients: Vec<(String, WorkloadClient)> =
        context.nodes.iter().map(|node| (node.clone(), client.fork())).collect();

    Worker::start(|stop: CancellationToken| async move {
        let mut ticks = interval(SAMPLE_INTERVAL);
        let mut seen = BTreeSet::new();
        let mut last = Sample::new();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let responses = join_all(clients.iter_mut().map(|(node, client)| findings(client, node))).await;
            let sample: Sample = responses.into_iter().flatten().collect();
            for (activity, is_explained) in context.progress.evaluate(&sample) {
                if is_explained {
                    context.recorder.cover(CoveragePoint::ReportedStall(activity));
                } else {
                    context.recorder.report(Violation::UnreportedStall(activity));
                }
            }

            seen.extend(sample.iter().flatten().cloned());
            if sample != last {
                context.recorder.log(format_args!("findings: {sample:?}"));
                last = sample;
            }
        }
        seen
    })
}

/// The finding codes of a node, or `None` if it doesn't respond.
pub(super) async fn findings(client: &mut WorkloadClient, node: &str) -> Option<BTreeSet<String>> {
    let response = timeout(2 * SAMPLE_INTERVAL, client.send(node, &Request::get("/cluster"))).await.ok()?;
    let response = response.ok().filter(|response| response.status == 200)?;
    Some(response.json()["health"]["findings"].as_array()?.iter().map(|finding| text(&finding["code"])).collect())
}

#[test]
fn a_stall_counts_as_reported_only_if_a_health_finding_matches_it_and_no_node_reports_healthy() {
    let results = |nodes: &[&[&str]]| {
        let sample = nodes.iter().map(|codes| codes.iter().map(|&code| code.to_owned()).collect()).collect();
        let progress = ProgressTracker::default();
        progress.set_pending(Activity::Outbox, true);
        let early: Vec<_> = (1..STALL_SAMPLES).flat_map(|_| progress.evaluate(&sample)).collect();
        assert_eq!(early, []);
        progress.evaluate(&sample)
    };

    assert_eq!(results(&[&["outbox_failing"], &["no_leader"]]), [(Activity::Outbox, true)]);
    assert_eq!(results(&[&["outbox_failing"], &[]]), [(Activity::Outbox, false)]);
    assert_eq!(results(&[&["webhook_failing"]]), [(Activity::Outbox, false)]);
    assert_eq!(results(&[]), []);
}
