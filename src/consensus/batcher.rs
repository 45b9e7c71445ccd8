//! Batches commands: those that arrive while earlier batches are in flight are sent as one log entry or one RPC.
//!
//! A single command is sent at once. Under load, batches grow while they wait for the [`SendWindow`].

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use super::send_window::{Pacing, SendWindow};
use super::types::{ProposeError, Proposed};
use crate::state::EncodedCommand;

/// Maximum number of commands in a batch.
const BATCH_COMMANDS_MAX: usize = 1024;

/// Size limit of a batch. A larger request is sent alone.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The capacity of the request queue. When the queue is full, callers wait.
const QUEUED_REQUESTS_MAX: usize = 16 * 1024;

/// The maximum number of times that [`coalesce`] yields to let more requests join a batch. This bounds the delay of the
/// first request.
const COALESCE_YIELDS_MAX: usize = 16;

/// The batch size at which [`coalesce`] stops waiting. Larger batches are no cheaper per byte.
const TARGET_BATCH_BYTES: usize = 64 * 1024;

type Reply = oneshot::Sender<Result<Proposed, ProposeError>>;

/// One caller's commands, which must stay in the same batch. `context` is extra data for sending them, such as a
/// deadline.
struct Request<T> {
    commands: Vec<EncodedCommand>,
    context: T,
    reply: Reply,
}

impl<T> Request<T> {
    fn bytes(&self) -> usize {
        self.commands.iter().map(|command| command.as_bytes().len()).sum()
    }
}

/// A queue of requests that are sent in batches. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Batcher<T>(mpsc::Sender<Request<T>>);

impl<T: Send + 'static> Batcher<T> {
    /// Returns the queue, and the task that drains it until every handle is dropped. The task calls `send` for each
    /// batch in order, and runs `window_size` of the returned futures at a time, or more if the network adds a long
    /// `latency` to each.
    pub(crate) fn new<F>(
        window_size: usize,
        latency: impl Fn() -> Duration + Send,
        send: impl Fn(Vec<EncodedCommand>, Vec<T>) -> F + Send,
    ) -> (Self, impl Future<Output = ()> + Send)
    where
        F: Future<Output = Result<Proposed, ProposeError>> + Send + 'static,
    {
        let (queue, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        (Self(queue), run(SendWindow::new(window_size, Pacing::Even), latency, send, requests))
    }

    /// Queues commands that must stay together and in this order. Returns their outcomes.
    pub(crate) async fn propose(&self, commands: Vec<EncodedCommand>, context: T) -> Result<Proposed, ProposeError> {
        let (reply, wait) = oneshot::channel();
        self.0.send(Request { commands, context, reply }).await.map_err(|_| ProposeError::Stopping)?;
        // A closed channel means that the request was dropped with the queue, and so was never sent.
        wait.await.unwrap_or(Err(ProposeError::Stopping))
    }
}

async fn run<T, F>(
    mut window: SendWindow,
    latency: impl Fn() -> Duration,
    send: impl Fn(Vec<EncodedCommand>, Vec<T>) -> F,
    mut queue: mpsc::Receiver<Request<T>>,
) where
    F: Future<Output = Result<Proposed, ProposeError>> + Send + 'static,
{
    let mut carried_over = None;
    loop {
        let first = match carried_over.take() {
            Some(request) => Some(request),
            None => queue.recv().await,
        };
        let Some(first) = first else { return };

        window.ready(latency()).await;
        coalesce(&queue, first.bytes()).await;
        let (mut batch, next) = fill_batch(first, &mut queue);
        carried_over = next;

        // Drop requests whose caller timed out: it was told that the outcome is unknown, so don't write them now.
        batch.retain(|request| !request.reply.is_closed());
        if batch.is_empty() {
            continue;
        }

        let in_flight = window.record_send(batch.iter().map(Request::bytes).sum());
        let mut commands = Vec::new();
        let mut contexts = Vec::with_capacity(batch.len());
        let mut callers = WaitingCallers(Vec::with_capacity(batch.len()));
        for request in batch {
            callers.0.push((request.commands.len(), request.reply));
            commands.extend(request.commands);
            contexts.push(request.context);
        }

        let sending = send(commands, contexts);
        tokio::spawn(async move {
            let result = sending.await;
            drop(in_flight);
            callers.respond(result);
        });
    }
}

/// Takes more queued requests, up to the limits of a batch. Returns the request that no longer fits separately.
fn fill_batch<T>(first: Request<T>, queue: &mut mpsc::Receiver<Request<T>>) -> (Vec<Request<T>>, Option<Request<T>>) {
    let mut count = first.commands.len();
    let mut bytes = first.bytes();
    let mut batch = vec![first];
    while let Ok(request) = queue.try_recv() {
        count += request.commands.len();
        bytes += request.bytes();
        if count > BATCH_COMMANDS_MAX || bytes > BATCH_BYTES_MAX {
            return (batch, Some(request));
        }
        batch.push(request);
    }
    (batch, None)
}

