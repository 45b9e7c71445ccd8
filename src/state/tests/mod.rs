//! Tests of the whole state machine: scripts for single scenarios, properties for what must always hold.

mod backlog;
mod check;
mod correction;
mod digest_checkpoints;
mod fuzz;
mod inspection;
mod places;
mod properties;
mod replica;
mod restore;
mod resumes;
mod salvage;
mod scale;
mod scripts;

use std::collections::VecDeque;
use std::iter;
use std::sync::Arc;

use super::log::{Command, Entry};
use super::{DedupWindow, HistoryScan, HistoryScanResult, Machine, MessageRef, Quotas, UnreadMessages, WantedMessages};
use crate::domain::{Position, Selection, Timestamp, TopicName};

fn name(name: &str) -> TopicName {
    TopicName::parse(name).expect("a name")
}

/// A log entry with the default limits.
fn entry_at(millis: u64, commands: Vec<Command>) -> Entry {
    let time = Timestamp::from_millis(millis);
    Entry { time, dedup_window: DedupWindow::default(), quotas: Quotas::default(), commands }
}

/// What a stream finds that opens now.
fn scan_history(machine: &Machine, selection: &Selection, wanted: WantedMessages) -> HistoryScanResult {
    scan_history_up_to(machine, selection, wanted, machine.position())
}

fn scan_history_up_to(
    machine: &Machine,
    selection: &Selection,
    wanted: WantedMessages,
    up_to: Position,
) -> HistoryScanResult {
    HistoryScan::new(Arc::new(selection.clone()), wanted, up_to).finish(machine)
}

/// All that the stream then reads from history.
fn locate_all(machine: &Machine, mut unread: UnreadMessages, up_to: Position) -> VecDeque<MessageRef> {
    iter::repeat_with(|| unread.take_next_batch(machine, up_to)).take_while(|refs| !refs.is_empty()).flatten().collect()
}
