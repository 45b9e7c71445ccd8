//! A connection to the database.
//!
//! Each transaction is sent as one message of the simple query protocol. It therefore needs no session state, which
//! connection poolers don't preserve. Also, a stalled node can't leave a transaction open that holds locks which the
//! next leader needs.

use std::str::FromStr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use super::target::{Io, Target};
use super::{Options, OutboxError};
use crate::task;

/// The timeout of one transaction.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// How long a transaction is retried if it can't acquire its locks.
pub(super) const LOCKED_MAX: Duration = Duration::from_secs(10);

/// The first pause before a transaction that couldn't acquire its locks is retried. The pause doubles up to
/// `LOCKED_PAUSE_MAX`, because each failed attempt adds a line to the database's log.
const LOCKED_PAUSE_MIN: Duration = Duration::from_millis(25);
const LOCKED_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Sets the isolation level. At a stricter level, the broker's reads could make the application's transactions fail.
const READ_COMMITTED: &str = "set transaction isolation level read committed;";

/// The lock timeout is far below `deadlock_timeout` (1 s by default), so in a deadlock with the application, the
/// broker's transaction is the one that fails.
const SHORT_LOCK_TIMEOUT: &str = "set local lock_timeout = '50ms';";

/// The statement timeout is below [`TIMEOUT`]. Otherwise, each attempt that timed out would leave a database process
/// running.
///
/// The planner is forced to use the indexes, because a queue's statistics are always out of date. After a burst, it
/// would otherwise sort all rows for each batch.
const LIMITS: &str = "set local statement_timeout = '10s'; \
    set local enable_seqscan = off; set local enable_sort = off; set local jit = off;";

/// A database connection. It must not be reused after an error, unless the database itself reported that error.
/// Dropping it closes the socket.
pub(super) struct Connection {
    client: Client,
    io: Io,
}

impl Connection {
    pub(super) async fn open(options: &Options) -> Result<Self, OutboxError> {
        let options = options.clone();
        // The task is only cancelled when the runtime stops.
        let target = task::spawn_blocking(move || Target::read(&options)).await.map_err(|_| OutboxError::Closed)??;
        let (client, io) = Box::pin(target.connect()).await?;
        Ok(Self { client, io })
    }

    /// Runs statements as one transaction. Returns the rows of all of them, once it has committed.
    pub(super) async fn transact(&mut self, statements: &str) -> Result<Vec<SimpleQueryRow>, OutboxError> {
        self.run(&format!("{READ_COMMITTED} {SHORT_LOCK_TIMEOUT} {LIMITS} {statements}")).await
    }

    /// Like [`Self::transact`], but returns only the last row. The last statement must yield exactly one row.
    pub(super) async fn row(&mut self, statements: &str) -> Result<SimpleQueryRow, OutboxError> {
        self.transact(statements).await?.pop().ok_or(OutboxError::Column)
    }

    /// Whether a quick query returns any row. `is_serializable` says whether the default isolation level is
    /// serializable.
    ///
    /// This sends as few statements as possible, because providers charge for each byte of the response. An empty
    /// response has 36 bytes, and each further statement adds nine.
    pub(super) async fn returns_rows(&mut self, query: &str, is_serializable: bool) -> Result<bool, OutboxError> {
        let isolation = if is_serializable { READ_COMMITTED } else { "" };
        Ok(!self.run(&format!("{isolation} {SHORT_LOCK_TIMEOUT} {query}")).await?.is_empty())
    }

    async fn run(&mut self, query: &str) -> Result<Vec<SimpleQueryRow>, OutboxError> {
        let began = Instant::now();
        let mut pause = LOCKED_PAUSE_MIN;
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

/// The text of a column, or `None` if it is null.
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
        let schema_codes = [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN, SqlState::INSUFFICIENT_PRIVILEGE];
        let lock_codes = [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED];
        match error.as_db_error() {
            Some(db_error) if schema_codes.contains(db_error.code()) => Self::Schema(db_error.message().to_owned()),
            Some(db_error) if lock_codes.contains(db_error.code()) => Self::Locked,
            Some(db_error) => Self::Refused(db_error.message().to_owned()),
            None => Self::Connection(error),
        }
    }
}
