//! Why a user did or didn't get a message. There is no I/O and no clock here.
//!
//! Each node keeps a [`UserHistory`] of [`Record`]s. Individual messages are not recorded: a stream sends messages in
//! order of position, so a range of positions, its [`Coverage`], shows which ones it has sent. To answer an operator,
//! one node collects a [`NodeReport`] from every node, and [`Question::verdict`] compares the reports with the
//! message's position. A refused publish has no position, so nodes also keep their [`RefusedPublishes`].
//!
//! Invariants:
//! - A record holds no token, no address, and nothing of a message but its position.
//! - The verdict "sent" requires a stream that has written the message. "Not sent" requires that every node's records
//!   reach back to the time when the message was published.
//!
//! Nodes exchange reports in postcard, which is not self-describing. Changing the types therefore requires a new RPC,
//! or a section that is appended to the existing ones, like [`TopicReport`].

mod advice;
mod evidence;
mod history;
mod names;
mod polls;
mod publishes;
mod question;
mod record;
mod report;
mod stream;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use self::history::UserHistory;
pub(crate) use self::names::{Allowed, Name, Names};
pub(crate) use self::polls::POLL_SERIES;
pub(crate) use self::publishes::{PublishReport, RefusedPublish, RefusedPublishes, Source};
pub(crate) use self::question::{Lookup, Newest, Premise, Published, Question};
pub(crate) use self::record::{Coverage, EndReason, Event, Loss, Record, Refusal, RefusalReason};
pub(crate) use self::report::{Horizon, NodeReport, OpenCoverage, Reports, TopicReport, describe_node};
pub(crate) use self::verdict::{Cause, Outcome, Verdict};
