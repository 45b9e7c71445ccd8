//! Reading stored messages: from memory after the last checkpoint, from the store before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use thiserror::Error;

use super::Node;
use crate::consensus::Replica;
use crate::domain::{Message, Position, TopicName};
use crate::state::{CodecError, HistoryRange, MessageSource, Page, PageLimit, TopicId, View, rows};
use crate::storage::StoreError;
use crate::task;

/// Size limit of a page. Without it, a full page of large messages could reach 64 MiB.
const PAGE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Which messages of a topic to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryQuery {
    /// Return only messages after this position.
    pub(crate) after: Option<Position>,
    /// Return only messages before this position.
    pub(crate) before: Option<Position>,
    /// Maximum number of messages to return; fewer are returned if they are large.
    pub(crate) limit: usize,
    /// Whether to return the newest messages first.
    pub(crate) reverse: bool,
    pub(crate) view: View,
}

/// A page of a topic's messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryPage {
    /// The messages, in the requested order.
    pub(crate) messages: Vec<Arc<Message>>,
    /// Where the next page starts: the position of this page's last message. `None` on the last page.
    pub(crate) next: Option<Position>,
}

#[derive(Debug, Error)]
pub(crate) enum HistoryError {
    #[error("there is no such topic")]
    TopicNotFound,
    #[error("the history can't be read")]
    Storage(#[from] ReadError),
}

/// Stored messages can't be read.
#[derive(Debug, Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A stored row can't be decoded as a message.
    #[error(transparent)]
    Row(#[from] CodecError),
}

impl ReadError {
    pub(super) fn is_damage(&self) -> bool {
        matches!(self, Self::Store(StoreError::Damaged { .. }))
    }
}

impl Node {
    /// The number and the size of the messages that a page would have now.
    pub(crate) fn measure_page(&self, topic: &TopicName, query: HistoryQuery) -> (usize, usize) {
        let page = self.plan_page(topic, query).unwrap_or_default();
        (page.sources.len(), page.bytes.try_into().expect("a few megabytes"))
    }

    /// A page of a topic's history.
    ///
    /// # Errors
    /// There is no such topic, or the disk fails.
    pub(crate) async fn history(&self, topic: &TopicName, query: HistoryQuery) -> Result<HistoryPage, HistoryError> {
        let replica = self.inner.consensus.replica();
        loop {
            let page = self.plan_page(topic, query).ok_or(HistoryError::TopicNotFound)?;

            // If more messages follow, the next page continues from this page's last message.
            let next = if page.more { page.sources.last().map(MessageSource::position) } else { None };
            if let Some(messages) = load(replica, page.sources).await? {
                return Ok(HistoryPage { messages, next });
            }
        }
    }

    fn plan_page(&self, topic: &TopicName, query: HistoryQuery) -> Option<Page> {
        let HistoryQuery { after, before, limit, reverse, view } = query;
        let range = HistoryRange { after: after.unwrap_or_default(), before, reverse, view };
        let limit = PageLimit { messages: limit, bytes: PAGE_BYTES_MAX };
        self.inner.consensus.replica().read(|machine| machine.history(topic, range, limit))
    }
}

/// Loads all messages of a page from their `sources`, in the same order. Returns `None` if a message was dropped and
/// deleted from the store in the meantime. The caller must then plan the page again, since it would have a hole.
pub(super) async fn load(
    replica: &Replica,
    sources: Vec<MessageSource>,
) -> Result<Option<Vec<Arc<Message>>>, ReadError> {
    if sources.iter().all(|source| matches!(source, MessageSource::Memory(_))) {
        return Ok(Some(sources.into_iter().filter_map(in_memory).collect()));
    }

    let replica = replica.clone();
    task::spawn_blocking(move || load_blocking(&replica, sources)).await.expect("reading never panics")
}

/// Like [`load`], but returns only the messages before the first damaged one. Also returns the position at which that
/// run of damaged messages ends.
pub(super) async fn load_up_to_damage(
    replica: &Replica,
    sources: Vec<MessageSource>,
) -> Result<Option<(Vec<Arc<Message>>, Option<Position>)>, ReadError> {
    let replica = replica.clone();
    let read_singly = move || {
        let mut messages = Vec::new();
        let mut last_lost = None;
        for source in sources {
            let position = source.position();
            match load_blocking(&replica, vec![source]) {
                Err(error) if error.is_damage() => last_lost = Some(position),
                Ok(Some(_)) if last_lost.is_some() => break,
                Ok(Some(message)) => messages.extend(message),
                Ok(None) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some((messages, last_lost)))
    };
    task::spawn_blocking(read_singly).await.expect("reading never panics")
}

fn in_memory(source: MessageSource) -> Option<Arc<Message>> {
    match source {
        MessageSource::Memory(message) => Some(message),
        MessageSource::Stored { .. } => None,
    }
}

fn load_blocking(replica: &Replica, sources: Vec<MessageSource>) -> Result<Option<Vec<Arc<Message>>>, ReadError> {
    let store = replica.store();
    let mut messages = Vec::with_capacity(sources.len());
    // A row of the store holds several messages. Each topic's last decoded row is cached here, so that it is decoded
    // only once.
    let mut rows: BTreeMap<TopicId, BTreeMap<Position, Message>> = BTreeMap::new();
    for source in sources {
        match source {
            MessageSource::Memory(message) => messages.push(message),
            MessageSource::Stored { topic, name, position } => {
                let row = rows.entry(topic).or_default();
                if !row.contains_key(&position)
                    && let Some((key, value)) = store.packed_row(&rows::message_key(topic, position))?
                {
                    let found = rows::decode_messages(&name, &key, &value)?;
                    *row = found.into_iter().map(|message| (message.position, message)).collect();
                }

                match row.remove(&position) {
                    Some(message) => messages.push(Arc::new(message)),
                    None if replica
                        .read(|machine| machine.loss_reason(&name, position, View::WithBacklog))
                        .is_some() =>
                    {
                        return Ok(None);
                    }
                    None => return Err(store.missing_data_error(&format!("message {position} of {name}")).into()),
                }
            }
        }
    }
    Ok(Some(messages))
}
