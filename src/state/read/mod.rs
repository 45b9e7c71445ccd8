//! Reading the state: pages of history, what a cursor has missed, and the topics that a selection matches.

mod activity;
pub(super) mod changes;
pub(super) mod gap;
pub(super) mod history;
pub(super) mod history_scan;
pub(super) mod search;
pub(super) mod timeline;
pub(super) mod unread;
