//! Reads key presses from a terminal, or letters from other standard input.

use std::io::{self, Read};
use std::sync::mpsc::Sender;
use std::thread;

use super::Event;
use crate::cli::terminal::RawMode;

/// The meaning of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    /// Kill a node, or restart it.
    Node(u16),
    Add,
    Quit,
}

impl Key {
    fn parse(byte: u8) -> Option<Self> {
        match byte {
            b'1'..=b'9' => Some(Self::Node(u16::from(byte - b'0'))),
            b'a' => Some(Self::Add),
            b'q' => Some(Self::Quit),
            _ => None,
        }
    }
}

pub(super) fn listen(events: Sender<Event>) -> RawMode {
    let raw = RawMode::enter();
    thread::spawn(move || {
        for key in io::stdin().lock().bytes().map_while(Result::ok).filter_map(Key::parse) {
            if events.send(Event::Key(key)).is_err() {
                return;
            }
        }
    });
    raw
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyboard_shortcuts_are_parsed_and_other_keys_are_ignored() {
        let keys = *b"19aq0\nx";
        let parsed = keys.map(Key::parse);
        let expected = [Some(Key::Node(1)), Some(Key::Node(9)), Some(Key::Add), Some(Key::Quit), None, None, None];
        assert_eq!(parsed, expected);
    }
}
