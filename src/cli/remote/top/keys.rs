//! Key bindings of `repl top`.

use std::io::{self, Read};
use std::thread;

use tokio::sync::mpsc::{self, UnboundedReceiver};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Quit,
    Up,
    Down,
    /// Next sort order.
    Next,
    Previous,
}

/// Parses key presses from a terminal's input. An arrow key arrives as an escape sequence of three bytes.
#[derive(Debug, Default)]
struct Keyboard {
    /// How many bytes of the current escape sequence have arrived.
    escaped: usize,
}

impl Keyboard {
    fn press(&mut self, byte: u8) -> Option<Key> {
        let before = self.escaped;
        self.escaped = 0;
        match (before, byte) {
            (_, 0x1b) => self.escaped = 1,
            (1, b'[' | b'O') => self.escaped = 2,
            (2, b'A') | (0, b'k') => return Some(Key::Up),
            (2, b'B') | (0, b'j') => return Some(Key::Down),
            (2, b'C') | (0, b's') => return Some(Key::Next),
            (2, b'D') => return Some(Key::Previous),
            // 0x03 is Ctrl-C, 0x04 is Ctrl-D.
            (0, b'q' | 0x03 | 0x04) => return Some(Key::Quit),
            _ => {}
        }
        None
    }
}

/// Reads keys until standard input ends.
pub(super) fn listen() -> UnboundedReceiver<Key> {
    let (send, keys) = mpsc::unbounded_channel();
    // The thread is never joined, since it may be blocked in a read until the process exits.
    thread::spawn(move || {
        let mut keyboard = Keyboard::default();
        for byte in io::stdin().lock().bytes().map_while(Result::ok) {
            if let Some(key) = keyboard.press(byte)
                && send.send(key).is_err()
            {
                return;
            }
        }
    });
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_presses_are_parsed_from_terminal_input_and_unknown_bytes_are_ignored() {
        let mut keyboard = Keyboard::default();
        let keys: Vec<Key> = b"\x1b[A\x1bOBx\x1b[Cs\x1b[D\x1b\x1b[5~kj\xc3\xa4\x03q"
            .iter()
            .filter_map(|byte| keyboard.press(*byte))
            .collect();
        let expected =
            [Key::Up, Key::Down, Key::Next, Key::Next, Key::Previous, Key::Up, Key::Down, Key::Quit, Key::Quit];
        assert_eq!(keys, expected);
    }
}