/// The callers of a batch that is in flight, each with its number of commands.
struct WaitingCallers(Vec<(usize, Reply)>);

impl WaitingCallers {
    fn respond(&mut self, result: Result<Proposed, ProposeError>) {
        let (index, outcomes) = match result {
            Ok(Proposed { index, outcomes }) => (Ok(index), outcomes),
            Err(error) => (Err(error), Vec::new()),
        };

        let mut outcomes = outcomes.into_iter();
        for (count, reply) in self.0.drain(..) {
            let outcomes = outcomes.by_ref().take(count).collect();
            let _ = reply.send(index.map(|index| Proposed { index, outcomes }));
        }
    }
}

impl Drop for WaitingCallers {
    /// Tells any remaining callers that the outcome is unknown, since Raft may have stopped with the batch in flight.
    fn drop(&mut self) {
        self.respond(Err(ProposeError::Unknown));
    }
}

/// Yields to the scheduler until a yield adds no request, or until the batch is large enough if all requests have
/// `first_request_bytes`. Clients that were answered together send their next requests together, and without this the
/// first one would get a batch of its own. Uses no timer, and hardly delays a single request.
///
/// Measured with 64 publishers. One node: 35 commands in an entry instead of 15, and a third less CPU time for each.
/// Three nodes, batches that followers forward to the leader: 22 commands instead of 14.
pub(crate) async fn coalesce<T>(queue: &mpsc::Receiver<T>, first_request_bytes: usize) {
    let mut waiting = queue.len();
    for _ in 0..COALESCE_YIELDS_MAX {
        if (waiting + 1) * first_request_bytes >= TARGET_BATCH_BYTES {
            return;
        }

        yield_now().await;
        let before = std::mem::replace(&mut waiting, queue.len());
        if waiting <= before {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::domain::LogIndex;
    use crate::state::{Command, Reply};

    #[tokio::test]
    async fn commands_whose_caller_has_given_up_are_not_sent() {
        let (sent, mut batches) = mpsc::unbounded_channel();
        let send = move |_, contexts: Vec<u8>| {
            let (respond, response) = oneshot::channel();
            sent.send((contexts, respond)).expect("the test waits");
            async { response.await.expect("the test answers") }
        };
        let (batcher, batching) = Batcher::new(1, || Duration::ZERO, send);
        tokio::spawn(batching);
        let propose = |context| {
            // Any command will do: a tick only expires old data.
            let (batcher, command) = (batcher.clone(), Command::Tick.encode());
            async move { batcher.propose(vec![command], context).await }
        };

        let first = tokio::spawn(propose(1));
        let (contexts, respond) = batches.recv().await.expect("a batch");
        assert_eq!(contexts, [1]);
        assert_eq!(propose(2).now_or_never(), None);
        let third = tokio::spawn(propose(3));
        let proposed = Proposed { index: LogIndex::new(7), outcomes: vec![Ok(Reply::Done)] };
        respond.send(Ok(proposed.clone())).expect("in flight");
        assert_eq!(first.await.expect("no panic"), Ok(proposed));

        let (contexts, respond) = batches.recv().await.expect("a batch");
        assert_eq!(contexts, [3]);
        respond.send(Err(ProposeError::NotLeader)).expect("in flight");
        assert_eq!(third.await.expect("no panic"), Err(ProposeError::NotLeader));
    }

    #[tokio::test]
    async fn coalescing_waits_for_requests_that_are_about_to_arrive() {
        let (sender, mut queue) = mpsc::channel(8);
        let _idle = sender.clone();
        for yields in 0..4 {
            let sender = sender.clone();
            tokio::spawn(async move {
                for _ in 0..yields {
                    yield_now().await;
                }
                sender.send(yields).await.expect("the queue has space");
            });
        }
        coalesce(&queue, 1).await;
        let received: Vec<_> = std::iter::from_fn(|| queue.try_recv().ok()).collect();
        assert_eq!(received, [0, 1, 2, 3]);
    }

    #[tokio::test]
    async fn coalescing_does_not_wait_once_the_batch_is_large_enough() {
        let (sender, queue) = mpsc::channel(8);
        let producer = tokio::spawn(async move { sender.send(()).await });
        coalesce(&queue, TARGET_BATCH_BYTES).await;
        assert_eq!(queue.len(), 0);
        producer.await.expect("no panic").expect("the queue has space");
        coalesce(&queue, TARGET_BATCH_BYTES / 2).await;
        assert_eq!(queue.len(), 1);
    }

    #[tokio::test]
    async fn a_steady_flow_of_requests_does_not_delay_a_batch_forever() {
        let (sender, queue) = mpsc::channel(10 * COALESCE_YIELDS_MAX);
        let producer = tokio::spawn(async move {
            while sender.send(()).await.is_ok() {
                yield_now().await;
            }
        });
        coalesce(&queue, 1).await;
        assert!((COALESCE_YIELDS_MAX - 1..=COALESCE_YIELDS_MAX + 1).contains(&queue.len()), "{}", queue.len());
        drop(queue);
        producer.await.expect("it ends with the queue");
    }
}
