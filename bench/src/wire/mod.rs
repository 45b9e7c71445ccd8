//! Minimal protocol clients, written by hand so that the load generator uses little CPU. A request is one write, and a
//! response usually one read. Only TLS, HTTP/2, gzip and the HTTP/1.1 of a [`Link`] come from libraries.

mod client;
pub(crate) mod http;
mod http2;
mod identity;
pub(crate) mod jetstream;
mod link;
mod multiplex;
mod nats;
pub(crate) mod redis;
mod socket;
mod sse;
mod stream;

use std::net::SocketAddr;

use anyhow::{Error, Result};

pub(crate) use self::client::{Client, TOKEN_SECRET, Transport, token};
pub(crate) use self::identity::{KeyType, SERVER_NAME, identity};
pub(crate) use self::link::{Call, Link, ResponseBody};
pub(crate) use self::multiplex::Multiplexer;
pub(crate) use self::nats::{Ack, SUBJECT, request as nats_request};
pub(crate) use self::redis::command as redis_command;
pub(crate) use self::socket::ByteCount;
pub(crate) use self::sse::Event;
pub(crate) use self::stream::{Stream, SubscribeEndpoint, SubscribedWhen};

/// Where and how to publish.
#[derive(Clone, Debug)]
pub(crate) enum PublishEndpoint {
    Http(http::PublishEndpoint),
    Nats {
        server: SocketAddr,
        ack: Ack,
    },
    /// With `XADD`.
    Redis {
        server: SocketAddr,
    },
}

/// A connection that publishes, one request at a time.
#[derive(Debug)]
pub(crate) enum Publisher {
    Http(Box<http::Publisher>),
    Nats(nats::Publisher),
    Redis(redis::Connection),
}

#[derive(Debug, Default)]
pub(crate) struct PublishRequest {
    /// The number of the topic.
    pub(crate) topic: usize,
    /// JSON values. Several form a batch.
    pub(crate) values: Vec<String>,
    /// Idempotency keys: one per value, or none.
    pub(crate) keys: Vec<String>,
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Acknowledged,
    Refused(Error),
    Unknown(Error),
}

impl Outcome {
    /// # Errors
    /// It was not acknowledged.
    pub(crate) fn into_result(self) -> Result<()> {
        match self {
            Self::Acknowledged => Ok(()),
            Self::Refused(error) | Self::Unknown(error) => Err(error),
        }
    }
}

impl PublishEndpoint {
    /// Opens a connection for a publisher.
    pub(crate) async fn open(&self, number: usize) -> Result<Publisher> {
        Ok(match self {
            Self::Http(publish_endpoint) => Publisher::Http(Box::new(publish_endpoint.open(number).await?)),
            Self::Nats { server, ack } => Publisher::Nats(nats::Publisher::open(*server, *ack, number).await?),
            Self::Redis { server } => Publisher::Redis(redis::Connection::open(*server).await?),
        })
    }
}

impl Publisher {
    /// Publishes. After an unknown outcome, the connection can't be reused.
    pub(crate) async fn publish(&mut self, request: &PublishRequest) -> Outcome {
        let result = match self {
            Self::Http(publisher) => return publisher.publish(request).await,
            Self::Nats(publisher) => publisher.publish(request).await,
            Self::Redis(publisher) => publisher.publish(request).await,
        };
        match result {
            Ok(Ok(())) => Outcome::Acknowledged,
            Ok(Err(refusal)) => Outcome::Refused(Error::msg(refusal)),
            Err(error) => Outcome::Unknown(error),
        }
    }
}

/// Success or a refusal. The outer error means that there was no response, so the outcome is unknown.
type PublishResult = Result<Result<(), String>>;
