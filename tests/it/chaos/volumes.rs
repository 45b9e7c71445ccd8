//! A platform restores the volumes of all nodes from snapshots, without telling the nodes.
//!
//! This loses acknowledged messages by design, so it comes after the checks of the history.

use super::coverage::CoveragePoint;
use super::testbed::Testbed;
use super::violation::Violation;
use crate::support::backup::{roll_back_all, snapshot_all};
use crate::support::cluster::{Observation, Subscriber, Subscription};

const TOPIC: &str = "restored";

/// Checks that no lost id is used again, and that a reader of the lost messages gets a gap and all new ones.
pub(super) async fn restore(testbed: &mut Testbed) {
    let cluster = &mut testbed.cluster;
    let client = cluster.client.clone();
    let url = cluster.url(0).to_owned();
    testbed.recorder.log("the volumes are restored");

    client.ensure_topic(&url, TOPIC).await;
    let copies = snapshot_all(cluster).await;
    let lost = client.publish_all(&url, TOPIC, 0..3).await;
    roll_back_all(cluster, &copies).await;
    let new = client.publish_all(&url, TOPIC, 3..8).await;
    testbed.recorder.cover(CoveragePoint::VolumesRestored);

    if let Some(reused) = new.iter().find(|message| lost.iter().any(|lost| lost.id == message.id)) {
        return testbed.recorder.report(Violation::IdReused { id: reused.id.clone() });
    }

    let subscription = Subscription::new([url.as_str()], &format!("/sse?topic={TOPIC}"));
    let reader = Subscriber::start(&client, subscription.after(&lost[2].id));
    let has_last = |seen: &[Observation]| {
        seen.iter().filter_map(Observation::as_event).any(|event| event.id == new[4].id).then_some(())
    };
    reader.wait_until("the last new message", has_last).await;

    let has_gap = reader.events().iter().any(|event| event.kind == "repl.gap" && event.json()["reason"] == "epoch");
    if !has_gap || !reader.ids().iter().eq(new.iter().map(|message| &message.id)) {
        testbed.recorder.report(Violation::LostCursorAccepted { received: reader.ids() });
    }
}
