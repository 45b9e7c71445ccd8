//! Accounts for the memory of unread responses, and decides which to cut. It does no I/O, and reads no clock.
//!
//! Each response counts towards two bounds: its connection's and the node's. A large response is reserved before it is
//! built, within three quarters of each bound, so that clients that read wait for each other instead of being cut. Any
//! other response is added at once, and cuts what exceeds a whole bound.
//!
//! A reservation that finds no room cuts the response that has been unread for longest, once that has outlasted the
//! account's *patience*. Patience halves with each cut, and doubles with each large response that is read to its end.
//! Too little of it cuts slow readers, and too much lets a flood delay everyone's pages.
//!
//! The responses of one connection wait for each other, so each may pause although their client reads. At the node's bound,
//! a connection that reads therefore gets a grace period. A new one has had no time to show that, so the responses of
//! connections that have already left one unread go before its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A response leaves in chunks of this size, each of which shows that its client reads.
pub(in crate::http::server) const CHUNK_BYTES: usize = 32 * 1024;

/// Taking fewer bytes doesn't prove that a client reads, since the kernel's buffers may hold them all.
pub(super) const PROOF_OF_READING_BYTES: usize = 512 * 1024;

/// How many connections at their bound fill the node's.
const CONNECTIONS_PER_NODE: usize = 4;

/// The kernel lets a reader's progress show only about every 128 KiB, so slower readers than 45 kB/s look as if they read nothing.
const PATIENCE_MAX: Duration = Duration::from_secs(3);
const PATIENCE_MIN: Duration = Duration::from_millis(125);

const READER_GRACE: Duration = Duration::from_secs(2);

/// The longest wait for room in the node, since clients could keep it by reading very slowly. After it, a reservation may
/// use the whole bound, like any response.
const NODE_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a response may take to be built before it counts as unread. Its client can delay that too, by using up its
/// share of CPU time.
const BUILD_TIME: Duration = Duration::from_secs(2);

pub(super) type ConnectionId = u64;
pub(super) type EntryId = u64;

#[derive(Debug)]
pub(super) struct Ledger {
    node_bytes_max: usize,
    node: Account,
    /// Only the connections that hold something.
    connections: BTreeMap<ConnectionId, Connection>,
    entries: BTreeMap<EntryId, Listed>,
    last_id: EntryId,
    /// The entries that were cut, which the caller drops once it has released the ledger's lock.
    pub(super) cut: Vec<Entry>,
}

/// A response, or the reservation for one.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) connection: ConnectionId,
    pub(super) client: SocketAddr,
    pub(super) bytes: usize,
    /// Whether a response of the connection was cut since it last read a large one.
    pub(super) follows_cut: bool,
    /// The part of the body that hasn't left yet. It lies here, so that a cut frees it without the client's help.
    pub(super) unsent: Bytes,
    /// Dropping it tells the response's task of the cut.
    pub(super) _cut_signal: oneshot::Sender<()>,
}

/// Whose bound is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Connection(ConnectionId),
    Node,
}

/// A reservation has to wait, at most until it may cut a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoRoom {
    pub(super) scope: Scope,
    pub(super) may_cut_at: Instant,
}

/// An entry, and its keys in both accounts.
#[derive(Debug)]
struct Listed {
    entry: Entry,
    /// When its client last took a chunk.
    unread_since: Instant,
    /// The same, corrected by what its connection has shown.
    unread_in_node_since: Instant,
    has_begun: bool,
}

#[derive(Debug, Default)]
struct Connection {
    account: Account,
    bytes_taken: usize,
}

#[derive(Debug)]
struct Account {
    bytes: usize,
    by_unread_since: BTreeSet<(Instant, EntryId)>,
    patience: Duration,
}

impl Ledger {
    pub(super) fn new(node_bytes_max: usize) -> Self {
        Self {
            node_bytes_max,
            node: Account::default(),
            connections: BTreeMap::new(),
            entries: BTreeMap::new(),
            last_id: 0,
            cut: Vec::new(),
        }
    }

    /// Makes room for a reservation of `bytes`, which has waited for the node since `waiting_since`. An empty account
    /// has room for any size.
    pub(super) fn make_room(
        &mut self,
        connection: ConnectionId,
        bytes: usize,
        waiting_since: Instant,
        now: Instant,
    ) -> Result<(), NoRoom> {
        for scope in [Scope::Connection(connection), Scope::Node] {
            let wait_until = (scope == Scope::Node).then(|| waiting_since + NODE_WAIT_MAX);
            let has_waited_enough = wait_until.is_some_and(|until| until <= now);
            let bytes_max = if has_waited_enough { self.bytes_max(scope) } else { self.bytes_max(scope) / 4 * 3 };

            while let Some(account) = self.account(scope).filter(|account| account.bytes + bytes > bytes_max)
                && let Some(&(unread_since, id)) = account.by_unread_since.first()
            {
                let overdue_at = unread_since + account.patience;
                let may_cut_at = wait_until.map_or(overdue_at, |until| until.min(overdue_at));
                if now < may_cut_at {
                    return Err(NoRoom { scope, may_cut_at });
                }

                account.patience = PATIENCE_MIN.max(account.patience / 2);
                self.cut_entry(id);
            }
        }
        Ok(())
    }

