//! Keys and full-screen output on a terminal, which is restored afterwards.

use std::io::{self, IsTerminal, Write};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

use super::escape;

/// Until it is dropped, the terminal delivers keys at once and doesn't echo them.
#[derive(Debug)]
pub(super) struct RawMode(Option<Termios>);

impl RawMode {
    /// Enters raw mode, in which Ctrl-C still sends a signal.
    pub(super) fn enter() -> Self {
        Self::without(LocalModes::ICANON | LocalModes::ECHO)
    }

    /// Enters raw mode, in which Ctrl-C is an ordinary key.
    pub(super) fn enter_with_all_keys() -> Self {
        Self::without(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)
    }

    fn without(modes: LocalModes) -> Self {
        let stdin = io::stdin();
        if !stdin.is_terminal() {
            return Self(None);
        }
        let Ok(before) = tcgetattr(&stdin) else { return Self(None) };

        let mut now = before.clone();
        now.local_modes.remove(modes);
        // If this fails, keys need Enter and are echoed.
        let _ = tcsetattr(&stdin, OptionalActions::Now, &now);
        Self(Some(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

/// The alternate screen of the terminal, until it is dropped.
#[derive(Debug)]
pub(super) struct Screen;

impl Screen {
    /// Alternate screen, hidden cursor, no line wrap (ECMA-48, and xterm's private modes).
    const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
    const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

    pub(super) fn enter() -> io::Result<Self> {
        write(Self::ENTER)?;
        Ok(Self)
    }

    /// The size of the terminal, in columns and rows.
    pub(super) fn size() -> (usize, usize) {
        let size = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
        size.map_or((80, 24), |size| (usize::from(size.ws_col), usize::from(size.ws_row)))
    }

    /// Replaces the content of the screen, without flicker.
    pub(super) fn draw(&self, lines: &[String]) -> io::Result<()> {
        let mut text = "\x1b[H".to_owned();
        for (number, line) in lines.iter().enumerate() {
            text += if number == 0 { "" } else { "\r\n" };
            // The escape sequences that style a line must stay. Names and addresses can't add any, because nodes reject
            // ESC in them.
            text += &line.split('\x1b').map(escape::escaped).collect::<Vec<_>>().join("\x1b");
            text += "\x1b[0m\x1b[K";
        }
        write(&(text + "\x1b[J"))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = write(Self::LEAVE);
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
