//! Makes the data of nodes differ, and finds the signs of a difference.

use std::fs;
use std::sync::mpsc;

use repl::domain::LogIndex;
use repl::testing::{Log, LogOptions};

use super::cluster::Node;

/// Arguments with which a node keeps its whole log, and replays it at each start.
pub(crate) const NO_CHECKPOINTS: [&str; 2] = ["--checkpoint-interval", "1h"];

/// What a node logs when it stops serving to replace its store.
pub(crate) const REPLACEMENT_LOG: &str = "restarting to replace the store whose data differs";

/// The first line in which a node has reported a difference, or begun to replace its store.
pub(crate) fn logged_difference(node: &Node) -> Option<String> {
    let reports_difference = |line: &&str| line.contains("data_differs") || line.contains(REPLACEMENT_LOG);
    node.log().lines().find(reports_difference).map(str::to_owned)
}

/// Makes a stopped node believe that it has just tried to replace its store.
pub(crate) fn keep_store_for_a_day(node: &Node) {
    fs::write(node.data_dir().join("replaced"), "").expect("written");
}

/// Replaces a text in the log of a stopped node by another of the same length. Unlike damage to a disk, this leaves valid
/// checksums.
pub(crate) fn tamper_with_log(node: &Node, from: &str, to: &str) {
    let dir = &node.data_dir().join("log");
    let log = Log::open(dir, LogOptions::default()).expect("a log");
    let state = log.state();
    assert_eq!(state.purged, None, "the whole log is there");
    let mut entries = log.read(state.first, LogIndex::new(u64::MAX), None).expect("readable");
    drop(log);
    let mut forged = 0;
    for (_, payload) in &mut entries {
        let Some(at) = payload.windows(from.len()).position(|window| window == from.as_bytes()) else { continue };
        let mut bytes = payload.to_vec();
        bytes[at..at + from.len()].copy_from_slice(to.as_bytes());
        *payload = bytes.into();
        forged += 1;
    }
    assert_eq!(forged, 1);
    fs::remove_dir_all(dir).expect("removed");
    let log = Log::open(dir, LogOptions::default()).expect("a new log");
    let (done, written) = mpsc::channel();
    log.append(entries, |result| result.expect("written"));
    log.save_vote(state.vote.expect("it has voted"), move |result| done.send(result).expect("the receiver waits"));
    written.recv().expect("it ends").expect("written");
}
