//! A connection to the database.
//!
//! Each transaction is one message of the simple query protocol. So there is no session state, which poolers don't keep, and
//! a node that stalls leaves no transaction waiting for its next statement, with locks that the next leader needs.

use std::str::FromStr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use super::target::{Io, Target};
use super::{Options, OutboxError};
use crate::task;

/// For each transaction.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// For how long a transaction is tried again that doesn't get its locks.
pub(super) const LOCKED_MAX: Duration = Duration::from_secs(10);

/// The pause between such attempts, which doubles. Each of them is a line in the server's log.
const LOCKED_PAUSE_MIN: Duration = Duration::from_millis(25);
const LOCKED_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Under a stricter isolation, reading could make the application's transactions fail.
const READ_COMMITTED: &str = "set transaction isolation level read committed;";

/// Far below `deadlock_timeout`, which is 1 s by default: of two that wait for each other, the broker gives up first.
const YIELDING: &str = "set local lock_timeout = '50ms';";

/// The server gives up before [`TIMEOUT`], or each attempt would leave a process behind.
///
/// The statistics of a queue are always out of date: after a burst, the planner would sort all rows for each batch.
const LIMITS: &str = "set local statement_timeout = '10s'; \
    set local enable_seqscan = off; set local enable_sort = off; set local jit = off;";

/// Not to be used after an error, unless the server has sent that. Dropping it closes the socket.
pub(super) struct Connection {
    client: Client,
    io: Io,
}

impl Connection {
    pub(super) async fn open(options: &Options) -> Result<Self, OutboxError> {
        let options = options.clone();
        // It is only cancelled when the runtime stops.
        let target = task::spawn_blocking(move || Target::read(&options)).await.map_err(|_| OutboxError::Closed)??;
        let (client, io) = Box::pin(target.connect()).await?;
        Ok(Self { client, io })
    }

    /// Runs statements as one transaction. Returns the rows of all of them, once it has committed.
    pub(super) async fn transact(&mut self, statements: &str) -> Result<Vec<SimpleQueryRow>, OutboxError> {
        self.run(&format!("{READ_COMMITTED} {YIELDING} {LIMITS} {statements}")).await
    }

    /// As [`Self::transact`], for statements whose last one has one row. Returns that.
    pub(super) async fn row(&mut self, statements: &str) -> Result<SimpleQueryRow, OutboxError> {
        self.transact(statements).await?.pop().ok_or(OutboxError::Column)
    }

    /// Whether a quick query has a row. Providers charge for each byte of the answer, and each statement adds nine: an empty
    /// one has 36. `is_serializable`: whether that is the default isolation.
    pub(super) async fn finds(&mut self, query: &str, is_serializable: bool) -> Result<bool, OutboxError> {
        let isolation = if is_serializable { READ_COMMITTED } else { "" };
        Ok(!self.run(&format!("{isolation} {YIELDING} {query}")).await?.is_empty())
    }

    async fn run(&mut self, query: &str) -> Result<Vec<SimpleQueryRow>, OutboxError> {
        let (began, mut pause) = (Instant::now(), LOCKED_PAUSE_MIN);
        loop {
            match self.run_once(query).await {
                Err(OutboxError::Locked) if began.elapsed() < LOCKED_MAX => sleep(pause).await,
                result => return result,
            }
            pause = LOCKED_PAUSE_MAX.min(2 * pause);
        }
    }

    async fn run_once(&mut self, query: &str) -> Result<Vec<SimpleQueryRow>, OutboxError> {
        let messages = tokio::select! {
            biased;
            closed = &mut self.io => return Err(closed.map_or_else(OutboxError::from, |()| OutboxError::Closed)),
            messages = timeout(TIMEOUT, self.client.simple_query(query)) => messages.map_err(|_| OutboxError::Timeout)??,
        };
        let row = |message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None };
        Ok(messages.into_iter().filter_map(row).collect())
    }
}

/// `None` for null.
pub(super) fn text(row: &SimpleQueryRow, index: usize) -> Option<&str> {
    row.try_get(index).ok().flatten()
}

pub(super) fn is_true(row: &SimpleQueryRow, index: usize) -> bool {
    text(row, index) == Some("t")
}

pub(super) fn column<T: FromStr>(row: &SimpleQueryRow, index: usize) -> Result<T, OutboxError> {
    text(row, index).and_then(|text| text.parse().ok()).ok_or(OutboxError::Column)
}

impl From<tokio_postgres::Error> for OutboxError {
    fn from(error: tokio_postgres::Error) -> Self {
        let of_schema = [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN, SqlState::INSUFFICIENT_PRIVILEGE];
        let of_locks = [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED];
        match error.as_db_error() {
            Some(said) if of_schema.contains(said.code()) => Self::Schema(said.message().to_owned()),
            Some(said) if of_locks.contains(said.code()) => Self::Locked,
            Some(said) => Self::Refused(said.message().to_owned()),
            None => Self::Connection(error),
        }
    }
}
