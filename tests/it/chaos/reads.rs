//! Workload: reads at one voter, each of which must fail or see every publish that was acknowledged before it began.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::client::{Request, WorkloadClient};
use super::history::Message;
use super::violation::Violation;
use super::worker::Worker;

const PAUSE: Duration = Duration::from_millis(300);

/// `acknowledged` has the message whose publish was acknowledged last.
pub(super) fn start(
    mut client: WorkloadClient,
    node: String,
    acknowledged: watch::Receiver<Option<Message>>,
) -> Worker<()> {
    Worker::start(|stop| async move {
        while stop.run_until_cancelled(sleep(PAUSE)).await.is_some() {
            let Some(message) = acknowledged.borrow().clone() else { continue };
            let Ok(topic) = client.send(&node, &Request::get(&format!("/topics/{}", message.topic))).await else {
                continue;
            };

            if topic.status == 404 || (topic.status == 200 && topic.json()["nextSeq"].as_u64() <= Some(message.seq)) {
                return client.context.recorder.report(Violation::StaleRead { node, key: message.key });
            }
        }
    })
}
