//! Progress of long operations, shown on standard error if it is a terminal.

use std::fmt;
use std::io::Write;
use std::time::Duration;

use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressState, ProgressStyle};

/// The time between updates.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// Shows the progress of an operation until it is dropped, and then clears the line.
#[derive(Debug)]
pub(super) struct Progress(ProgressBar);

impl Progress {
    pub(super) fn start(what: &'static str) -> Self {
        let style = ProgressStyle::with_template("{msg}, {elapsed}{size}").expect("the template is valid");
        let bar = ProgressBar::no_length().with_style(style.with_key("size", write_size)).with_message(what);
        if !bar.is_hidden() {
            bar.enable_steady_tick(INTERVAL);
        }
        Self(bar)
    }

    pub(super) fn is_shown(&self) -> bool {
        !self.0.is_hidden()
    }

    /// Sets the description that the progress line shows.
    pub(super) fn describe(&self, what: &str) {
        self.0.set_message(what.to_owned());
    }

    /// Wraps a writer to count its bytes.
    pub(super) fn counting(&self, out: impl Write) -> impl Write {
        self.0.wrap_write(out)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

fn write_size(state: &ProgressState, line: &mut dyn fmt::Write) {
    if state.pos() > 0 {
        // The line is a `String`, so writing can't fail.
        let _ = write!(line, ", {}", ByteSize(state.pos()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_bytes_are_counted() {
        let progress = Progress::start("saving");
        let mut out = Vec::new();
        progress.counting(&mut out).write_all(b"abc").expect("written");
        assert_eq!((out.as_slice(), progress.0.position()), (&b"abc"[..], 3));
    }
}
