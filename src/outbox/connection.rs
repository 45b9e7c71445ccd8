//! A connection to the database.
//!
//! Each transaction is one message of the simple query protocol. So there is no session state, which poolers don't keep, and
//! a node that stalls leaves no transaction waiting for its next statement, with locks that the next leader needs.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use super::target::{Io, Target};
use super::{Options, OutboxError};

/// For each transaction.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// Begins each transaction. Under a stricter isolation, reading could make the application's transactions fail. The server
/// gives up before [`TIMEOUT`], or each attempt would leave a process behind that waits for the same lock.
///
/// The statistics of a queue are always out of date: after a burst, the planner would sort all rows for each batch.
const PREAMBLE: &str = "set transaction isolation level read committed; set local statement_timeout = '10s'; \
    set local enable_seqscan = off; set local enable_sort = off; set local jit = off;";

/// Not to be used after an error. Dropping it closes the socket.
pub(super) struct Connection {
    client: Client,
    io: Io,
}

impl Connection {
    pub(super) async fn open(options: &Options) -> Result<Self, OutboxError> {
        let options = options.clone();
        // It is only cancelled when the runtime stops.
        let target = spawn_blocking(move || Target::read(&options)).await.map_err(|_| OutboxError::Closed)??;
        let (client, io) = Box::pin(target.connect()).await?;
        Ok(Self { client, io })
    }

    /// Runs statements as one transaction. Returns the rows of all of them, once it has committed.
    pub(super) async fn transact(&mut self, statements: &str) -> Result<Vec<SimpleQueryRow>, OutboxError> {
        let query = format!("{PREAMBLE} {statements}");
        let messages = tokio::select! {
            biased;
            closed = &mut self.io => return Err(closed.map_or_else(OutboxError::from, |()| OutboxError::Closed)),
            messages = timeout(TIMEOUT, self.client.simple_query(&query)) => messages.map_err(|_| OutboxError::Timeout)??,
        };
        let row = |message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None };
        Ok(messages.into_iter().filter_map(row).collect())
    }
}

impl From<tokio_postgres::Error> for OutboxError {
    fn from(error: tokio_postgres::Error) -> Self {
        let of_schema = [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN, SqlState::INSUFFICIENT_PRIVILEGE];
        match error.as_db_error() {
            Some(said) if of_schema.contains(said.code()) => Self::Schema(said.message().to_owned()),
            Some(said) => Self::Refused(said.message().to_owned()),
            None => Self::Connection(error),
        }
    }
}
