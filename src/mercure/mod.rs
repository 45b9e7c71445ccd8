//! The rules of the [Mercure](https://mercure.rocks) protocol, in its versions 0.x and 1.x: what an update is, and who gets it.
//!
//! The Mercure hub's history is one broker topic, [`TopicName::hub`](crate::domain::TopicName::hub), and an [`Update`]
//! is one message in it, so ordering, durability and retention work as for any topic. What Mercure calls a topic is
//! only a string in that message, and is never created.
//!
//! A stream has a [`StreamFilter`]: the topic [`Selector`]s it subscribes to, and those that its token may read.
//!
//! Invariants:
//!
//! - No input from a publisher or subscriber can inject an SSE field or event into a stream.
//! - Matching takes time linear in the length of the topic.
//! - Indexes avoid most comparisons between selectors and updates that don't match.
//!
//! Nothing here does I/O, or knows HTTP or tokens.

pub(crate) mod event_id;
mod filter;
mod regexp;
#[cfg(test)]
mod scale_tests;
mod selector;
mod selector_index;
mod subscription;
mod template;
#[cfg(test)]
mod tests;
mod topic;
mod update;
mod update_index;
mod words;

pub(crate) use self::filter::{FilterIndex, StreamFilter};
pub(crate) use self::selector::{Selector, SelectorError, Syntax};
pub(crate) use self::subscription::{ActiveSubscription, SubscriptionsPath};
pub(crate) use self::topic::{HubUrl, Topic};
pub(crate) use self::update::{Envelope, Update, UpdateError};
pub(crate) use self::update_index::{Candidates, UpdateIndex};

/// The path of the hub.
pub(crate) const PATH: &str = "/.well-known/mercure";

/// The versions of the protocol. A hub speaks both at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProtocolVersion {
    /// 0.x: `topic=` with URI templates, and the claim `mercure`.
    V0,
    /// 1.x: `match=` and `match_urlpattern=`, and the claim `authorization_details`.
    V1,
}
