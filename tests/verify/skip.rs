//! How a test in Rust says that this machine can't run it. Each test binary includes this file.

use std::fmt::Display;
use std::io::{self, Write};
use std::thread;

/// Prints the line that `step` looks for. The test harness has no skips, and counts a test that returns as passed.
pub(crate) fn skip(reason: impl Display) {
    let reason = reason.to_string().replace('\n', " ");
    let line = format!("SKIPPED {}: {}\n", thread::current().name().unwrap_or("a test"), reason.trim());
    // In one write, since tests run side by side. Not `eprintln`, which the harness captures.
    io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}