    /// Adds the reservation for which [`Self::make_room`] has just succeeded.
    pub(super) fn add_reservation(&mut self, entry: Entry, now: Instant) -> EntryId {
        self.add(Entry { follows_cut: false, ..entry }, now + BUILD_TIME)
    }

    /// Adds a response, and cuts others until both bounds hold.
    pub(super) fn add_response(&mut self, entry: Entry, now: Instant) -> EntryId {
        for scope in [Scope::Connection(entry.connection), Scope::Node] {
            let bytes_max = self.bytes_max(scope);
            while let Some(account) = self.account(scope).filter(|account| account.bytes + entry.bytes > bytes_max)
                && let Some(&(_, id)) = account.by_unread_since.first()
            {
                self.cut_entry(id);
            }
        }
        self.add(entry, now)
    }

    /// Returns the next chunk of a response, or `None` if it was cut.
    pub(super) fn next_chunk(&mut self, id: EntryId, now: Instant) -> Option<Bytes> {
        let listed = self.entries.get_mut(&id)?;
        let connection = self.connections.get_mut(&listed.entry.connection)?;
        let unsent = &mut listed.entry.unsent;
        let chunk = unsent.split_to(CHUNK_BYTES.min(unsent.len()));

        // The first chunk leaves whether or not the client reads.
        if !std::mem::replace(&mut listed.has_begun, true) {
            return Some(chunk);
        }

        if unsent.is_empty() && listed.entry.bytes >= PROOF_OF_READING_BYTES {
            for account in [&mut self.node, &mut connection.account] {
                account.patience = PATIENCE_MAX.min(account.patience * 2);
            }
        }

        connection.bytes_taken += CHUNK_BYTES;
        connection.account.move_entry(id, &mut listed.unread_since, now);
        self.node.move_entry(id, &mut listed.unread_in_node_since, now + connection.grace());
        Some(chunk)
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<Entry> {
        let Listed { entry, unread_since, unread_in_node_since, .. } = self.entries.remove(&id)?;
        let account = &mut self.connections.get_mut(&entry.connection)?.account;
        account.remove_entry(id, unread_since, entry.bytes);
        self.node.remove_entry(id, unread_in_node_since, entry.bytes);

        // An account that holds nothing has no flood to remember.
        if account.by_unread_since.is_empty() {
            self.connections.remove(&entry.connection);
        }
        if self.entries.is_empty() {
            self.node.patience = PATIENCE_MAX;
        }
        Some(entry)
    }

    fn add(&mut self, entry: Entry, unread_since: Instant) -> EntryId {
        self.last_id += 1;
        let id = self.last_id;

        let connection = self.connections.entry(entry.connection).or_default();
        let unread_in_node_since = if entry.follows_cut && connection.grace().is_zero() {
            unread_since - PATIENCE_MAX
        } else {
            unread_since + connection.grace()
        };
        connection.account.add_entry(id, unread_since, entry.bytes);
        self.node.add_entry(id, unread_in_node_since, entry.bytes);
        self.entries.insert(id, Listed { entry, unread_since, unread_in_node_since, has_begun: false });
        id
    }

    fn cut_entry(&mut self, id: EntryId) {
        let entry = self.remove(id);
        self.cut.extend(entry);
    }

    fn account(&mut self, scope: Scope) -> Option<&mut Account> {
        match scope {
            Scope::Connection(connection) => {
                self.connections.get_mut(&connection).map(|connection| &mut connection.account)
            }
            Scope::Node => Some(&mut self.node),
        }
    }

    fn bytes_max(&self, scope: Scope) -> usize {
        match scope {
            Scope::Connection(_) => self.node_bytes_max / CONNECTIONS_PER_NODE,
            Scope::Node => self.node_bytes_max,
        }
    }
}

impl Connection {
    fn grace(&self) -> Duration {
        if self.bytes_taken >= PROOF_OF_READING_BYTES { READER_GRACE } else { Duration::ZERO }
    }
}

impl Account {
    fn add_entry(&mut self, id: EntryId, unread_since: Instant, bytes: usize) {
        self.bytes += bytes;
        self.by_unread_since.insert((unread_since, id));
    }

    fn move_entry(&mut self, id: EntryId, unread_since: &mut Instant, later: Instant) {
        self.by_unread_since.remove(&(*unread_since, id));
        self.by_unread_since.insert((later, id));
        *unread_since = later;
    }

    fn remove_entry(&mut self, id: EntryId, unread_since: Instant, bytes: usize) {
        self.bytes -= bytes;
        self.by_unread_since.remove(&(unread_since, id));
    }
}

impl Default for Account {
    fn default() -> Self {
        Self { bytes: 0, by_unread_since: BTreeSet::new(), patience: PATIENCE_MAX }
    }
}

#[cfg(test)]
mod tests;
