//! The outbox: publishes the rows that an application inserts into a table of its PostgreSQL database.
//!
//! The leader repeats three steps. The other nodes don't connect to the database.
//!
//! 1. It *settles* the last batch in the table: it deletes the rows whose messages were stored, and marks the refused
//!    rows.
//! 2. It reads the next rows, in the order of their ids.
//! 3. It [publishes](Node::publish_outbox_rows) them. One log entry stores their messages, and records the rows as the
//!    last batch.
//!
//! Invariants:
//! - A row whose message is stored is either in the last batch, or permanently deleted. No row is therefore published
//!   twice, however long the broker or the database was down.
//! - A publish names the batch that was settled before its rows were read, and has no effect if there is a newer batch.
//!   This makes retries and former leaders harmless.
//! - No read position is stored, because transactions don't commit in the order of their rows' ids.
//! - An empty read counts as caught up only if row-level security can't have hidden any rows.
//! - A row that can't be published delays no other row. However, a row that would end the same topic is refused too.
//! - No transaction of the application waits long or fails because of the broker.
//! - Nothing here affects readiness, and no error quotes the URL.
//! - A row waits for the webhook for at most 30 s, and not at all while the receiver is down.
//!
//! | file | content |
//! |---|---|
//! | `relay` | the leader's loop |
//! | `backpressure` | when rows wait for the webhook |
//! | `reader`, `floor` | finding the next rows with little work |
//! | `schema`, `table` | the tables, and the statements |
//! | `owner` | which cluster reads the table |
//! | `row` | converting a row to a message, or refusing it |
//! | `refusals` | recording refused rows for `repl user` |
//! | `connection` | a connection, with timeouts |
//! | `target` | the URL, and when to use TLS |

mod backpressure;
mod connection;
mod floor;
mod owner;
mod reader;
mod refusals;
mod relay;
mod row;
mod schema;
mod table;
mod target;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::time::Instant;
use uuid::Uuid;

pub(crate) use self::schema::{Roles, change_of_owner, schema};
use self::target::{Target, TargetError};
use crate::config::TableName;
use crate::domain::{Pattern, Selection};
use crate::node::{Node, WriteError};
use crate::text::Input;

#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The source of the database's URL. Like the certificates, it is read again for each connection. The leader
    /// reconnects when the URL changes.
    pub(crate) url: Input,
    pub(crate) ca: Option<Input>,
    pub(crate) table: TableName,
    pub(crate) poll: Duration,
    /// The topics that rows may name.
    pub(crate) publish: Vec<Pattern>,
    /// The topics that the webhook delivers. Empty if there is no webhook.
    pub(crate) webhook: Selection,
    pub(crate) message_bytes_max: u64,
    pub(crate) write_timeout: Duration,
}

impl Options {
    /// Checks the URL and the certificates, without opening a connection. Does blocking I/O.
    ///
    /// # Errors
    /// The URL or a certificate can't be read, or is invalid.
    pub(crate) fn check(&self) -> Result<(), TargetError> {
        Target::check(self)
    }
}

/// Why rows can't be published at the moment. They stay in the table until the problem is resolved.
#[derive(Debug, Error)]
pub(crate) enum OutboxError {
    #[error(transparent)]
    Target(#[from] TargetError),
    /// The database's error message. Its details are omitted, because they may quote rows.
    #[error("the database says: {0}")]
    Refused(String),
    #[error("the database says: {0}; `repl outbox schema` prints the tables and the grants")]
    Schema(String),
    #[error(transparent)]
    Connection(tokio_postgres::Error),
    #[error("the database has closed the connection")]
    Closed,
    #[error("no response from the database within {} s", connection::TIMEOUT.as_secs())]
    Timeout,
    #[error("a transaction has locked the table or its rows for more than {} s", connection::LOCKED_MAX.as_secs())]
    Locked,
    #[error("the database has become read-only")]
    ReadOnly,
    #[error(
        "row-level security may hide rows of {table} from the broker; with its role for ROLE, run: \
         create policy broker on {table} to ROLE using (true)"
    )]
    Hidden { table: String },
    #[error("a column has an unexpected type, or is null: compare the tables with `repl outbox schema`")]
    Column,
    #[error(
        "the table belongs to cluster {owner}; if this cluster replaces that one, as after a restore, run: \
         update {table} set cluster = '{own}'"
    )]
    OtherCluster { table: String, owner: Uuid, own: Uuid },
    #[error(
        "the table belongs to cluster {owner}, which is not a temporary one: use another database, or, if that cluster is gone \
         for good, run: delete from {table}"
    )]
    LastingCluster { table: String, owner: Uuid },
    #[error(
        "a later `repl dev` or test (cluster {owner}) has the table until it stops: to run both, use two databases"
    )]
    Borrowed { owner: Uuid },
    #[error("row {id} is still there after it was deleted: does a policy, a rule or a trigger prevent that?")]
    NotDeleted { id: i64 },
    #[error("row {id} can't be marked as refused: does a policy, a rule or a trigger prevent that?")]
    NotMarked { id: i64 },
    #[error("there is no room for more messages: the disks are nearly full")]
    DisksFull,
    #[error("there is no room for more messages: they would exceed --max-total-bytes")]
    TotalLimit,
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// The counters and the health of this node's outbox.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    /// The number of rows that this node has deleted after their messages were stored.
    pub(crate) published: u64,
    /// The number of rows that this node has marked as refused.
    pub(crate) refused: u64,
    pub(crate) errors: u64,
    /// `None` unless this node is the leader.
    pub(crate) leading: Option<LeaderStatus>,
}

/// The part of the [`Status`] that only the leader knows.
#[derive(Clone, Debug)]
pub(crate) struct LeaderStatus {
    /// When this node last read the table to its end, or else when it became the leader.
    pub(crate) caught_up: Instant,
    /// The error of the last attempt to publish rows, or a warning that row-level security may hide rows.
    pub(crate) failure: Option<String>,
    pub(crate) refused_rows: Option<RefusedRows>,
}

/// The refused rows in the table.
#[derive(Clone, Debug)]
pub(crate) struct RefusedRows {
    /// The number of refused rows, which is at least one. Counting stops at a limit.
    pub(crate) count: u64,
    /// The id of the newest refused row, and why it was refused.
    pub(crate) newest: String,
}

/// A handle of the outbox. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox(Arc<Mutex<Status>>);

impl Outbox {
    /// Publishes rows whenever this node is the leader. Never completes, and is safe to cancel.
    pub(crate) async fn run(self, node: Node, options: Options) {
        Box::pin(relay::Relay::run(self, node, options)).await;
    }

    pub(crate) fn status(&self) -> Status {
        self.0.lock().clone()
    }

    fn update(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.0.lock());
    }

    fn update_leading(&self, change: impl FnOnce(&mut LeaderStatus)) {
        if let Some(leading) = &mut self.0.lock().leading {
            change(leading);
        }
    }
}
