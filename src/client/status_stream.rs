//! The web console's SSE stream (its feed): a sample of the cluster's state every second. Only the latest sample
//! matters, so the stream is not resumed.

use std::collections::VecDeque;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::failover::Failover;
use super::stream::Stream;
use super::{Client, ClientError};

const ROUTE: &str = "/console/feed";

/// A stream that is silent for this long counts as lost, since a node sends a sample every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) enum StatusEvent {
    /// The state of the cluster, its topics and the server.
    Sample(Value),
    /// The connection is lost; the next server is tried.
    Away(Option<ClientError>),
}

/// Samples from one server at a time.
#[derive(Debug)]
pub(crate) struct StatusStream<'a> {
    stream: Option<Stream>,
    samples: VecDeque<Value>,
    failover: Failover<'a>,
}

impl Client {
    /// Subscribes to the samples. Does not connect yet.
    pub(crate) fn feed(&self) -> StatusStream<'_> {
        StatusStream { stream: None, samples: VecDeque::new(), failover: Failover::new(self) }
    }
}

impl StatusStream<'_> {
    /// Waits for the next event. The feed never ends by itself.
    ///
    /// # Errors
    /// A server refuses the request, or none responds within the [retry timeout](super::Options::patience).
    pub(crate) async fn next(&mut self) -> Result<StatusEvent, ClientError> {
        loop {
            if let Some(sample) = self.samples.pop_front() {
                return Ok(StatusEvent::Sample(sample));
            }
            let Some(stream) = &mut self.stream else {
                match self.failover.open(ROUTE, |request| request).await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) => return self.fail_over(Some(error)).await,
                }
                continue;
            };

            let samples = &mut self.samples;
            let received = stream
                .next(IDLE_TIMEOUT, |event, _| samples.extend(serde_json::from_str::<Value>(&event.data).ok()))
                .await;
            match received {
                Ok(()) if self.samples.is_empty() => {}
                Ok(()) => self.failover.connected(),
                Err(error) => return self.fail_over(error).await,
            }
        }
    }

    /// Switches to the next server, with a pause if all have failed.
    async fn fail_over(&mut self, error: Option<ClientError>) -> Result<StatusEvent, ClientError> {
        self.stream = None;
        let (pause, error) = self.failover.failed(None, error).await?;
        sleep(pause).await;
        Ok(StatusEvent::Away(error))
    }
}
