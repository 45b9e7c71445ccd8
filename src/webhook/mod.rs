//! The webhook: the leader posts the messages of some topics to a URL that the operator has configured.
//!
//! It reads them as any subscriber does, from a stream. The cluster remembers how far the receiver has acknowledged them, so
//! the next leader goes on from there. This is *not* a queue of its own: messages wait only as long as their topics retain
//! them, and what has expired is named as a gap.
//!
//! Invariants:
//! - One request at a time, in the order of the log. It is repeated, with the same body, until it is acknowledged.
//! - The saved position is never ahead of what was acknowledged.
//! - Neither the secret nor the URL, which may hold one, appears in an error.

mod batch;
mod receiver;
mod signature;

use std::convert::Infallible;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use url::Url;

use self::batch::{Batch, Batches};
use self::receiver::Receiver;
pub(crate) use self::signature::Secrets;
use crate::domain::{Cursor, Selection, Timestamp};
use crate::node::Node;
use crate::node::write::WriteError;
use crate::text::with_causes;

/// The pause after a failure, which doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The least time between two writes of the position. What was acknowledged since the last is sent again by the next leader.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) url: Url,
    pub(crate) selection: Selection,
    pub(crate) secret_file: PathBuf,
    /// If the cluster has never had a webhook, it starts with the messages since this time.
    pub(crate) since: Timestamp,
}

/// The webhook of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Webhook(watch::Sender<Status>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    /// Messages that were acknowledged.
    pub(crate) delivered: u64,
    pub(crate) failures: u64,
    pub(crate) gaps: u64,
    /// When the oldest message that waits was published. `None` if none does, or this node isn't the leader.
    pub(crate) oldest: Option<Timestamp>,
    /// Why the last attempt has failed.
    pub(crate) failure: Option<String>,
}

#[derive(Debug, Error)]
#[error("can't record where the webhook starts")]
struct StartError(#[source] WriteError);

impl Status {
    pub(crate) fn lag(&self) -> Duration {
        self.oldest.map_or(Duration::ZERO, |oldest| Timestamp::now().since(oldest))
    }
}

impl Webhook {
    pub(crate) fn status(&self) -> Status {
        self.0.borrow().clone()
    }

    /// Delivers whenever this node is the leader. Never completes.
    pub(crate) async fn run(self, node: Node, options: Options) {
        let mut receiver = Receiver::new(options.url.clone(), options.secret_file.clone());
        loop {
            node.while_leading(self.lead(&node, &options, &mut receiver)).await;
            self.0.send_modify(|status| (status.oldest, status.failure) = (None, None));
        }
    }

    async fn lead(&self, node: &Node, options: &Options, receiver: &mut Receiver) -> Infallible {
        let start = loop {
            match node.webhook_start(&options.selection, options.since, Instant::now() + WRITE_TIMEOUT).await {
                Ok(start) => break start,
                Err(error) => self.fail(&StartError(error)),
            }
            sleep(BACKOFF_MIN).await;
        };
        self.succeed();
        let (acknowledged, unsaved) = watch::channel(start);
        let deliver = async {
            let mut batches = Batches::new(node, &options.selection, start);
            loop {
                let batch = batches.next().await;
                if !batch.is_empty() {
                    self.deliver(&batch, receiver).await;
                }
                acknowledged.send_if_modified(|cursor| std::mem::replace(cursor, batch.end) != batch.end);
            }
        };
        tokio::select! {
            never = deliver => never,
            never = save(node, unsaved) => never,
        }
    }

    /// Returns once the receiver has acknowledged the batch.
    async fn deliver(&self, batch: &Batch, receiver: &mut Receiver) {
        self.0.send_modify(|status| status.oldest = Some(batch.published_at().unwrap_or_else(Timestamp::now)));
        if let Some(gap) = &batch.gap {
            warn!(gap, "the webhook tells its receiver of a gap");
            self.0.send_modify(|status| status.gaps += 1);
        }
        let (body, mut backoff) = (batch.body(), BACKOFF_MIN);
        while let Err(error) = receiver.post(&body).await {
            self.fail(&error);
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
        self.succeed();
        self.0.send_modify(|status| {
            status.delivered += batch.messages.len() as u64;
            status.oldest = None;
        });
    }

    fn fail(&self, error: &(dyn Error + 'static)) {
        let failure = Some(with_causes(error));
        if self.0.borrow().failure != failure {
            warn!(error, "the webhook fails, and keeps trying");
        }
        self.0.send_modify(|status| (status.failure, status.failures) = (failure, status.failures + 1));
    }

    fn succeed(&self) {
        if self.0.send_if_modified(|status| status.failure.take().is_some()) {
            info!("the webhook works again");
        }
    }
}

/// Has the cluster remember what is acknowledged. An idle webhook writes nothing.
async fn save(node: &Node, mut acknowledged: watch::Receiver<Cursor>) -> Infallible {
    loop {
        acknowledged.changed().await.expect("its sender lives as long as this future");
        let cursor = *acknowledged.borrow_and_update();
        if node.advance_webhook(cursor, Instant::now() + WRITE_TIMEOUT).await.is_err() {
            acknowledged.mark_changed();
        }
        sleep(SAVE_INTERVAL).await;
    }
}
