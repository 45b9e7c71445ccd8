//! The webhook: the leader posts the messages of some topics to a URL that the operator has configured.
//!
//! The leader reads the messages from a [feed](crate::node::WebhookFeed), a page at a time, and posts them to the
//! *receiver* at that URL. The replicated state has how far the receiver has acknowledged them, and a backlog of those
//! that their topics have evicted since. The next leader therefore resumes without a loss.
//!
//! Invariants:
//! - Requests are sent one at a time, in log order. Each message is either acknowledged or covered by a gap.
//! - Messages that were deleted or have expired are left out, unless the receiver keeps up.
//! - The saved position is never ahead of what was acknowledged.
//! - Errors contain neither the secret nor the URL, which may include a secret.
//!
//! | file | content |
//! |---|---|
//! | `courier` | the leader's loop |
//! | `queue`, `gap` | the unacknowledged messages and gaps, and their batches |
//! | `portable` | JSON that any receiver can decode |
//! | `pace` | the size of a batch, and the wait after a failure |
//! | `receiver`, `signature` | sending and signing a request |

mod courier;
mod gap;
mod pace;
mod portable;
mod queue;
mod receiver;
mod signature;

use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use thiserror::Error;
use tokio::time::{Instant, sleep};
use tracing::warn;

use self::courier::Courier;
use self::pace::BACKOFF;
use self::receiver::Receiver;
pub(crate) use self::signature::Secrets;
use crate::domain::{Selection, Timestamp};
use crate::node::{Node, WriteError};
use crate::text::{Input, Placeholders, SecretUrl, with_causes};

/// The minimum interval between two saves of the cursor. The next leader delivers again what was acknowledged after the
/// last save.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) url: SecretUrl,
    pub(crate) selection: Selection,
    pub(crate) secrets: Input,
    pub(crate) placeholders: Placeholders,
    /// Where delivery starts if the cluster has never had a webhook: with the messages published since this time.
    pub(crate) since: Timestamp,
}

#[derive(Debug, Error)]
#[error("can't record where the webhook starts")]
struct StartError(#[source] WriteError);

/// Delivers whenever this node is the leader. Never completes.
pub(crate) async fn run(node: &Node, options: &Options) {
    let mut receiver = Receiver::new(options.url.clone(), options.secrets.clone(), options.placeholders);
    node.webhook().update(|status| status.is_on = true);
    loop {
        // Clear the state from this node's previous term as leader, even if that term ended in a panic.
        node.webhook().acknowledged.send_replace(None);
        node.webhook().update(|status| {
            status.oldest = None;
            status.clear_failure();
        });
        node.while_leading(lead(node, options, &mut receiver)).await;
    }
}

async fn lead(node: &Node, options: &Options, receiver: &mut Receiver) -> Infallible {
    let start = loop {
        match node.load_or_init_webhook_cursor(&options.selection, options.since, Instant::now() + WRITE_TIMEOUT).await
        {
            Ok(start) => break start,
            Err(error) => record_failure(node, &StartError(error)),
        }
        sleep(BACKOFF.min).await;
    };
    node.webhook().update(|status| status.failure = None);

    let courier = Courier::new(node, receiver, &options.selection, start);
    tokio::select! {
        never = courier.run() => never,
        never = keep_cursor_saved(node) => never,
    }
}

fn record_failure(node: &Node, error: &(dyn Error + 'static)) {
    let failure = Some(with_causes(error));
    if node.webhook().status().failure != failure {
        warn!(error, "the webhook fails, and keeps trying");
    }

    node.webhook().update(|status| {
        status.failure = failure;
        status.failures += 1;
    });
}

/// Saves the acknowledged cursor in the cluster as it advances. An idle webhook writes nothing.
async fn keep_cursor_saved(node: &Node) -> Infallible {
    let mut cursors = node.webhook().acknowledged.subscribe();
    let mut saved = None;
    loop {
        let acknowledged = *cursors.wait_for(|cursor| *cursor != saved).await.expect("the node owns the sender");
        if let Some(cursor) = acknowledged
            && node.save_webhook_cursor(cursor, Instant::now() + WRITE_TIMEOUT).await.is_ok()
        {
            saved = acknowledged;
        }
        sleep(SAVE_INTERVAL).await;
    }
}
